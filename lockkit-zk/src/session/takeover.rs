//! Moves a session to a new driver client if its connection is dead or its login is rejected.
//!
//! The driver waits two fifths of the session timeout for a response, which lets a slow server
//! respond. A dead connection is detected sooner: a server commits a write on a new session while a
//! request that was sent earlier is still unanswered. Both wait for the same writes on a slow ensemble.
//! Opening the session would not prove that, because a local session needs no write.
//!
//! A rejected SASL login is retried for two thirds of the TTL. A session from `ZkLock::from_client`
//! is never moved, and relies on its driver instead.

use std::sync::{Arc, Weak};
use std::time::Duration;

use lockkit_core::support::{Backoff, race};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use zookeeper_client::{Client, Error as ZkError, SessionState};

use super::quorum::commit_no_op;
use super::{Session, login, orphans};
use crate::client::{Connector, Opened};
use crate::error::{Code, RequestResult, classify, termination_reason};

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The minimum time for which a response is still awaited after another session has opened.
const MIN_GRACE: Duration = Duration::from_millis(20);

/// Runs until the session ends, without keeping it open. `overdue` signals that a request of the
/// client is taking long.
pub(super) async fn supervise(
    mut session: Weak<Session>,
    connector: Arc<Connector>,
    mut overdue: watch::Receiver<()>,
) {
    while let Some(current) = session.upgrade() {
        let ttl = current.timeout();
        let states = current.zk.state_watcher();
        let is_resumable = current.is_resumable;
        drop(current);
        let host = tokio::select! {
            state = login::follow_reconnects(&session, states, &connector, ttl) => {
                if state != SessionState::AuthFailed || !is_resumable {
                    return;
                }
                None
            }
            host = found_dead(&session, &connector, &mut overdue) => Some(host),
        };
        let Some(successor) = resume(&session, &connector, host).await else { return };
        session = Arc::downgrade(&successor);
    }
}

/// Resolves to a responsive host once the session's connection has proved dead.
async fn found_dead(
    session: &Weak<Session>,
    connector: &Connector,
    overdue: &mut watch::Receiver<()>,
) -> String {
    // Only the driver handle is cloned: the pool detects idle sessions by their reference count.
    let client = || session.upgrade().map(|session| session.zk.clone());
    // Until this time, a response that takes twice as long as the last one is normal.
    let mut slow: Option<(Instant, Duration)> = None;
    while let Some(mut states) = client().map(|zk| zk.state_watcher()) {
        if states.state() == SessionState::SyncConnected {
            tokio::select! {
                Ok(()) = overdue.changed() => {}
                _ = states.changed() => {}
            }
        }
        let Some(zk) = client().filter(|zk| !zk.state().is_terminated()) else { break };
        let ttl = zk.session_timeout();
        let started = Instant::now();
        let latency = slow.filter(|(until, _)| started < *until).map(|(_, latency)| latency);
        let delay = connector.deadline(ttl).short_delay() / 2 + latency.unwrap_or_default() * 2;
        tokio::select! {
            biased;
            has_responded = responds(&zk) => {
                slow = has_responded.then(|| (started + ttl / 2, started.elapsed()));
            }
            host = find_other_way(connector, ttl, delay) => return host,
        }
        overdue.mark_unchanged();
    }
    std::future::pending().await
}

/// Sends a request on the session, and returns `false` if its connection is lost first.
async fn responds(zk: &Client) -> bool {
    let has_responded = matches!(zk.check_stat("/").await, Ok(_) | Err(ZkError::NoAuth));
    if !has_responded {
        sleep(MIN_GRACE).await;
    }
    has_responded
}

/// After `delay`, looks for a host that commits a write on a new session until there is one.
async fn find_other_way(connector: &Connector, ttl: Duration, delay: Duration) -> String {
    sleep(delay).await;
    let deadline = connector.deadline(ttl);
    loop {
        let probe = async |_| {
            let started = Instant::now();
            let (host, opened) = connector.open_at_any(ttl).await?;
            commit_no_op(&opened.zk, "/").await.map_err(|error| classify("/", error))?;
            RequestResult::Ok((host, started.elapsed()))
        };
        match race(deadline.op_timeout(), deadline.op_timeout(), probe).await {
            Ok((host, elapsed)) => {
                // A server that has just resumed may serve its connections in any order.
                sleep(elapsed.min(deadline.op_timeout()).max(MIN_GRACE)).await;
                return host.to_owned();
            }
            Err(_) => sleep(deadline.short_delay()).await,
        }
    }
}

/// Gives a session a successor, or else marks its claims as lost. `host` is the responsive host if
/// the connection is dead, and `None` if the login was rejected.
async fn resume(
    session: &Weak<Session>,
    connector: &Connector,
    host: Option<String>,
) -> Option<Arc<Session>> {
    let current = session.upgrade()?;
    let ttl = current.timeout();
    let end_state = if host.is_some() { SessionState::Expired } else { SessionState::AuthFailed };
    if host.is_some() {
        current.driver.stop();
    }
    drop(current);
    // No lease is valid for longer.
    let opened = timeout(ttl * 2 / 3, reopen(session, connector, host)).await.ok().flatten();
    let session = session.upgrade()?;
    let successor = opened.map(|opened| Arc::new(session.continue_on(opened)));
    match &successor {
        Some(successor) => {
            successor.spawn(successor.report_termination());
            successor.spawn(orphans::sweep_periodically(successor, true));
        }
        None => session.lease.end(termination_reason(end_state)),
    }
    // This is the only place that sets it.
    let _ = session.successor.set(successor.clone().ok_or(end_state));
    successor
}

/// Resumes the session on one host at a time, because concurrent attempts would take it from each
/// other. A rejected login is retried for as long as the session has claims, because a new password
/// may reach the servers and the client at different times.
async fn reopen(
    session: &Weak<Session>,
    connector: &Connector,
    mut host: Option<String>,
) -> Option<Opened> {
    let is_login_rejected = host.is_none();
    let is_wanted =
        |session: &Arc<Session>| !is_login_rejected || !session.claims.lock().is_empty();
    let mut backoff = Backoff::exponential(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        let current = session.upgrade().filter(is_wanted)?;
        let ttl = current.timeout();
        let existing = current.zk.session().clone();
        drop(current);
        let servers = host.take().unwrap_or_else(|| connector.servers.clone());
        let delay = connector.deadline(ttl).op_timeout();
        tokio::select! {
            biased;
            opened = connector.open_at(&servers, ttl, Some(existing)) => match opened {
                Ok(opened) => return Some(opened),
                Err(error) if error.code == Some(Code::SessionEnded) => return None,
                Err(_) => sleep(backoff.next_delay()).await,
            },
            other = find_other_way(connector, ttl, delay) => host = Some(other),
        }
    }
}
