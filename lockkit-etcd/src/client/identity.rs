//! Decides which cluster a client uses, from the cluster ID that every response carries.
//!
//! The first response selects the cluster, and responses from any other are rejected. The client
//! changes clusters only if a majority of its hosts has done so, as after a restore from a snapshot.

use std::collections::BTreeMap;

use etcd_client::{
    DeleteResponse, GetResponse, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseRevokeResponse,
    LeaseTimeToLiveResponse, MemberListResponse, ResponseHeader, StatusResponse, TxnResponse,
};
use lockkit_core::Core;
use lockkit_core::support::Mutex;

use crate::error::BackendError;

/// A response that identifies the cluster that sent it.
pub(crate) trait FromCluster: Send {
    /// Zero if the response has no cluster ID, which a gRPC proxy omits from its own responses.
    fn cluster_id(&self) -> u64;
}

macro_rules! from_header {
    ($($response:ty),*) => {$(
        impl FromCluster for $response {
            fn cluster_id(&self) -> u64 {
                self.header().map_or(0, ResponseHeader::cluster_id)
            }
        }
    )*};
}

from_header!(
    DeleteResponse,
    GetResponse,
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    MemberListResponse,
    StatusResponse,
    TxnResponse
);

/// Returns the cluster ID that more than half of all `hosts` have reported.
pub(crate) fn majority(ids: impl Iterator<Item = u64> + Clone, hosts: usize) -> Option<u64> {
    ids.clone().find(|id| ids.clone().filter(|other| other == id).count() > hosts / 2)
}

#[derive(Debug)]
pub(crate) struct ClusterIdentity {
    core: Core,
    hosts: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    current: Option<u64>,
    /// The ID in each host's latest response.
    reported: BTreeMap<String, u64>,
    changes: u64,
}

impl ClusterIdentity {
    pub(super) fn new(core: Core, hosts: usize) -> Self {
        Self { core, hosts, state: Mutex::default() }
    }

    /// Whether the client has other hosts to prefer if one belongs to another cluster.
    pub(super) fn has_several_hosts(&self) -> bool {
        self.hosts > 1
    }

    /// How often a host has reported another ID than before.
    pub(crate) fn changes(&self) -> u64 {
        self.state.lock().changes
    }

    /// Records that `host` responded for cluster `id`, and fails if the client uses another one.
    pub(crate) fn verify(&self, host: &str, id: u64) -> Result<(), BackendError> {
        if id == 0 {
            return Ok(());
        }
        let mut state = self.state.lock();
        let previous = *state.current.get_or_insert(id);
        if state.reported.get(host) != Some(&id) {
            let has_changed = state.reported.insert(host.to_owned(), id).is_some();
            state.changes += u64::from(has_changed);
        }
        if id == previous {
            return Ok(());
        }
        if majority(state.reported.values().copied(), self.hosts) != Some(id) {
            // The request has taken effect in a cluster that the client may yet follow.
            return Err(BackendError::unknown(format!(
                "{host} belongs to etcd cluster {id:x}, but this client uses cluster {previous:x}; \
                 list only the members of one cluster, and restart the client if it was replaced"
            )));
        }
        state.current = Some(id);
        drop(state);
        self.core.warn(format!(
            "this client now uses etcd cluster {id:x} instead of {previous:x}, like a majority of \
             its hosts; if the cluster was restored or replaced, held locks may be lost and fencing \
             tokens may repeat"
        ));
        Ok(())
    }
}
