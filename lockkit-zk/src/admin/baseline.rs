//! The benchmark baseline: one lock cycle (create, list, delete) sent directly through the driver.

use std::sync::Arc;

use lockkit_core::{Baseline, Error, Result, Token};
use tokio::runtime::Handle;
use zookeeper_client::{Acls, CreateMode, Error as ZkError};

use crate::client::pipelined;
use crate::error::classify;
use crate::format::queue::parse_claims;
use crate::store::Store;

pub(crate) async fn cycle(store: Arc<Store>, lock: String, runtime: Option<Handle>) -> Result<()> {
    let outcome = send_requests(&store, lock, runtime).await;
    if matches!(outcome, Err(Error::Unavailable(_))) {
        // The cycle may have left a node. Closing the session deletes it.
        *store.baseline_session.lock().await = None;
    }
    outcome
}

async fn send_requests(store: &Arc<Store>, lock: String, runtime: Option<Handle>) -> Result<()> {
    let zk = get_or_open_session(store, runtime).await?;
    let path_prefix = format!("{lock}/_c_{}-lock-", Token::new());
    let to_error = |error| Error::from(classify(&lock, error));
    loop {
        let acl = store.acls.below(&lock);
        let options = CreateMode::EphemeralSequential.with_acls(Acls::new(&acl));
        let created = zk.create(&path_prefix, &[], &options);
        let (created, listed) = pipelined(created, zk.list_children(&lock)).await;
        match created {
            Ok((_, sequence)) => {
                // The other children may be the nodes of nested names.
                let children = listed.map_err(to_error)?;
                let uncontended = children.len() == 1 || parse_claims(children).len() == 1;
                zk.delete(&format!("{path_prefix}{sequence}"), None).await.map_err(to_error)?;
                return if uncontended { Ok(()) } else { Err(Baseline::busy()) };
            }
            Err(ZkError::NoNode) => store.create_container(&zk, &lock).await.map(drop)?,
            Err(error) => return Err(to_error(error)),
        }
    }
}

/// Returns the baseline's session. It is opened on the caller's runtime, as it would be in an
/// application that uses the driver directly.
async fn get_or_open_session(
    store: &Arc<Store>,
    runtime: Option<Handle>,
) -> Result<zookeeper_client::Client> {
    let mut session = store.baseline_session.lock().await;
    if let Some(open) = session.as_ref().filter(|zk| !zk.state().is_terminated()) {
        return Ok(open.clone());
    }
    let opening = {
        let store = Arc::clone(store);
        async move { store.sessions.source.open(store.core.settings().ttl).await }
    };
    let opened = match runtime {
        Some(runtime) => runtime.spawn(opening).await.map_err(|error| {
            Error::unavailable("cannot connect to ZooKeeper: the caller's runtime has shut down")
                .with_source(error)
        })?,
        None => opening.await,
    }?;
    Ok(session.insert(opened.zk).clone())
}
