//! A grant with a stop margin, on stores whose responses have used up part of the lease.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lockkit_core::{
    Attempt, BootInstant, Capabilities, Claim, ClaimOps, Consistency, Contender, Core, Deadline,
    DistributedLock, Key, Lease, LeaseKind, Mode, Released, Renewal, Result, Settings, Stage,
};

use crate::migration::{Migration, Side};

const TTL: Duration = Duration::from_secs(30);

/// A store that grants every claim. Its leases are valid for two thirds of the TTL, like a session.
#[derive(Debug, Clone)]
struct Script {
    /// How many seconds old the lease of each response is.
    ages: &'static [u64],
    responses: Arc<AtomicUsize>,
}

impl Script {
    fn next_lease(&self) -> Lease {
        let age = self.ages[self.responses.fetch_add(1, Ordering::SeqCst)];
        Lease::new(BootInstant::now() - Duration::from_secs(age), TTL).with_validity(TTL * 2 / 3)
    }
}

struct ScriptedClaim(Script, Claim);

impl ClaimOps for ScriptedClaim {
    fn claim(&self) -> &Claim {
        &self.1
    }

    async fn attempt(&mut self, _: Stage, _: Deadline) -> Result<Attempt> {
        Ok(Attempt::Granted { fence: None, lease: self.0.next_lease() })
    }

    async fn renew(&mut self, _: Deadline) -> Result<Renewal> {
        Ok(Renewal::Extended(self.0.next_lease()))
    }

    async fn release(&mut self, _: Deadline) -> Result<Released> {
        Ok(Released::Freed)
    }
}

#[derive(Debug)]
struct Client(Core, Script);

impl DistributedLock for Client {
    fn core(&self) -> &Core {
        &self.0
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        ScriptedClaim(self.1.clone(), claim).into_contender()
    }
}

/// Acquires with the largest stop margin, and returns how often the stores were asked to renew.
async fn renewals_before_the_grant(ages: &'static [u64]) -> usize {
    let scripts = Side::BOTH.map(|_| Script { ages, responses: Arc::default() });
    let [old, new] = scripts.clone().map(|script| {
        let capabilities = Capabilities::new("script", Consistency::Cp(""), LeaseKind::Session);
        Arc::new(Client(Core::new(capabilities, Settings::default()), script))
    });
    let migration = Migration::new(old, new, None).unwrap();
    let mut claim = Claim::new(Key::new("stock").unwrap(), Mode::Exclusive, TTL);
    claim.stop_margin = TTL / 6;
    let attempt = migration.contend(claim).attempt(Stage::Try, Deadline::after(TTL)).await;
    assert!(matches!(attempt, Ok(Attempt::Granted { .. })), "{attempt:?}");
    scripts[1].responses.load(Ordering::SeqCst) - 1
}

#[tokio::test]
async fn a_fast_store_is_not_asked_to_renew() {
    assert_eq!(renewals_before_the_grant(&[0]).await, 0);
}

#[tokio::test]
async fn a_claim_is_renewed_until_its_stop_margin_fits() {
    assert_eq!(renewals_before_the_grant(&[6, 0]).await, 1);
    assert_eq!(
        renewals_before_the_grant(&[6, 9, 0]).await,
        2,
        "the grant has too little time left"
    );
}

#[tokio::test]
async fn a_store_whose_renewals_are_always_slow_still_grants() {
    assert_eq!(renewals_before_the_grant(&[6, 6, 6]).await, 2);
}
