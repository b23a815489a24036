//! Applies rotated certificates and passwords to a session, which the driver reconnects by itself.
//!
//! - Certificates: the driver reads them from a shared cell, which is reloaded while the session is
//!   disconnected.
//! - `digest`: servers accept any password and check only ACLs, so the new identity is added to the
//!   live session.
//! - SASL: the driver keeps its first password, and stops when a server rejects it. The session
//!   still exists, so a new driver client resumes it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use lockkit_core::Credentials;
use lockkit_core::support::Backoff;
use tokio::time::{sleep, timeout};
use zookeeper_client::{SessionState, StateWatcher};

use super::{Session, orphans};
use crate::client::{Connector, Opened};
use crate::error::{Code, termination_reason};

/// How often a disconnected session reads the TLS files.
const RELOAD_INTERVAL: Duration = Duration::from_millis(250);

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until the session ends, without keeping it open.
pub(super) fn keep_current(
    session: &Arc<Session>,
    connector: Arc<Connector>,
) -> impl Future<Output = ()> + Send + use<> {
    let ttl = session.timeout();
    let (mut states, mut session) = (session.zk.state_watcher(), Arc::downgrade(session));
    async move {
        while follow_reconnects(&session, states, &connector, ttl).await == SessionState::AuthFailed
        {
            let Some(successor) = resume(&session, &connector).await else { return };
            (states, session) = (successor.zk.state_watcher(), Arc::downgrade(&successor));
        }
    }
}

/// Presents `credentials` on `session`, if it uses `digest` authentication with other ones.
pub(super) fn update_digest(session: &Session, connector: &Connector, credentials: &Credentials) {
    if let Some(digest) = session.digest.lock().as_mut().filter(|digest| *digest != credentials) {
        digest.clone_from(credentials);
        connector.add_identity(&session.zk, credentials);
    }
}

/// Returns the final state of the driver client.
async fn follow_reconnects(
    session: &Weak<Session>,
    mut states: StateWatcher,
    connector: &Connector,
    ttl: Duration,
) -> SessionState {
    let uses_digest = session.upgrade().is_some_and(|session| session.digest.lock().is_some());
    loop {
        match states.peek_state() {
            state if state.is_terminated() => return state,
            SessionState::Disconnected if connector.uses_tls() => {
                connector.reload_certificates(ttl).await;
                if timeout(RELOAD_INTERVAL, states.changed()).await.is_err() {
                    continue;
                }
            }
            _ => _ = states.changed().await,
        }
        if states.peek_state() == SessionState::SyncConnected
            && uses_digest
            && let Ok(Some(credentials)) = connector.credentials(ttl).await
            && let Some(session) = session.upgrade()
        {
            update_digest(&session, connector, &credentials);
        }
    }
}

/// Gives a session whose login was rejected a successor, or else marks its claims as lost.
async fn resume(session: &Weak<Session>, connector: &Connector) -> Option<Arc<Session>> {
    let ttl = session.upgrade().filter(|session| session.is_resumable)?.timeout();
    // No lease is valid for longer.
    let opened = timeout(ttl * 2 / 3, reopen(session, connector, ttl)).await.ok().flatten();
    let session = session.upgrade()?;
    let successor = opened.map(|opened| Arc::new(session.continue_on(opened)));
    match &successor {
        Some(successor) => {
            successor.spawn(successor.report_termination());
            successor.spawn(orphans::sweep_periodically(successor));
        }
        None => session.lease.end(termination_reason(SessionState::AuthFailed)),
    }
    // This is the only place that sets it.
    let _ = session.successor.set(successor.clone());
    successor
}

/// Retries for as long as the session has claims, because the new password may reach the servers
/// and the client at different times.
async fn reopen(session: &Weak<Session>, connector: &Connector, ttl: Duration) -> Option<Opened> {
    let mut backoff = Backoff::exponential(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        let in_use = |session: &Arc<Session>| !session.claims.lock().is_empty();
        let existing = session.upgrade().filter(in_use)?.zk.session().clone();
        match connector.open(ttl, Some(existing)).await {
            Ok(opened) => return Some(opened),
            Err(error) if error.code == Some(Code::SessionEnded) => return None,
            Err(_) => sleep(backoff.next_delay()).await,
        }
    }
}
