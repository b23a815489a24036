//! The operations of one claim on a single primary.
//!
//! While a cluster slot migrates, only requests with a single key succeed. Exclusive claims are
//! then still renewed and kept for `min_hold`. Plain claims are also granted and released, unless
//! they waited or were resumed. Every other request needs several keys and is retried.
//!
//! While too few replicas confirm, an attempt that meets a claim younger than `op_timeout` fails
//! with `Unavailable`, because that claim may be rolled back too. `WAIT` covers only the writes of
//! its own connection, so this check can miss a stalled replica if the connection has written
//! nothing since the stall.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{BatchKind, Batched, BatchedBy, CallerRuntime, Outcome, Pending};
use lockkit_core::{
    Attempt, BootInstant, Claim, ClaimOps, Deadline, Error, Holder, Lease, Mode, Released, Renewal,
    Result, Resumption, Stage, Token, Wake, Watched,
};
use redis::Value;
use tokio::runtime::Handle;

use super::SinglePrimaryBackend;
use super::batch::{Applied, PlainBatch};
use super::chain::Membership;
use super::pending_token_writes::FenceWrite;
use crate::client::node::ConnectionRole;
use crate::client::replica_wait::Confirmation;
use crate::client::request::{PlainClaim, Request, Response};
use crate::error::{BackendError, BackendErrorExt, Code};
use crate::format::keys::Keys;
use crate::format::reply::{self, AcquireReply, Follower};
use crate::format::scripts::{self, AcquireArgs};
use crate::format::value::{self, millis};
use crate::notify::Subscription;

/// How often a lingering claim checks whether the others of its chain have left.
const CHAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct SingleContender {
    backend: Arc<SinglePrimaryBackend>,
    claim: Claim,
    keys: Keys,
    /// The first acquire attempt and the release use this runtime's connection.
    caller: CallerRuntime,
    /// The runtime whose connection has just been examined. The next request uses it even if the attempt
    /// has been handed off meanwhile, because it would otherwise have to open another.
    examined_on: Option<Handle>,
    subscription: Option<Subscription>,
    fence: Option<u64>,
    /// Whether the server may store more than the claim's single string key: a queue entry, a
    /// writer-intent marker, or the effects of an unacknowledged request.
    needs_full_release: bool,
    /// Whether a withdrawal, or the rollback of an under-replicated grant, is unacknowledged and may
    /// still run.
    rollback_in_doubt: bool,
    /// Earlier claim tokens, whose delayed acquire attempts may still take effect.
    retired_tokens: Vec<Token>,
    attempted: bool,
    chain: Membership,
}

impl SingleContender {
    pub(crate) fn new(backend: Arc<SinglePrimaryBackend>, claim: Claim) -> Self {
        let keys = backend.keys(&claim.key);
        Self {
            backend,
            keys,
            claim,
            caller: CallerRuntime::current(),
            examined_on: None,
            subscription: None,
            fence: None,
            needs_full_release: false,
            rollback_in_doubt: false,
            retired_tokens: Vec::new(),
            attempted: false,
            chain: Membership::default(),
        }
    }

