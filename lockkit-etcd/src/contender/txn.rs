//! Builds the transactions of a claim and parses their responses. Does no I/O.

use std::num::NonZeroU32;
use std::ops::Range;

use etcd_client::{
    Compare, CompareOp, GetOptions, KeyValue, PutOptions, SortOrder, SortTarget, Txn, TxnOp,
    TxnOpResponse, TxnResponse,
};
use lockkit_core::{Claim, Mode, Token};

use crate::error::{BackendError, missing_field};
use crate::format::claim::has_moved;
use crate::format::{Keys, LingerRecord, value};
use crate::notify::WatchTarget;

/// The transactions of one claim.
#[derive(Debug, Clone)]
pub(crate) struct ClaimTxns {
    pub(crate) keys: Keys,
    mode: Mode,
    token: Token,
    pub(crate) own_key: Vec<u8>,
    value: Vec<u8>,
}

/// The metadata of a claim's key in etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoredKey {
    /// The create revision, which is both the queue position and the fencing token.
    pub(crate) created: i64,
    pub(crate) lease: i64,
}

/// Whether older claims block a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Position {
    Unblocked,
    /// The claim must wait until these keys are deleted.
    Blocked(WatchTarget),
    /// The transaction did not read the claim's predecessors.
    Unknown,
}

/// The state of a lock's queue, as far as one transaction read it.
#[derive(Debug)]
pub(crate) struct QueueView {
    pub(crate) revision: i64,
    /// The Raft term of the response, or 0 if the server reported none.
    pub(crate) term: u64,
    /// The highest mod revision of the keys that were read and may be lingering.
    pub(crate) last_move: Option<i64>,
    /// The claim's own key, if it exists.
    pub(crate) own: Option<StoredKey>,
    pub(crate) position: Position,
    /// The create revision of the newest older key that was read. For an exclusive claim, that is the key
    /// directly before its own.
    pub(crate) predecessor: Option<i64>,
    /// The oldest key in the queue, if there is one and it was read.
    pub(crate) oldest: Option<KeyValue>,
}

impl QueueView {
    /// A view that has only what all responses provide. `results` are those of `response`.
    fn new(response: &TxnResponse, results: &[TxnOpResponse]) -> Result<Self, BackendError> {
        let header = response.header().filter(|header| header.revision() > 0);
        let header = header.ok_or_else(|| missing_field("a revision"))?;
        Ok(Self {
            revision: header.revision(),
            term: header.raft_term(),
            last_move: read_keys(results)
                .filter(|kv| has_moved(kv))
                .map(KeyValue::mod_revision)
                .max(),
            own: None,
            position: Position::Unknown,
            predecessor: None,
            oldest: None,
        })
    }
}

/// Options for [`ClaimTxns::create_if_free`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CreateOptions {
    /// Returns the oldest key if the lock is busy.
    pub(crate) read_holder: bool,
    /// Checks for the claim's own key, which an earlier request may have created.
    pub(crate) check_own_key: bool,
    /// For permits: fails if a key of the lock was written after this revision.
    pub(crate) unchanged_since: Option<i64>,
}

/// How many predecessors a permit reads beyond its limit, to count the releases it must wait for.
const PERMIT_LOOKAHEAD: i64 = 512;

impl ClaimTxns {
    pub(crate) fn new(keys: Keys, claim: &Claim, suffix: &str, value: Vec<u8>) -> Self {
        let own_key = keys.claim(claim.mode, suffix);
        Self { keys, mode: claim.mode, token: claim.token, own_key, value }
    }

    /// Uses the key of another claim from now on, with this value.
    pub(crate) fn adopt(&mut self, key: &[u8], value: Vec<u8>) {
        self.own_key = key.to_vec();
        self.value = value;
    }

