//! The TCP backend, with one mistake.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockfile::remote::RemoteLock;
use lockkit_core::support::Mutex;
use lockkit_core::url::{Authority, ConnectUrl};
use lockkit_core::{
    Attempt, BootInstant, Claim, ClaimOps, Contender, Core, Deadline, DistributedLock, Lease,
    Released, Renewal, Result, Stage, Wake,
};

use crate::claim::RemoteContender;
use crate::client::Client;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variant {
    NoExpiry,
    DeleteWithoutCompare,
    /// Stores a fraction of the TTL that it reports.
    ExpiryTooShort,
    /// Declares strong consistency, although a failover loses its claims. The client is correct.
    Failover,
    /// Truncates keys, so that unrelated ones share a lock.
    TooCoarse,
    /// An attempt waits until the key is free.
    UnboundedWait,
    /// A repeated attempt is blocked by its own claim.
    NestedAcquire,
    /// Holds the key only until the attempt returns.
    GuardDropped,
    CheckThenAcquire,
    /// Acquires a free key atomically, but overwrites the key if it has found its own claim.
    CheckThenReacquire,
    CheckThenOverwrite,
    /// Renews by setting the key's TTL, which leaves a rival's claim token in place.
    CheckThenSetTtl,
    CheckThenDelete,
    /// Correct: reads the key first, and then changes it conditionally.
    CheckThenCompare,
    /// Correct: lacks `linger`, and declares that.
    NoLinger,
    UndeclaredNoLinger,
    /// Keeps its connections in a global pool, and does not implement `disconnect`.
    NoDisconnect,
}

const STORED_KEY_LENGTH: usize = 60;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

const FOREVER: Duration = Duration::from_hours(24);

static POOL: Mutex<Vec<Arc<Client>>> = Mutex::new(Vec::new());

#[derive(Debug)]
pub(crate) struct VariantLock {
    client: Arc<Client>,
    variant: Variant,
}

impl VariantLock {
    pub(crate) fn new(url: &ConnectUrl, variant: Variant) -> Result<Self> {
        let correct = RemoteLock::from_url(url)?;
        let mut capabilities = correct.core().capabilities().clone();
        capabilities.linger = variant != Variant::NoLinger;
        let core = Core::new(capabilities, correct.core().settings().clone());

        let address = Authority::of(url)?.hosts().to_owned();
        let prefix = url.clone().into_params().text("prefix")?.unwrap_or_default();
        let client = Arc::new(Client::new(core, address, &prefix));
        if variant == Variant::NoDisconnect {
            POOL.lock().push(Arc::clone(&client));
        }
        Ok(Self { client, variant })
    }
}

#[async_trait]
impl DistributedLock for VariantLock {
    fn core(&self) -> &Core {
        &self.client.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        let ttl = claim.ttl;
        let key = self.client.stored_name(&claim.key);
        let mut correct = RemoteContender { client: Arc::clone(&self.client), claim, key };
        match self.variant {
            Variant::NoExpiry => correct.claim.ttl = FOREVER,
            Variant::ExpiryTooShort => correct.claim.ttl /= 2,
            Variant::TooCoarse => correct.key.truncate(STORED_KEY_LENGTH),
            _ => {}
        }
        VariantContender { correct, variant: self.variant, ttl }.into_contender()
    }

    async fn disconnect(&self) {
        if self.variant != Variant::NoDisconnect {
            self.client.disconnect();
        }
    }
}

struct VariantContender {
    correct: RemoteContender,
    variant: Variant,
    /// The TTL that leases report, whatever is stored.
    ttl: Duration,
}

impl ClaimOps for VariantContender {
    fn claim(&self) -> &Claim {
        &self.correct.claim
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let lease = Lease::new(BootInstant::now(), self.ttl);
        match self.variant {
            Variant::UnboundedWait => {
                while self.holder(deadline).await?.is_some() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
            Variant::NestedAcquire if self.holder(deadline).await?.is_some() => {
                return Ok(Attempt::Busy { wake: Wake::never(), holder: None, free_in: None });
            }
            Variant::CheckThenAcquire if self.holder(deadline).await?.is_none() => {
                self.set_ttl(Duration::ZERO, deadline).await?;
            }
            Variant::CheckThenReacquire if self.is_holder(deadline).await? => {
                self.set_ttl(Duration::ZERO, deadline).await?;
            }
            Variant::CheckThenCompare => _ = self.holder(deadline).await?,
            _ => {}
        }

        let attempt = self.correct.attempt(stage, deadline).await?;
        let Attempt::Granted { fence, .. } = attempt else { return Ok(attempt) };
        if self.variant == Variant::GuardDropped {
            self.correct.release(deadline).await?;
        }
        Ok(Attempt::Granted { fence, lease })
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        use Variant::{CheckThenCompare, CheckThenOverwrite, CheckThenSetTtl};

        let lease = Lease::new(BootInstant::now(), self.ttl);
        let checks =
            [CheckThenOverwrite, CheckThenSetTtl, CheckThenCompare].contains(&self.variant);
        if checks && !self.is_holder(deadline).await? {
            return Ok(Renewal::Gone);
        }

        match self.variant {
            CheckThenOverwrite => {
                self.set_ttl(Duration::ZERO, deadline).await?;
                self.correct.attempt(Stage::Try, deadline).await?;
            }
            CheckThenSetTtl => _ = self.set_ttl(self.ttl, deadline).await?,
            _ if matches!(self.correct.renew(deadline).await?, Renewal::Gone) => {
                return Ok(Renewal::Gone);
            }
            _ => {}
        }
        Ok(Renewal::Extended(lease))
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        use Variant::{CheckThenCompare, CheckThenDelete, DeleteWithoutCompare};

        let checks = [CheckThenDelete, CheckThenCompare].contains(&self.variant);
        if checks && !self.is_holder(deadline).await? {
            return Ok(Released::NotFound);
        }

        match self.variant {
            CheckThenDelete | DeleteWithoutCompare => self.set_ttl(Duration::ZERO, deadline).await,
            Variant::GuardDropped => Ok(Released::Freed),
            _ => self.correct.release(deadline).await,
        }
    }

    async fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        match self.variant {
            Variant::NoLinger | Variant::UndeclaredNoLinger => Ok(None),
            _ => self.correct.linger(remaining, deadline).await,
        }
    }
}

impl VariantContender {
    /// Returns the claim token that the key has.
    async fn holder(&self, deadline: Deadline) -> Result<Option<String>> {
        let RemoteContender { client, key, .. } = &self.correct;
        let response = client.send(&format!("watch {key}"), deadline).await?;
        Ok(response.line.split(' ').nth(2).map(str::to_owned))
    }

    async fn is_holder(&self, deadline: Deadline) -> Result<bool> {
        Ok(self.holder(deadline).await? == Some(self.correct.claim.token.to_string()))
    }

    /// Sets the TTL of whichever claim holds the key. Zero deletes it. The server has no such
    /// unconditional request, so this presents the token of the current holder.
    async fn set_ttl(&self, ttl: Duration, deadline: Deadline) -> Result<Released> {
        let RemoteContender { client, key, .. } = &self.correct;
        let Some(token) = self.holder(deadline).await? else { return Ok(Released::NotFound) };

        let request = format!("expire {key} {token} {}", ttl.as_nanos());
        let was_held = client.query(&request, deadline).await?;
        Ok(if was_held { Released::Freed } else { Released::NotFound })
    }
}
