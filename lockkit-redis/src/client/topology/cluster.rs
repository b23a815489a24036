//! Routing for Redis Cluster.
//!
//! Nodes redirect requests for slots that they do not own, so no background polling is needed. The
//! slot map is fetched on first use, and refreshed after a redirect or a failed request.
//!
//! The `redis` crate's cluster client is not used, because it could repeat a `SET NX` and report
//! the client's own lock as busy.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use lockkit_core::support::{Mutex, jitter};
use lockkit_core::url::Address;
use redis::{ServerError, ServerErrorKind};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::slots::{self, SlotMap};
use super::{Redirect, members};
use crate::client::connector::Connector;
use crate::client::node::Node;
use crate::client::request::command;
use crate::client::task::AbortOnDrop;
use crate::error::BackendError;
use crate::format::slot::SLOTS;

const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// How long a request waits for a refresh before it uses the old map.
const MAX_REFRESH_WAIT: Duration = Duration::from_millis(250);

/// The mean delay before a retry during a slot migration or failover.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// How long an unresponsive node is avoided for subscriptions.
const PUBSUB_COOLDOWN: Duration = Duration::from_secs(5);

/// Marks a slot without a known owner.
const UNASSIGNED: u16 = u16::MAX;

/// The client's view of a cluster.
pub(crate) struct Cluster {
    seeds: Vec<Address>,
    connector: Arc<Connector>,
    state: Mutex<State>,
    /// Notified when the map changes or a node does not respond.
    changed: watch::Sender<()>,
}

/// Receives the result of a refresh in progress.
type Refresh = watch::Receiver<Option<Result<(), BackendError>>>;

struct State {
    members: Vec<Member>,
    /// For each slot, the index of its owner in `members`.
    owners: Vec<u16>,
    epoch: u64,
    /// When the last successful refresh started.
    map_requested_at: Option<Instant>,
    /// When the last refresh started, successful or not.
    refresh_started: Option<Instant>,
    refresh_error: Option<BackendError>,
    refresh: Option<Refresh>,
    task: AbortOnDrop,
}

/// A node that owns slots, is importing a slot, or is listed in the URL.
struct Member {
    node: Arc<Node>,
    has_slots: bool,
    /// When a request to the node last failed.
    failed_at: Option<Instant>,
}

impl Member {
    fn new(node: Arc<Node>) -> Self {
        Self { node, has_slots: false, failed_at: None }
    }
}

impl State {
    fn owner(&self, slot: u16) -> Option<&Member> {
        self.members.get(usize::from(*self.owners.get(usize::from(slot))?))
    }

    /// Whether the member has never failed, or the slot map was refreshed after its last failure.
    fn trusts(&self, member: &Member) -> bool {
        member.failed_at.is_none_or(|failed_at| {
            self.map_requested_at.is_some_and(|map_requested_at| failed_at < map_requested_at)
        })
    }

    fn position(&self, address: &Address) -> Option<usize> {
        self.members.iter().position(|member| member.node.address() == address)
    }

    fn may_refresh(&self) -> bool {
        self.refresh_started
            .is_none_or(|refresh_started| refresh_started.elapsed() >= MIN_REFRESH_INTERVAL)
    }
}

impl Cluster {
    pub(crate) fn new(seeds: &[Address], connector: Arc<Connector>) -> Self {
        let node = |seed: &Address| Node::new(seed.clone(), Arc::clone(&connector));
        let state = State {
            members: seeds.iter().map(|seed| Member::new(node(seed))).collect(),
            owners: vec![UNASSIGNED; usize::from(SLOTS)],
            epoch: 0,
            map_requested_at: None,
            refresh_started: None,
            refresh_error: None,
            refresh: None,
            task: AbortOnDrop::default(),
        };
        let seeds = seeds.to_vec();
        let state = Mutex::new(state);
        Self { seeds, connector, state, changed: watch::Sender::new(()) }
    }

    /// The owner of `slot`, unless the map needs a refresh.
    pub(crate) fn cached(&self, slot: u16) -> Option<Arc<Node>> {
        let state = self.state.lock();
        state.owner(slot).filter(|owner| state.trusts(owner)).map(|owner| Arc::clone(&owner.node))
    }

    /// The owner of `slot`, after a refresh if the rate limit allows one.
    pub(super) async fn find(self: &Arc<Self>, slot: u16) -> Result<Arc<Node>, BackendError> {
        self.refresh(Some(slot)).await;
        let state = self.state.lock();
        match (state.owner(slot), &state.refresh_error) {
            (Some(owner), _) => Ok(Arc::clone(&owner.node)),
            (None, Some(error)) => Err(error.clone()),
            (None, None) => Err(BackendError::not_sent(format!(
                "no cluster node serves slot {slot}, to which the key belongs"
            ))),
        }
    }