    /// Atomically joins the queue and reads the predecessors. If the claim's key already exists, it
    /// is returned unchanged.
    pub(crate) fn enqueue(&self, lease: i64) -> Txn {
        let mut queue = vec![self.put(lease), self.get_oldest()];
        queue.extend(self.read_predecessors_of_new_key());
        Txn::new()
            .when(self.enqueue_conditions())
            .and_then(queue)
            .or_else([self.get_oldest(), self.get_own_key()])
    }

    /// Creates the claim's key only if no other claim blocks it. Every member writes the whole
    /// transaction to disk, so optional operations are left out unless requested.
    pub(crate) fn create_if_free(&self, lease: i64, options: CreateOptions) -> Txn {
        let mut free = match self.mode {
            Mode::Exclusive => vec![empty(self.keys.all())],
            Mode::Shared => self.keys.writers().into_iter().map(empty).collect(),
            Mode::Permit { .. } => {
                self.keys.incompatible_ranges(self.mode).into_iter().map(empty).collect()
            }
            // This condition is always false, so a claim with an unknown mode is not created.
            _ => vec![Compare::version(self.own_key.clone(), CompareOp::Less, 0)],
        };
        if let Some(revision) = options.unchanged_since {
            let all = self.keys.all();
            let unchanged = Compare::mod_revision(all.start, CompareOp::Less, revision + 1);
            free.push(unchanged.with_range(all.end));
        }
        let mut busy = Vec::new();
        // A reader's own key passes the check for writers, so a duplicate request would write it
        // again and report the wrong create revision.
        let check_own_key = options.check_own_key || self.mode == Mode::Shared;
        if options.read_holder || check_own_key {
            busy.push(self.get_oldest());
        }
        if check_own_key {
            free.push(absent(&self.own_key));
            busy.push(self.get_own_key());
        }
        Txn::new().when(free).and_then([self.put(lease)]).or_else(busy)
    }

    /// Reads the claim's key and its current predecessors.
    pub(crate) fn read_queue(&self, created: i64) -> Txn {
        let mut ops = vec![self.get_oldest(), self.get_own_key()];
        ops.extend(self.read_predecessors(created));
        Txn::new()
            .when([Compare::create_revision(self.own_key.clone(), CompareOp::Equal, created)])
            .and_then(ops)
            .or_else([self.get_oldest(), self.get_own_key()])
    }

    /// Reads the first key of the queue.
    pub(crate) fn read_oldest(&self) -> Txn {
        Txn::new().and_then([self.get_oldest()])
    }

    /// Counts the claims in the queue, for `try_acquire` of a permit.
    pub(crate) fn count(&self) -> Txn {
        let all = self.keys.all();
        let count = GetOptions::new().with_range(all.end).with_count_only();
        let ops = [self.get_oldest(), self.get_own_key(), TxnOp::get(all.start, Some(count))];
        let others = self.keys.incompatible_ranges(self.mode).into_iter().map(empty);
        Txn::new().when(others.collect::<Vec<_>>()).and_then(ops.clone()).or_else(ops)
    }

    /// Attaches the claim's key to another lease, which keeps its create revision. The comparisons
    /// stop a delayed request from re-creating the key, undoing a later move, or moving the key
    /// after another claim has resumed it. `record` is written at the same revision.
    pub(crate) fn move_to_lease(
        &self,
        stored: StoredKey,
        lease: i64,
        record: Option<LingerRecord>,
    ) -> Txn {
        let key = || self.own_key.clone();
        let on_lease = || PutOptions::new().with_lease(lease);
        let mut puts = vec![TxnOp::put(key(), Vec::new(), Some(on_lease().with_ignore_value()))];
        puts.extend(record.map(|record| {
            TxnOp::put(self.keys.linger_record(&self.own_key), record.encode(), Some(on_lease()))
        }));
        Txn::new()
            .when([
                Compare::create_revision(key(), CompareOp::Equal, stored.created),
                Compare::lease(key(), CompareOp::Equal, stored.lease),
                self.has_own_value(),
            ])
            .and_then(puts)
            .or_else([self.get_own_key()])
    }