    fn role(&self, sender: Sender) -> ConnectionRole<'_> {
        match sender {
            Sender::Caller => {
                let runtime = self.examined_on.as_ref().or(self.caller.for_request());
                runtime.map_or(ConnectionRole::Background, ConnectionRole::Caller)
            }
            Sender::Watchdog => ConnectionRole::Renewal,
            Sender::Background => ConnectionRole::Background,
        }
    }

    /// Whether the claim needs a record, which only a script can write.
    async fn needs_record(&mut self, deadline: Deadline) -> Result<bool, BackendError> {
        let client = &self.backend.client;
        if client.has_examined() {
            return Ok(client.is_known_to_evict());
        }
        let runtime = self.caller.for_request().cloned();
        let role = self.role(Sender::Caller);
        let evicts = client.evicts_claims(self.keys.slot(), role, deadline).await?;
        self.examined_on = runtime;
        Ok(evicts)
    }

    /// Sends `request` and records whether it may have unacknowledged effects.
    async fn call(
        &mut self,
        sender: Sender,
        request: &Request,
        deadline: Deadline,
    ) -> Result<(Response, Confirmation), BackendError> {
        let role = self.role(sender);
        let result =
            self.backend.client.call_unconfirmed(self.keys.slot(), role, request, deadline).await;
        self.examined_on = None;
        self.needs_full_release |= match &result {
            Ok((response, _)) => response.sent_twice,
            Err(error) => error.is_in_doubt(),
        };
        result
    }

    /// Sends a request that ends the claim, and repeats it if the connection was stale.
    async fn end_claim(
        &mut self,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Released, BackendError> {
        match self.call(Sender::Caller, request, deadline).await {
            Ok((response, confirmation)) => released(response, confirmation),
            Err(error) => Box::pin(self.repeat_if_stale(error, request, deadline)).await,
        }
    }

    /// Sends a `request` that ends the claim, after an earlier one has failed with `error`.
    async fn repeat_if_stale(
        &mut self,
        error: BackendError,
        request: &Request,
        deadline: Deadline,
    ) -> Result<Released, BackendError> {
        // A rollback must fail instead: its first copy could still delete the next grant.
        if error.code != Some(Code::StaleConnection) || self.rollback_in_doubt {
            return Err(error);
        }
        let again = self.call(Sender::Caller, request, deadline).await;
        let (response, confirmation) = again.map_err(|error| error.in_doubt_if(true))?;
        released(Response { sent_twice: true, ..response }, confirmation)
    }

    /// Counts a request of a plain claim as pending, if the client forms batches.
    fn begin_plain_request(&self) -> Option<Pending<PlainBatch>> {
        self.backend.batchers.as_ref().map(|batchers| batchers.begin(&self.caller))
    }

    async fn send_in_batch(
        &mut self,
        pending: Option<&Pending<PlainBatch>>,
        kind: BatchKind,
        deadline: Deadline,
    ) -> BatchedBy<PlainBatch> {
        let Some(pending) = pending.filter(|pending| pending.should_batch()) else {
            return Batched::Unsettled;
        };
        let claim =
            PlainClaim { base: Arc::clone(self.keys.base()), value: value::initial(&self.claim) };
        let result = pending.submit(kind, &self.claim.key, claim, deadline).await;
        self.needs_full_release |= matches!(result, Batched::Unknown(_));
        result
    }

    /// Releases a claim that stored only its base key. A batch releases only an `is_unchanged` value.
    async fn release_plain(
        &mut self,
        is_unchanged: bool,
        deadline: Deadline,
    ) -> Result<Released, BackendError> {
        let pending = is_unchanged.then(|| self.begin_plain_request()).flatten();
        match self.send_in_batch(pending.as_ref(), BatchKind::Release, deadline).await {
            Batched::Confirmed(_) => Ok(Released::Freed),
            Batched::Unsettled => Box::pin(self.end_claim(&self.plain_release(), deadline)).await,
            Batched::Unknown(error) => {
                Box::pin(self.repeat_if_stale(error, &self.plain_release(), deadline)).await
            }
        }
    }

    async fn renew_individually(&mut self, deadline: Deadline) -> Result<Renewal> {
        let fence = self.fence.map_or_default(|fence| fence.to_string());
        let args =
            vec![self.token(), millis(self.claim.ttl).to_string().into(), fence.into_bytes()];
        let sent = BootInstant::now();
        let (response, confirmation) = match self.renew_base_key(&args, deadline).await? {
            Some(renewed) => renewed,
            None => self.send_renewal(self.keys.all().to_vec(), args, deadline).await?,
        };
        let reply = response.first();
        if !reply::applied(&reply)? {
            return Ok(Renewal::Gone);
        }
        // A replica that stops confirming may have been promoted.
        confirmation.check("the renewal")?;
        Ok(Renewal::Extended(Lease::new(sent, self.claim.ttl)))
    }

    /// Renews an exclusive claim in a cluster, declaring only its base key. Returns `None` if the
    /// caller must renew with all keys.
    ///
    /// While a slot migrates, nodes serve a multi-key request only if all its keys exist, and most
    /// helper keys never do.
    async fn renew_base_key(
        &mut self,
        args: &[Vec<u8>],
        deadline: Deadline,
    ) -> Result<Option<(Response, Confirmation)>> {
        if !self.backend.client.topology.is_cluster() || self.claim.mode != Mode::Exclusive {
            return Ok(None);
        }
        match self.send_renewal(vec![self.keys.base().to_vec()], args.to_vec(), deadline).await {
            Ok(renewed) => Ok(Some(renewed)),
            // The key may now contain shared claims or permits, for which the script needs the
            // helper keys.
            Err(error) if !error.is_in_doubt() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn send_renewal(
        &mut self,
        keys: Vec<Vec<u8>>,
        args: Vec<Vec<u8>>,
        deadline: Deadline,
    ) -> Result<(Response, Confirmation), BackendError> {
        let request = Request::Script { script: &scripts::RENEW, keys, args };
        self.call(Sender::Watchdog, &request, deadline).await
    }

    fn token(&self) -> Vec<u8> {
        self.claim.token.to_string().into_bytes()
    }

    async fn attempt_individually(
        &mut self,
        stage: Stage,
        fast_path: bool,
        deadline: Deadline,
    ) -> Result<Attempt> {
        if fast_path && let Some(attempt) = self.attempt_with_set(stage, deadline).await? {
            return self.require_replicas(attempt, deadline).await;
        }
        let wake =
            if stage == Stage::Wait { self.subscribe(deadline).await } else { Wake::never() };
        let attempt = Box::pin(self.attempt_with_script(stage, wake, deadline)).await?;
        self.require_replicas(attempt, deadline).await
    }

    /// The fast path, which runs no script. Returns `None` if the result is ambiguous and requires
    /// the script.
    async fn attempt_with_set(
        &mut self,
        stage: Stage,
        deadline: Deadline,
    ) -> Result<Option<(Attempt, Confirmation)>> {
        let fences = self.backend.options.fences;
        let request = Request::Set {
            base: Arc::clone(self.keys.base()),
            value: value::initial(&self.claim),
            ttl: self.claim.ttl,
            read_time: fences,
            read_holder: stage == Stage::Try,
        };
        let sent = BootInstant::now();
        let (Response { values, sent_twice }, confirmation) =
            self.call(Sender::Caller, &request, deadline).await?;
        if matches!(values.first(), Some(Value::Okay)) {
            let received = BootInstant::now();
            let fence = if fences { values.get(1).map(reply::time).transpose()? } else { None };
            return Ok(Some((
                self.granted_by_set(Applied { fence, sent, received }),
                confirmation,
            )));
        }
        if sent_twice {
            // The first copy of the request may have created the key.
            return Ok(None);
        }
        let holder = match values.get(1 + usize::from(fences)) {
            // No `GET` was sent: the caller will wait, and its next attempt reports the holder.
            None => None,
            // The key was released between `SET` and `GET`.
            Some(Value::Nil) => None,
            Some(Value::BulkString(stored)) if value::token(stored) != Some(self.claim.token) => {
                Some(value::holder(stored))
            }
            Some(_) => return Ok(None),
        };
        Ok(Some((Attempt::Busy { wake: Wake::never(), holder, free_in: None }, confirmation)))
    }

    async fn attempt_with_script(
        &mut self,
        stage: Stage,
        wake: Wake,
        deadline: Deadline,
    ) -> Result<(Attempt, Confirmation)> {
        let options = &self.backend.options;
        let fair = options.fair;
        let fences = options.fences;
        // A fair waiter joins the queue on its first attempt, and subscribes afterwards.
        let waits = stage == Stage::Wait || (fair && stage == Stage::First);
        let args = AcquireArgs {
            token: self.claim.token,
            mode: self.claim.mode,
            ttl: self.claim.ttl,
            waits,
            fair,
            layout: options.layout,
            owner: self.claim.owner.as_ref().map_or("", |owner| owner.as_str()),
            label: self.claim.label.as_deref().unwrap_or_default(),
        };
        let args = match self.chain.begin_attempt() {
            Some(owner) => args.encode_in_chain(&self.keys, owner),
            None => args.encode(&self.keys),
        };
        let request = Request::script(&scripts::ACQUIRE, &self.keys, args);
        let sender = if stage == Stage::Wait { Sender::Background } else { Sender::Caller };
        // The script may create a queue entry or a writer-intent marker.
        self.needs_full_release |= waits;
        let sent = BootInstant::now();
        let (response, confirmation) = self.call(sender, &request, deadline).await?;
        self.chain.on_response(response.sent_twice);
        let reply = response.first();
        if let Some(Follower { fence, predecessor, holder }) = reply::follower(&reply)? {
            self.chain.place = Some((fence, sent));
            let wake = wake.behind(Some(predecessor));
            return Ok((Attempt::Busy { wake, holder, free_in: None }, confirmation));
        }

        let attempt = match reply::acquire(&self.claim.key, self.claim.mode, &reply)? {
            AcquireReply::Granted { fence } => {
                let fence = if fences { Some(fence) } else { None };
                self.granted(fence, sent, BootInstant::now())
            }
            AcquireReply::Busy { holder, mut free_in } => {
                self.chain.on_absence();
                // Without a foreign holder, Redisson's channels would only repeat lockkit's
                // notifications, and wake the whole fair queue.
                if let Some(subscription) = &mut self.subscription
                    && holder.as_ref().is_some_and(|holder| holder.token.is_none())
                {
                    self.backend.listen_to_redisson(subscription, &self.keys);
                }
                if fair {
                    // Each attempt refreshes the queue entry, so retry well before it expires.
                    let refresh_in = value::queue_entry_ttl(self.claim.ttl) / 3;
                    free_in = Some(free_in.map_or(refresh_in, |free_in| free_in.min(refresh_in)));
                }
                let notifies = self.is_notified_by(holder.as_ref());
                Attempt::Busy { wake: wake.reliable_if(notifies), holder, free_in }
            }
        };
        Ok((attempt, confirmation))
    }

    /// Whether the release of `holder` is known to notify this claim. Another library's may not.
    fn is_notified_by(&self, holder: Option<&Holder>) -> bool {
        holder.is_some_and(|holder| holder.token.is_some())
            && self.subscription.as_ref().is_some_and(Subscription::is_confirmed)
    }

    /// The cheaper release, for a plain claim that stored only its base key.
    fn plain_release(&self) -> Request {
        Request::ReleasePlain {
            base: Arc::clone(self.keys.base()),
            value: value::initial(&self.claim),
            channel: self.keys.channel(),
        }
    }

    fn full_release(&self, token: Token) -> Request {
        let fair = self.backend.options.fair;
        let redisson = self.backend.redisson;
        let args = scripts::release_args(&self.keys, token, self.claim.mode, fair, redisson);
        Request::script(&scripts::RELEASE, &self.keys, args)
    }

    /// Rolls back a grant or a follower that too few replicas confirmed. While they do not confirm, a rival's new
    /// claim is about to be rolled back too, so it is no evidence of a holder.
    async fn require_replicas(
        &mut self,
        (attempt, confirmation): (Attempt, Confirmation),
        deadline: Deadline,
    ) -> Result<Attempt> {
        let subject = match attempt {
            Attempt::Busy { .. } if self.chain.place.is_none() => "the new claim of another caller",
            _ => "the claim",
        };
        let Err(shortfall) = confirmation.check(subject) else { return Ok(attempt) };
        if let Attempt::Busy { holder, .. } = &attempt
            && self.chain.place.take().is_none()
        {
            // The fast path does not report the age, but the script of the next attempt does.
            let is_new = |holder: &Holder| {
                holder.token.is_some()
                    && holder.held_for.is_none_or(|age| age < self.backend.core.op_timeout())
            };
            return if holder.as_ref().is_some_and(is_new) {
                Err(shortfall.into())
            } else {
                Ok(attempt)
            };
        }
        self.needs_full_release = true;
        // Set before awaiting, so that the flag remains if the engine cancels this attempt.
        self.rollback_in_doubt = true;
        // The rollback must hedge within the time that is left.
        let rollback = Box::pin(self.release(deadline.at_most(deadline.remaining()))).await;
        self.rollback_in_doubt = rollback.is_err();
        if !shortfall.is_retryable() {
            return Err(shortfall.into());
        }
        let verb = if rollback.is_ok() { "was" } else { "is being" };
        Err(Error::unavailable(format!("{shortfall}, and {verb} rolled back")))
    }

    /// Releases the claim and generates a new claim token. A delayed rollback could otherwise
    /// delete a later grant that has the same token.
    async fn replace_token(&mut self, deadline: Deadline) -> Result<()> {
        if let Err(error) = self.release(deadline).await {
            let text = "the removal of a claim that was withdrawn, or that reached fewer replicas \
                        than `wait_replicas` requires, was not acknowledged";
            return Err(Error::unavailable(text).with_source(error));
        }
        self.retired_tokens.push(std::mem::replace(&mut self.claim.token, Token::new()));
        self.rollback_in_doubt = false;
        self.needs_full_release = false;
        self.attempted = false;
        self.chain = Membership::default();
        Ok(())
    }

    async fn release_retired_tokens(&mut self, deadline: Deadline) -> Result<()> {
        for token in self.retired_tokens.clone() {
            let release = self.full_release(token);
            let _ = self.call(Sender::Caller, &release, deadline).await?;
        }
        Ok(())
    }

    /// Only `SET` samples the clock: the script may return the fencing token of an earlier grant.
    fn granted_by_set(&mut self, Applied { fence, sent, received }: Applied) -> Attempt {
        if let Some(fence) = fence {
            self.backend.check_clock(fence, sent, received);
        }
        self.granted(fence, sent, received)
    }

    fn granted(&mut self, fence: Option<u64>, sent: BootInstant, received: BootInstant) -> Attempt {
        self.subscription = None;
        self.fence = fence;
        if let Some(fence) = fence {
            self.schedule_fence_write(fence, received);
        }
        Attempt::Granted { fence, lease: Lease::new(sent, self.claim.ttl) }
    }

    fn schedule_fence_write(&self, fence: u64, granted: BootInstant) {
        // In a chain, and on a server that evicts keys, the script has stored the fencing token.
        let is_stored = self.chain.may_be_stored() || self.backend.client.is_known_to_evict();
        if !self.backend.is_plain(&self.claim) || is_stored {
            return;
        }
        let write = FenceWrite {
            granted,
            slot: self.keys.slot(),
            base: Arc::clone(self.keys.base()),
            fence,
        };
        self.backend.pending_token_writes.add(self.claim.token, write);
    }

    /// Sets the claim's expiry once the others of its chain have left. The engine is releasing or
    /// withdrawing them.
    async fn linger_after_chain(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Result<Released> {
        let end = BootInstant::now() + remaining;
        loop {
            let remaining = end.since(BootInstant::now());
            let chain = self.chain.owner();
            let args = scripts::linger_args(
                &self.keys,
                self.claim.token,
                remaining,
                self.backend.redisson,
                self.fence,
                chain,
            );
            let request = Request::script(&scripts::LINGER, &self.keys, args);
            let (response, confirmation) =
                self.call(Sender::Background, &request, deadline).await?;
            if !response.values.first().is_some_and(reply::is_chain_in_use) {
                return Ok(released(response, confirmation)?);
            }
            if deadline.remaining() <= CHAIN_POLL_INTERVAL {
                return Err(Error::unavailable(
                    "the client's other claims on the key have not been removed",
                ));
            }
            tokio::time::sleep(CHAIN_POLL_INTERVAL).await;
        }
    }

    /// Subscribes to release notifications until the claim is granted or released.
    async fn subscribe(&mut self, deadline: Deadline) -> Wake {
        let backend = &self.backend;
        let keys = &self.keys;
        let token = self.claim.token;
        let subscription = self
            .subscription
            .get_or_insert_with(|| backend.notifier.subscribe(keys.channel(), token));
        subscription.ready(deadline).await
    }
}

/// Interprets the response to a request that ends a claim.
fn released(response: Response, confirmation: Confirmation) -> Result<Released, BackendError> {
    let sent_twice = response.sent_twice;
    let applied = reply::applied(&response.first());
    match applied.map_err(|error| BackendError::from_error(&error, Outcome::Unknown))? {
        true => {
            confirmation.check("the claim's new expiry")?;
            Ok(Released::Freed)
        }
        // The first copy of the request may have released the claim.
        false if sent_twice => Err(BackendError::unknown(
            "the connection failed during the release; the claim no longer exists, but it may have \
             been lost before the release",
        )),
        false => Ok(Released::NotFound),
    }
}

/// The origin of a request, which determines its connection.
#[derive(Debug, Clone, Copy)]
enum Sender {
    Caller,
    Watchdog,
    Background,
}

impl ClaimOps for SingleContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        if self.rollback_in_doubt {
            Box::pin(self.replace_token(deadline.with_reserve())).await?;
        }
        // Only the script recognizes a claim that an earlier request created.
        let first = stage != Stage::Wait && !self.needs_full_release && !self.attempted;
        let fast_path =
            first && self.backend.is_plain(&self.claim) && !self.needs_record(deadline).await?;
        self.attempted = true;
        // A `try_acquire` has no time for a second round trip if its key is busy.
        let pending =
            (fast_path && stage == Stage::First).then(|| self.begin_plain_request()).flatten();
        match self
            .send_in_batch(pending.as_ref(), BatchKind::Acquire(self.claim.ttl), deadline)
            .await
        {
            Batched::Confirmed(applied) => Ok(self.granted_by_set(applied)),
            // Boxed, because the members of a batch all allocate this future at the same time.
            Batched::Unsettled => {
                Box::pin(self.attempt_individually(stage, fast_path, deadline)).await
            }
            Batched::Unknown(error) => Err(error.into()),
        }
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        let backend = Arc::clone(&self.backend);
        if self.chain.may_be_stored() || !backend.renews_in_batches(&self.claim) {
            return Box::pin(self.renew_individually(deadline)).await;
        }

        let item = (Arc::clone(self.keys.base()), self.claim.token);
        let ttl = self.claim.ttl;
        backend.renewals.renew_by(item, ttl, deadline, || self.renew_individually(deadline)).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        let is_fence_unwritten = self.backend.pending_token_writes.remove(self.claim.token);
        self.subscription = None;
        if !self.retired_tokens.is_empty() {
            Box::pin(self.release_retired_tokens(deadline)).await?;
        }
        if !self.needs_full_release && self.backend.is_plain(&self.claim) {
            // A batch would leave the claim's record behind.
            let is_unchanged = (is_fence_unwritten || !self.backend.options.fences)
                && !self.backend.client.is_known_to_evict();
            return Ok(self.release_plain(is_unchanged, deadline).await?);
        }
        Ok(Box::pin(self.end_claim(&self.full_release(self.claim.token), deadline)).await?)
    }

    fn can_withdraw(&self) -> bool {
        true
    }

    async fn withdraw(&mut self, deadline: Deadline) -> Result<()> {
        self.subscription = None;
        self.backend.pending_token_writes.remove(self.claim.token);
        let was_in_doubt = std::mem::replace(&mut self.rollback_in_doubt, true);
        let release = self.full_release(self.claim.token);
        let (response, _) = self.call(Sender::Background, &release, deadline).await?;
        self.rollback_in_doubt = was_in_doubt || response.sent_twice || self.chain.is_in_doubt();
        self.chain.on_absence();
        reply::applied(&response.first()).map(drop)
    }

    fn join_chain(&mut self, client: Token) {
        self.chain.request(client);
    }

    fn follow(&mut self) -> Option<(u64, Lease)> {
        let (fence, sent) = self.chain.place.take()?;
        self.subscription = None;
        self.fence = Some(fence);
        Some((fence, Lease::new(sent, self.claim.ttl)))
    }

    async fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        // The script stores the fencing token itself, because a resume needs it even if the deferred
        // write has failed or is still in flight.
        let token = self.claim.token;
        let redisson = self.backend.redisson;
        self.backend.pending_token_writes.remove(token);
        if self.chain.may_be_stored() {
            return Ok(Some(Box::pin(self.linger_after_chain(remaining, deadline)).await?));
        }
        let args = scripts::linger_args(&self.keys, token, remaining, redisson, self.fence, None);
        if self.backend.client.topology.is_cluster() && self.backend.is_string(&self.claim) {
            // As in `renew_base_key`, a request with one key also works while the slot migrates.
            let keys = vec![self.keys.base().to_vec()];
            let request = Request::Script { script: &scripts::LINGER, keys, args: args.clone() };
            match Box::pin(self.end_claim(&request, deadline)).await {
                // The key may now contain shared claims or permits.
                Err(error) if error.outcome == Outcome::Rejected => {}
                released => return Ok(Some(released?)),
            }
        }
        let request = Request::script(&scripts::LINGER, &self.keys, args);
        Ok(Some(self.end_claim(&request, deadline).await?))
    }

    /// The token differs from the engine's after [`replace_token`](Self::replace_token).
    fn stored_tokens(&self) -> Vec<Token> {
        vec![self.claim.token]
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let wake = self.subscribe(deadline).await;
        let request = Request::script(&scripts::WATCH, &self.keys, Vec::new());
        let (response, _) = self.call(Sender::Background, &request, deadline).await?;
        let holder = reply::inspect(&response.first())?;
        // With a fair queue, a release may notify only the next claim.
        let notifies = self.is_notified_by(holder.as_ref()) && !self.backend.options.fair;
        Ok(Watched::of(holder, wake.reliable_if(notifies)))
    }

    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        let Some(&from) = from.first() else { return Ok(Resumption::Gone) };
        // The claim may come from a client with another `layout`, or with a fair queue.
        self.needs_full_release = true;
        let args = scripts::resume_args(&self.keys, from, self.claim.token, &self.claim);
        let request = Request::script(&scripts::RESUME, &self.keys, args);
        let sent = BootInstant::now();
        let (response, confirmation) = self.call(Sender::Caller, &request, deadline).await?;
        let reply = reply::acquire(&self.claim.key, self.claim.mode, &response.first())?;
        let AcquireReply::Granted { fence } = reply else { return Ok(Resumption::Gone) };
        // Unlike a grant, this is not rolled back: a retry needs the claim, and if the engine gives
        // up, it releases it.
        confirmation.check("the resumed claim")?;
        self.fence = if self.backend.options.fences { Some(fence) } else { None };
        Ok(Resumption::Resumed { fence: self.fence, lease: Lease::new(sent, self.claim.ttl) })
    }
}
