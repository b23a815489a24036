//! Reads and deletes the nodes of claims.

use futures_util::FutureExt as _;
use lockkit_core::Holder;
use zookeeper_client::{Error as ZkError, Stat};

use crate::client::pipelined;
use crate::error::{RequestResult, classify, classify_delete};
use crate::format::decode_holder;
use crate::format::foreign::{self, Recipe};
use crate::format::names::ClaimPaths;
use crate::format::queue::{self, QueueNode, WaitQueue};
use crate::session::Session;

/// Reads a node's metadata, or returns `None` if it does not exist.
pub(crate) async fn stat(session: &Session, path: &str) -> RequestResult<Option<Stat>> {
    session.zk.check_stat(path).await.map_err(|error| classify(path, error))
}

/// Reads the claim at `path`, or returns `None` if the node no longer exists.
pub(crate) async fn read_holder(session: &Session, path: &str) -> RequestResult<Option<Holder>> {
    match session.zk.get_data(path).await {
        Ok((data, stat)) => Ok(decode_holder(path, &data, &stat)),
        Err(ZkError::NoNode) => Ok(None),
        Err(error) => Err(classify(path, error)),
    }
}

/// Sorts `claims` by sequence number or, if the sequence has overflowed, by `czxid`, which costs
/// one request per node.
pub(crate) async fn sort_queue(
    session: &Session,
    lock: &str,
    claims: Vec<QueueNode>,
) -> RequestResult<WaitQueue> {
    if queue::has_valid_sequences(&claims) {
        return Ok(WaitQueue::by_sequence(claims));
    }
    let mut with_czxid = Vec::new();
    for node in claims {
        let stat = stat(session, &format!("{lock}/{}", node.name)).await?;
        with_czxid.extend(stat.map(|stat| (stat.czxid, node)));
    }
    Ok(WaitQueue::by_czxid(with_czxid))
}

/// Returns the recipe that currently uses `lock`, if it is one that ignores lockkit's claims. Sends a
/// request only if `children` includes the node that holds a semaphore's leases.
pub(crate) async fn foreign_recipe(
    session: &Session,
    lock: &str,
    children: &[String],
) -> RequestResult<Option<Recipe>> {
    let recipe = Recipe::find(children);
    if recipe.is_some() || !foreign::has_leases(children) {
        return Ok(recipe);
    }
    let path = format!("{lock}/{}", foreign::LEASES);
    let leases = empty_if_missing(&path, session.zk.list_children(&path).await)?;
    // A latch among these nodes belongs to the nested path.
    Ok(Recipe::find(&leases).filter(|recipe| *recipe == Recipe::Semaphore))
}

/// Deletes all nodes of a claim, and returns whether there were any.
pub(crate) async fn delete_claim_nodes(
    session: &Session,
    paths: &ClaimPaths,
) -> RequestResult<bool> {
    let mut deleted = false;
    for child in list_claim_nodes(session, paths).await? {
        deleted |= delete(session, &paths.path(&child)).await?;
    }
    Ok(deleted)
}

/// Lists the nodes of a claim after the session's earlier writes have committed or failed.
///
/// `sync` is not a sufficient barrier: the leader can respond to its own clients while a write
/// still awaits a quorum. A delete is ordered after that write, even if its node does not exist.
pub(crate) async fn list_claim_nodes(
    session: &Session,
    paths: &ClaimPaths,
) -> RequestResult<Vec<String>> {
    let barrier = session.zk.delete(&paths.node_prefix, None);
    let (barrier, mut children) = list_after(barrier.map(Ok), session, &paths.lock).await?;
    match barrier {
        Ok(()) | Err(ZkError::NoNode) => {}
        Err(error) => return Err(classify_delete(&paths.node_prefix, error)),
    }
    children.retain(|child| paths.owns(child));
    Ok(children)
}

/// Lists the children of `lock` after a `sync` with the leader. A missing node has no children.
pub(crate) async fn children(session: &Session, lock: &str) -> RequestResult<Vec<String>> {
    Ok(list_after(session.zk.sync(lock), session, lock).await?.1)
}

/// Lists the children of `lock` after `request`, which must already have been sent, and
/// returns both results. The server processes a session's requests in order.
pub(crate) async fn list_after<T>(
    request: impl Future<Output = Result<T, ZkError>>,
    session: &Session,
    lock: &str,
) -> RequestResult<(T, Vec<String>)> {
    let (response, listed) = pipelined(request, session.zk.list_children(lock)).await;
    let response = response.map_err(|error| classify(lock, error))?;
    Ok((response, empty_if_missing(lock, listed)?))
}

/// Converts the response to a listing of `path`.
pub(crate) fn empty_if_missing(
    path: &str,
    listed: Result<Vec<String>, ZkError>,
) -> RequestResult<Vec<String>> {
    match listed {
        Err(ZkError::NoNode) => Ok(Vec::new()),
        listed => listed.map_err(|error| classify(path, error)),
    }
}

/// Deletes a node, and returns whether it existed.
pub(crate) async fn delete(session: &Session, path: &str) -> RequestResult<bool> {
    match session.zk.delete(path, None).await {
        Ok(()) => Ok(true),
        Err(ZkError::NoNode) => Ok(false),
        Err(error) => Err(classify_delete(path, error)),
    }
}