    /// Writes the [adopted](Self::adopt) key, if it has been lingering since revision `modified`.
    pub(crate) fn take_over(&self, modified: i64, lease: i64) -> Txn {
        let record = self.keys.linger_record(&self.own_key);
        let unchanged = |key: &[u8]| Compare::mod_revision(key, CompareOp::Equal, modified);
        Txn::new()
            .when([unchanged(&self.own_key), unchanged(&record)])
            .and_then([self.put(lease), TxnOp::delete(record, None)])
    }

    /// Deletes the claim's key unless it belongs to another claim.
    pub(crate) fn delete_if_own(&self) -> Txn {
        Txn::new().when([self.has_own_value()]).and_then([TxnOp::delete(&self.own_key[..], None)])
    }

    /// Returns the claim's key after [`move_to_lease`](Self::move_to_lease), if it still exists.
    pub(crate) fn parse_move(
        &self,
        response: &TxnResponse,
        stored: StoredKey,
        lease: i64,
    ) -> Result<Option<StoredKey>, BackendError> {
        if response.succeeded() {
            return Ok(Some(StoredKey { lease, ..stored }));
        }
        match &response.op_responses()[..] {
            [TxnOpResponse::Get(own)] => Ok(own
                .kvs()
                .first()
                .filter(|kv| kv.create_revision() == stored.created && kv.value() == self.value)
                .map(|kv| StoredKey { lease: kv.lease(), ..stored })),
            _ => Err(missing_field("an operation result")),
        }
    }

    pub(crate) fn put(&self, lease: i64) -> TxnOp {
        let options = PutOptions::new().with_lease(lease);
        TxnOp::put(self.own_key.clone(), self.value.clone(), Some(options))
    }

    fn has_own_value(&self) -> Compare {
        Compare::value(self.own_key.clone(), CompareOp::Equal, self.value.clone())
    }

    fn get_own_key(&self) -> TxnOp {
        TxnOp::get(self.own_key.clone(), None)
    }

    fn get_oldest(&self) -> TxnOp {
        let all = self.keys.all();
        let options = by_age(SortOrder::Ascend).with_range(all.end).with_limit(1);
        TxnOp::get(all.start, Some(options))
    }

    /// Requires that neither the claim's key nor a claim of an incompatible mode exists.
    fn enqueue_conditions(&self) -> Vec<Compare> {
        let others = self.keys.incompatible_ranges(self.mode).into_iter().map(empty);
        std::iter::once(absent(&self.own_key)).chain(others).collect()
    }

    /// Reads the predecessors of a key that the same transaction creates. Its create revision is
    /// not known yet, so the result may include the key itself.
    fn read_predecessors_of_new_key(&self) -> Vec<TxnOp> {
        match self.mode {
            Mode::Permit { limit } => {
                vec![get_sorted(self.keys.all(), SortOrder::Ascend, permit_read_limit(limit), None)]
            }
            Mode::Shared => self.newest_writers(None),
            _ => vec![get_sorted(self.keys.all(), SortOrder::Descend, 2, None)],
        }
    }

    /// Reads the predecessors of the key with this create revision.
    fn read_predecessors(&self, created: i64) -> Vec<TxnOp> {
        let max_created = Some(created - 1);
        match self.mode {
            Mode::Permit { limit } => {
                vec![get_sorted(
                    self.keys.all(),
                    SortOrder::Ascend,
                    permit_read_limit(limit),
                    max_created,
                )]
            }
            Mode::Shared => self.newest_writers(max_created),
            _ => vec![get_sorted(self.keys.all(), SortOrder::Descend, 1, max_created)],
        }
    }

    fn newest_writers(&self, max_created: Option<i64>) -> Vec<TxnOp> {
        let ranges = self.keys.writers().into_iter();
        ranges.map(|range| get_sorted(range, SortOrder::Descend, 1, max_created)).collect()
    }