    /// Refreshes the map if the rate limit allows it. Waits only briefly if the old map has an
    /// owner for `slot`.
    async fn refresh(self: &Arc<Self>, slot: Option<u16>) -> Option<Result<(), BackendError>> {
        let (mut refresh, limit) = {
            let mut state = self.state.lock();
            let is_mapped = slot.is_some_and(|slot| state.owner(slot).is_some());
            let max_wait = MAX_REFRESH_WAIT.min(self.connector.timeout() / 4);
            let limit = if is_mapped { max_wait } else { Duration::MAX };
            (self.start_refresh(&mut state, None)?, limit)
        };
        let result = timeout(limit, refresh.wait_for(Option::is_some)).await.ok()?.ok()?;
        result.clone()
    }

    /// Starts a refresh at the node `first`, or joins the refresh in progress. Returns `None` if
    /// the last refresh was too recent.
    fn start_refresh(
        self: &Arc<Self>,
        state: &mut State,
        first: Option<Arc<Node>>,
    ) -> Option<Refresh> {
        if state.refresh.is_some() || !state.may_refresh() {
            return state.refresh.clone();
        }
        let (result, refresh) = watch::channel(None);
        let refresh_started = Instant::now();
        state.refresh_started = Some(refresh_started);
        state.refresh = Some(refresh.clone());
        let nodes = self.refresh_candidates(state, first);
        let epoch = state.epoch;
        let limit = self.connector.timeout();
        let this = Arc::downgrade(self);
        state.task = AbortOnDrop::spawn(async move {
            let fetched = slots::fetch_map(&nodes, epoch, limit).await;
            result.send_replace(Some(Self::finish_refresh(&this, fetched, refresh_started)));
        });
        Some(refresh)
    }

    fn finish_refresh(
        this: &Weak<Self>,
        fetched: Result<SlotMap, BackendError>,
        refresh_started: Instant,
    ) -> Result<(), BackendError> {
        let Some(this) = this.upgrade() else { return Ok(()) };
        let mut state = this.state.lock();
        state.refresh = None;
        state.refresh_error = fetched.as_ref().err().cloned();
        let removed = this.apply(&mut state, fetched?, refresh_started);
        drop(state);
        removed.iter().for_each(|member| member.node.disconnect());
        this.changed.send_replace(());
        Ok(())
    }

    /// The nodes to query, in order: `first`, responsive members, other seeds, and suspect members.
    fn refresh_candidates(&self, state: &State, first: Option<Arc<Node>>) -> Vec<Arc<Node>> {
        let node = |member: &Member| Arc::clone(&member.node);
        let (mut responsive, suspect): (Vec<_>, Vec<_>) =
            state.members.iter().partition(|member| state.trusts(member));
        fastrand::shuffle(&mut responsive);
        let seeds = self.seeds.iter().filter(|seed| state.position(seed).is_none());
        let seeds = seeds.map(|seed| Node::new(seed.clone(), Arc::clone(&self.connector)));
        let mut nodes: Vec<_> = first.into_iter().collect();
        nodes.extend(
            responsive.into_iter().map(node).chain(seeds).chain(suspect.into_iter().map(node)),
        );
        nodes
    }

    /// Installs `map` and returns the members that it no longer includes.
    fn apply(&self, state: &mut State, map: SlotMap, refresh_started: Instant) -> Vec<Member> {
        let mut old: HashMap<_, _> = std::mem::take(&mut state.members)
            .into_iter()
            .map(|member| (member.node.address().clone(), Member { has_slots: false, ..member }))
            .collect();
        state.owners.fill(UNASSIGNED);
        state.epoch = map.epoch;
        state.map_requested_at = Some(refresh_started);
        for (first, last, address) in map.ranges {
            let index = state.position(&address).unwrap_or_else(|| {
                let member = old.remove(&address).unwrap_or_else(|| self.new_member(&address));
                state.members.push(member);
                state.members.len() - 1
            });
            state.members[index].has_slots = true;
            let owner = u16::try_from(index).unwrap_or(UNASSIGNED);
            if let Some(range) = state.owners.get_mut(usize::from(first)..=usize::from(last)) {
                range.fill(owner);
            }
        }
        old.into_values().collect()
    }

    fn new_member(&self, address: &Address) -> Member {
        Member::new(Node::new(address.clone(), Arc::clone(&self.connector)))
    }

    /// The index of the member at `address`, which is added if necessary.
    fn find_or_add(&self, state: &mut State, address: &Address) -> usize {
        state.position(address).unwrap_or_else(|| {
            state.members.push(self.new_member(address));
            state.members.len() - 1
        })
    }

    pub(super) fn mark_suspect(&self, node: &Arc<Node>) {
        let mut state = self.state.lock();
        if let Some(member) = state.members.iter_mut().find(|m| Arc::ptr_eq(&m.node, node)) {
            member.failed_at = Some(Instant::now());
            drop(state);
            self.changed.send_replace(());
        }
    }

