//! Reads the status of one host.

use std::time::Duration;

use etcd_client::{Client, Error as EtcdError, GetOptions, ResponseHeader, StatusResponse};
use tokio::time;

use crate::client::Endpoint;
use crate::error::{BackendError, is_permission_denied, response_timeout};
use crate::session::proxy;

pub(crate) struct HostStatus {
    pub(crate) name: String,
    /// Zero if the host does not report it.
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// `None` if only administrators may read them, as in etcd 3.6.0.
    pub(crate) details: Option<StatusResponse>,
    pub(crate) is_proxy: bool,
}

/// `readable_key` is any key that the user may read.
pub(super) async fn read(
    endpoint: &Endpoint,
    readable_key: &[u8],
    timeout: Duration,
) -> Result<HostStatus, BackendError> {
    let name = endpoint.name();
    let connection = &endpoint.connection;
    let request = async {
        let connected = connection.client().await?;
        let client = &connected.client;
        let (status, is_proxy) =
            tokio::join!(identify(client, readable_key), proxy::is_grpc_proxy(client));
        let (header, details) =
            status.map_err(|error| connection.on_error(name, error, connected.generation))?;
        // A member without a leader rejects the watch, but its status is still of interest.
        let is_proxy = is_proxy.unwrap_or(false);
        let cluster_id = header.as_ref().map_or(0, ResponseHeader::cluster_id);
        let member_id = header.as_ref().map_or(0, ResponseHeader::member_id);
        Ok(HostStatus { name: name.to_owned(), cluster_id, member_id, details, is_proxy })
    };
    time::timeout(timeout, request).await.map_err(|_| response_timeout(name, timeout))?
}

async fn identify(
    client: &Client,
    key: &[u8],
) -> Result<(Option<ResponseHeader>, Option<StatusResponse>), EtcdError> {
    match client.maintenance_client().status().await {
        Ok(status) => Ok((status.header().cloned(), Some(status))),
        Err(error) if is_permission_denied(&error) => {
            let options = GetOptions::new().with_count_only();
            Ok((client.kv_client().get(key, Some(options)).await?.take_header(), None))
        }
        Err(error) => Err(error),
    }
}