    /// Parses the response to [`enqueue`](Self::enqueue) or
    /// [`create_if_free`](Self::create_if_free).
    pub(crate) fn parse_create(
        &self,
        response: &TxnResponse,
        lease: i64,
    ) -> Result<QueueView, BackendError> {
        let results = response.op_responses();
        if !response.succeeded() {
            return self.parse_view(response, &results, None);
        }
        let view = QueueView::new(response, &results)?;
        let own = StoredKey { created: view.revision, lease };
        let (oldest, position) = match &results[..] {
            [_, TxnOpResponse::Get(oldest), rest @ ..] => {
                (oldest.kvs().first().cloned(), self.parse_position(rest, own.created))
            }
            // `create_if_free` reads no predecessors: its success implies that none blocks.
            _ => (None, Position::Unblocked),
        };
        let predecessor = newest_before(&results, own.created);
        Ok(QueueView { own: Some(own), position, predecessor, oldest, ..view })
    }

    /// Parses the response to [`read_queue`](Self::read_queue).
    pub(crate) fn parse_read(
        &self,
        response: &TxnResponse,
        created: i64,
    ) -> Result<QueueView, BackendError> {
        let created = response.succeeded().then_some(created);
        self.parse_view(response, &response.op_responses(), created)
    }

    /// Parses the response to [`count`](Self::count). The count is `None` if the queue contains a
    /// claim of an incompatible mode.
    pub(crate) fn parse_count(
        &self,
        response: &TxnResponse,
    ) -> Result<(QueueView, Option<i64>), BackendError> {
        let results = response.op_responses();
        let view = self.parse_view(response, &results, None)?;
        match &results[..] {
            [.., TxnOpResponse::Get(count)] => {
                Ok((view, response.succeeded().then(|| count.count())))
            }
            _ => Err(missing_field("an operation result")),
        }
    }

    fn parse_view(
        &self,
        response: &TxnResponse,
        results: &[TxnOpResponse],
        created: Option<i64>,
    ) -> Result<QueueView, BackendError> {
        let (oldest, rest) = match results {
            [TxnOpResponse::Get(oldest), rest @ ..] => (oldest.kvs().first().cloned(), rest),
            // The transaction did not read the oldest key.
            [] => (None, results),
            _ => return Err(missing_field("an operation result")),
        };
        let (own, rest) = match rest {
            [TxnOpResponse::Get(own), rest @ ..] => (own.kvs().first(), rest),
            // The transaction did not read the claim's key.
            _ => (None, rest),
        };
        // A clone of this process (a snapshot resumed twice) may use the same key name.
        let own = own.filter(|kv| value::has_token(kv.value(), self.token));
        let own = own.map(|kv| StoredKey { created: kv.create_revision(), lease: kv.lease() });
        let position =
            created.map_or(Position::Unknown, |created| self.parse_position(rest, created));
        let predecessor = created.and_then(|created| newest_before(rest, created));
        Ok(QueueView { own, position, predecessor, oldest, ..QueueView::new(response, results)? })
    }

    fn parse_position(&self, results: &[TxnOpResponse], created: i64) -> Position {
        let older = read_keys(results).filter(|kv| kv.create_revision() < created);
        let older = older.map(|kv| (kv.create_revision(), kv.key().to_vec()));
        position_after(self.mode, older.collect(), created, &self.keys)
    }
}

/// Decides what blocks a claim, given the create revisions and names of `older` keys. These must
/// include the newest conflicting key or, for a permit, `limit` keys if there are that many.
fn position_after(
    mode: Mode,
    older: Vec<(i64, Vec<u8>)>,
    created_before: i64,
    keys: &Keys,
) -> Position {
    if let Mode::Permit { limit } = mode {
        let limit = usize::try_from(limit.get()).unwrap_or(usize::MAX);
        // The claim holds a permit once fewer than `limit` older keys remain.
        return match (older.len() + 1).checked_sub(limit) {
            None | Some(0) => Position::Unblocked,
            Some(count) => {
                Position::Blocked(WatchTarget::Older { range: keys.all(), created_before, count })
            }
        };
    }
    match older.into_iter().max() {
        Some((_, newest)) => Position::Blocked(WatchTarget::Key(newest)),
        None => Position::Unblocked,
    }
}

