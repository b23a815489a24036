//! Evidence that a keep-alive was acknowledged by the current leader.
//!
//! A leader acknowledges keep-alives without consulting its followers, even after they have
//! replaced it. A transaction or linearizable read does involve a majority: it proves that no
//! leader of a later term had taken over when it was sent. Every new leader restarts all leases. So
//! if a keep-alive has at least the term of such a request, the lease lasts one TTL from the
//! earlier of their send times.

use etcd_client::ResponseHeader;
use lockkit_core::BootInstant;
use lockkit_core::support::Mutex;

/// When a request was sent, and the Raft term of its response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Acknowledgement {
    pub(crate) sent: BootInstant,
    pub(crate) term: u64,
}

impl Acknowledgement {
    pub(crate) fn new(sent: BootInstant, header: Option<&ResponseHeader>) -> Self {
        Self { sent, term: header.map_or(0, ResponseHeader::raft_term) }
    }

    /// Whether this acknowledgement comes from an earlier leader than `other`. Term 0 means that
    /// the server, for example a proxy, does not report terms.
    pub(crate) fn is_superseded_by(self, other: Self) -> bool {
        (1..other.term).contains(&self.term)
    }
}

/// The most recent request of a client that a majority acknowledged.
#[derive(Debug, Default)]
pub(crate) struct LastQuorum(Mutex<Option<Acknowledgement>>);

impl LastQuorum {
    pub(crate) fn record(&self, new: Acknowledgement) {
        let mut last = self.0.lock();
        // Ordered by time, not by term: restoring a snapshot resets the term.
        if last.is_none_or(|last| last.sent <= new.sent) {
            *last = Some(new);
        }
    }

    pub(crate) fn get(&self) -> Option<Acknowledgement> {
        *self.0.lock()
    }
}