    /// Follows `MOVED` and `ASK`. After a transient error, waits briefly and returns the slot's
    /// current owner.
    pub(super) async fn handle_rejection(
        self: &Arc<Self>,
        slot: u16,
        node: &Arc<Node>,
        rejection: &ServerError,
    ) -> Option<Redirect> {
        use ServerErrorKind as Kind;
        let asking = match rejection.kind()? {
            Kind::Moved => false,
            Kind::Ask => true,
            Kind::TryAgain => {
                sleep(jitter(RETRY_DELAY)).await;
                return self.retry_at_owner(slot).await;
            }
            Kind::ClusterDown | Kind::MasterDown | Kind::ReadOnly => {
                self.mark_suspect(node);
                sleep(jitter(RETRY_DELAY)).await;
                return self.retry_at_owner(slot).await;
            }
            _ => return None,
        };
        let address = slots::parse_redirect(node.address(), rejection.details()?)?;
        let mut state = self.state.lock();
        let index = self.find_or_add(&mut state, &address);
        let target = Arc::clone(&state.members[index].node);
        if !asking {
            // Record this move now, and refresh the map because other slots may have moved too.
            if let Some(owner) = state.owners.get_mut(usize::from(slot)) {
                *owner = u16::try_from(index).unwrap_or(UNASSIGNED);
            }
            state.members[index].has_slots = true;
            self.start_refresh(&mut state, Some(Arc::clone(&target)));
        }
        Some(Redirect { node: target, asking })
    }

    async fn retry_at_owner(self: &Arc<Self>, slot: u16) -> Option<Redirect> {
        let node = match self.cached(slot) {
            Some(node) => node,
            None => self.find(slot).await.ok()?,
        };
        Some(Redirect { node, asking: false })
    }

    /// All nodes that own slots.
    pub(super) async fn primaries(self: &Arc<Self>) -> Result<Vec<Arc<Node>>, BackendError> {
        let primaries = |state: &State| {
            let with_slots = state.members.iter().filter(|member| member.has_slots);
            with_slots.map(|member| Arc::clone(&member.node)).collect::<Vec<_>>()
        };
        let up_to_date = {
            let state = self.state.lock();
            state.map_requested_at.is_some()
                && state.members.iter().all(|member| state.trusts(member))
        };
        if !up_to_date {
            self.refresh(None).await;
        }
        let state = self.state.lock();
        match (primaries(&state), &state.refresh_error) {
            (nodes, Some(error)) if nodes.is_empty() => Err(error.clone()),
            (nodes, _) if nodes.is_empty() => {
                Err(BackendError::not_sent("the cluster has no assigned slots"))
            }
            (nodes, _) => Ok(nodes),
        }
    }

    /// All nodes, including those without slots, as reported by the first primary that responds.
    pub(super) async fn members(
        self: &Arc<Self>,
    ) -> Result<Vec<lockkit_core::Member>, BackendError> {
        let mut last_error = None;
        for node in self.primaries().await? {
            match node.query(vec![command(&[b"CLUSTER", b"NODES"])], self.connector.timeout()).await
            {
                Ok(replies) => return members::parse_cluster(node.address(), &replies),
                Err(error) => last_error = Some(error),
            }
        }
        last_error.map_or(Ok(Vec::new()), Err)
    }

    /// Selects a random primary, preferably a responsive one. A cluster broadcasts messages to all
    /// nodes.
    pub(super) async fn pubsub_node(self: &Arc<Self>) -> Result<Arc<Node>, BackendError> {
        let nodes = self.primaries().await?;
        let state = self.state.lock();
        let failed_recently = |node: &Arc<Node>| {
            let member = state.members.iter().find(|member| Arc::ptr_eq(&member.node, node));
            member.is_none_or(|m| {
                m.failed_at.is_some_and(|failed_at| failed_at.elapsed() < PUBSUB_COOLDOWN)
            })
        };
        let responsive: Vec<_> = nodes.iter().filter(|node| !failed_recently(node)).collect();
        let any = fastrand::choice(responsive).or_else(|| fastrand::choice(&nodes));
        any.cloned().ok_or_else(|| BackendError::not_sent("the cluster has no servers"))
    }

    /// Completes when `node` owns no slots, or a request to it has failed after `since`.
    pub(super) async fn pubsub_node_changed(&self, node: &Arc<Node>, since: Instant) {
        let mut changed = self.changed.subscribe();
        while self.serves(node, since) {
            // Cannot fail, because `self` owns the sender.
            let _ = changed.changed().await;
        }
    }

    fn serves(&self, node: &Arc<Node>, since: Instant) -> bool {
        let state = self.state.lock();
        let mut members = state.members.iter();
        members.find(|member| Arc::ptr_eq(&member.node, node)).is_some_and(|member| {
            member.has_slots && member.failed_at.is_none_or(|failed_at| failed_at < since)
        })
    }

    /// The hosts of the URL, with connections of their own.
    pub(super) fn seeds(&self) -> Vec<Arc<Node>> {
        self.seeds.iter().map(|seed| Node::new(seed.clone(), Arc::clone(&self.connector))).collect()
    }

    pub(super) fn nodes(&self) -> Vec<Arc<Node>> {
        self.state.lock().members.iter().map(|member| Arc::clone(&member.node)).collect()
    }

    pub(super) fn disconnect(&self) {
        self.nodes().iter().for_each(|node| node.disconnect());
    }
}