fn newest_before(results: &[TxnOpResponse], created: i64) -> Option<i64> {
    read_keys(results).map(KeyValue::create_revision).filter(|other| *other < created).max()
}

fn permit_read_limit(limit: NonZeroU32) -> i64 {
    i64::from(limit.get()) + PERMIT_LOOKAHEAD
}

fn get_sorted(
    range: Range<Vec<u8>>,
    order: SortOrder,
    limit: i64,
    max_created: Option<i64>,
) -> TxnOp {
    let mut options = by_age(order).with_range(range.end).with_limit(limit).with_keys_only();
    if let Some(max_created) = max_created {
        options = options.with_max_create_revision(max_created);
    }
    TxnOp::get(range.start, Some(options))
}

fn by_age(order: SortOrder) -> GetOptions {
    GetOptions::new().with_sort(SortTarget::Create, order)
}

fn empty(range: Range<Vec<u8>>) -> Compare {
    Compare::version(range.start, CompareOp::Equal, 0).with_range(range.end)
}

fn absent(key: &[u8]) -> Compare {
    Compare::version(key, CompareOp::Equal, 0)
}

/// All keys that a transaction has read.
fn read_keys(results: &[TxnOpResponse]) -> impl Iterator<Item = &KeyValue> {
    results.iter().flat_map(|result| match result {
        TxnOpResponse::Get(get) => get.kvs(),
        _ => &[],
    })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;
    use conformance_tests::servers::Etcd;
    use lockkit_core::{Key, Prefix};

    fn keys() -> Keys {
        Keys::new(&Prefix::new("p").unwrap(), &Key::new("a").unwrap())
    }

    fn older(revisions: &[i64]) -> Vec<(i64, Vec<u8>)> {
        revisions.iter().map(|revision| (*revision, revision.to_string().into_bytes())).collect()
    }

    #[test]
    fn claim_without_predecessors_is_not_blocked() {
        let limit = NonZeroU32::MIN;
        for mode in [Mode::Exclusive, Mode::Shared, Mode::Permit { limit }] {
            assert_eq!(position_after(mode, Vec::new(), 9, &keys()), Position::Unblocked, "{mode}");
        }
    }

    #[test]
    fn claim_waits_for_its_newest_predecessor() {
        for mode in [Mode::Exclusive, Mode::Shared] {
            let position = position_after(mode, older(&[3, 7, 5]), 9, &keys());
            assert_eq!(position, Position::Blocked(WatchTarget::Key(b"7".to_vec())), "{mode}");
        }
    }

    #[test]
    fn permit_waits_until_predecessors_are_below_the_limit() {
        let mode = Mode::Permit { limit: NonZeroU32::new(3).unwrap() };
        assert_eq!(position_after(mode, older(&[1, 2]), 9, &keys()), Position::Unblocked);
        for (revisions, expected) in [(vec![1, 2, 3], 1), (vec![1, 2, 3, 4, 5], 3)] {
            let Position::Blocked(WatchTarget::Older { count, created_before, .. }) =
                position_after(mode, older(&revisions), 9, &keys())
            else {
                panic!("three predecessors should block the permit")
            };
            assert_eq!((count, created_before), (expected, 9));
        }
    }

    async fn start_server(mode: Mode) -> (Etcd, etcd_client::Client, ClaimTxns) {
        let server = Etcd::start().unwrap();
        let client = etcd_client::Client::connect([server.address().to_string()], None);
        let claim = Claim::new(Key::new("a").unwrap(), mode, Duration::from_secs(30));
        let keys = keys();
        let value = value::encode(&claim, SystemTime::now());
        (server, client.await.unwrap(), ClaimTxns::new(keys, &claim, "suffix", value))
    }

    #[tokio::test]
    async fn delayed_move_does_not_undo_a_later_move() {
        let (server, mut client, txns) = start_server(Mode::Exclusive).await;
        let [one, two, three] = [0; 3].map(|_| server.grant(Duration::from_secs(60)).unwrap());
        let response = client.txn(txns.enqueue(one)).await.unwrap();
        let on_one = txns.parse_create(&response, one).unwrap().own.unwrap();
        let first_move = txns.move_to_lease(on_one, two, None);
        let moved = client.txn(first_move.clone()).await.unwrap();
        let on_two = txns.parse_move(&moved, on_one, two).unwrap().unwrap();
        assert_eq!(on_two, StoredKey { created: on_one.created, lease: two });
        // Repeating a move reports the current lease.
        let repeated = client.txn(first_move.clone()).await.unwrap();
        assert_eq!(txns.parse_move(&repeated, on_one, two).unwrap(), Some(on_two));
        let moved = client.txn(txns.move_to_lease(on_two, three, None)).await.unwrap();
        let on_three = txns.parse_move(&moved, on_two, three).unwrap().unwrap();
        let late = client.txn(first_move).await.unwrap();
        assert_eq!(txns.parse_move(&late, on_one, two).unwrap(), Some(on_three));
        assert_eq!(server.keys("p").unwrap()[0].lease, three);
        assert!(server.delete(&txns.own_key).unwrap());
        let gone = client.txn(txns.move_to_lease(on_three, one, None)).await.unwrap();
        assert_eq!(txns.parse_move(&gone, on_three, one).unwrap(), None);
    }

    /// A client that resumes its own claim puts the key back on the lease that the move compares.
    #[tokio::test]
    async fn delayed_requests_do_not_affect_a_resumed_claim() {
        let (server, mut client, old) = start_server(Mode::Exclusive).await;
        let [shared, dedicated] = [0; 2].map(|_| server.grant(Duration::from_secs(60)).unwrap());
        let response = client.txn(old.enqueue(shared)).await.unwrap();
        let stored = old.parse_create(&response, shared).unwrap().own.unwrap();
        let record = LingerRecord { term: 1, end: SystemTime::now() };
        let linger = old.move_to_lease(stored, dedicated, Some(record));
        let revision = client.txn(linger.clone()).await.unwrap().header().unwrap().revision();

        let mut new = old.clone();
        let claim = Claim::new(Key::new("a").unwrap(), Mode::Exclusive, Duration::from_secs(30));
        new.adopt(&old.own_key, value::resumed(&claim, &old.value));
        assert!(client.txn(new.take_over(revision, shared)).await.unwrap().succeeded());
        let resumed = server.keys("p").unwrap();

        let late = client.txn(linger).await.unwrap();
        assert_eq!(old.parse_move(&late, stored, dedicated).unwrap(), None);
        client.txn(old.delete_if_own()).await.unwrap();
        assert_eq!(server.keys("p").unwrap(), resumed);
    }

    #[tokio::test]
    async fn duplicate_create_keeps_the_queue_position() {
        for mode in [Mode::Exclusive, Mode::Shared] {
            let (server, mut client, txns) = start_server(mode).await;
            let lease = server.grant(Duration::from_secs(60)).unwrap();
            let create = txns.create_if_free(lease, CreateOptions::default());
            let response = client.txn(create.clone()).await.unwrap();
            let own = txns.parse_create(&response, lease).unwrap().own.unwrap();
            let response = client.txn(create).await.unwrap();
            let repeated = txns.parse_create(&response, lease).unwrap().own;
            assert!(
                repeated.is_none_or(|repeated| repeated == own),
                "{mode}: {repeated:?}, not {own:?}"
            );
            let created = client.txn(txns.read_queue(own.created)).await.unwrap();
            assert_eq!(txns.parse_read(&created, own.created).unwrap().own, Some(own), "{mode}");
        }
    }
}
