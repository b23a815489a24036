//! Quorum writes, which prove that a session is alive.
//!
//! A deposed leader and its remaining followers serve reads and `sync` until `syncLimit` expires,
//! while the new leader may already have expired the session. They cannot commit a write.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use lockkit_core::support::Mutex;
use lockkit_core::{BootInstant, Token};
use zookeeper_client::{Acl, Client, Error as ZkError, MultiWriteError, StateWatcher};

use super::id;

/// Evidence that a quorum considered the session alive at `sent` or later.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Proof {
    pub(crate) sent: BootInstant,
    /// `None` if the session has no nodes and could not be identified.
    session_id: Option<i64>,
}

impl Proof {
    /// Whether this proof applies to a node with the given ephemeral owner.
    pub(crate) fn covers(self, owner: i64) -> bool {
        self.session_id == Some(owner)
    }
}

/// A write that has been sent. Dropping it does not affect the other claims that await it.
pub(crate) type SharedWrite = Shared<BoxFuture<'static, Result<Proof, ZkError>>>;

/// The quorum writes of one session, shared among its claims.
#[derive(Debug)]
pub(crate) struct QuorumWrites {
    zk: Client,
    /// Names the temporary node that `id::current` creates to read the session id. The name is
    /// constant, so that each call deletes any node that an interrupted call left behind.
    probe: Token,
    connection: Mutex<Connection>,
}

/// State that a reconnect invalidates.
#[derive(Debug)]
struct Connection {
    states: StateWatcher,
    session_id: Option<i64>,
    /// The send time of the most recent write, and that write.
    latest: Option<(BootInstant, SharedWrite)>,
}

impl QuorumWrites {
    /// `session_id` is that of the current connection, if known.
    pub(crate) fn new(zk: Client, session_id: Option<i64>) -> Self {
        let connection = Connection { states: zk.state_watcher(), session_id, latest: None };
        Self { zk, probe: Token::new(), connection: Mutex::new(connection) }
    }

    /// Returns the latest write if it is younger than `max_age`, and sends a new one otherwise.
    /// A read that is sent after this call sees the state as of that write or later.
    pub(crate) fn recent(&self, max_age: Duration, parent: &str, acl: &[Acl]) -> SharedWrite {
        let mut connection = self.connection.lock();
        connection.refresh();
        let now = BootInstant::now();
        if let Some((sent, write)) = &connection.latest
            && now.since(*sent) < max_age
        {
            return write.clone();
        }
        let zk = self.zk.clone();
        let acl = acl.to_vec();
        let probe = format!("{parent}/lockkit-probe-{}", self.probe);
        let parent = if parent.is_empty() { "/" } else { parent }.to_owned();
        let mut states = connection.states.clone();
        let known = connection.session_id;
        let write = async move {
            commit_no_op(&zk, &parent).await?;
            let session_id = match known {
                Some(_) => known,
                None => id::current(&zk, &probe, &acl).await?,
            };
            // The driver may have sent the write on a later connection, with another session id.
            if has_changed(&mut states) {
                return Err(ZkError::ConnectionLoss);
            }
            Ok(Proof { sent: now, session_id })
        };
        let write = write.boxed().shared();
        // Poll once, so that the write is sent before this function returns.
        let _ = write.clone().now_or_never();
        connection.latest = Some((now, write.clone()));
        write
    }
}

impl Connection {
    /// Records the result of the latest write, and discards what cannot be reused.
    fn refresh(&mut self) {
        if has_changed(&mut self.states) {
            self.session_id = None;
            self.latest = None;
        }
        match self.latest.as_ref().and_then(|(_, write)| write.peek()) {
            Some(Ok(Proof { session_id: Some(id), .. })) => self.session_id = Some(*id),
            Some(_) => self.latest = None,
            None => {}
        }
    }
}

fn has_changed(states: &mut StateWatcher) -> bool {
    states.changed().now_or_never().is_some()
}

/// Makes the version check of a transaction test only that the node exists.
pub(crate) const ANY_VERSION: i32 = -1;

/// Commits a transaction that changes nothing, so it triggers no watch and needs no permission.
pub(crate) async fn commit_no_op(zk: &Client, path: &str) -> Result<(), ZkError> {
    let mut transaction = zk.new_multi_writer();
    transaction.add_check_version(path, ANY_VERSION)?;
    match transaction.commit().await {
        // The leader validates the session first, and replicates a failed transaction too.
        Ok(_)
        | Err(MultiWriteError::OperationFailed {
            source: ZkError::NoNode | ZkError::NoAuth, ..
        }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
