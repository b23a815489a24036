//! A failover loses a lock that has not been replicated yet.

use lockkit::{Capability, Error, LockExt, Result, Which};

use crate::Outcome;
use crate::clients::Clients;

const KEY: &str = "payment:lock:7";

/// The protected resource. It stores the highest fencing token and rejects writes with a lower one.
#[derive(Default)]
struct Ledger {
    latest: u64,
}

impl Ledger {
    fn write(&mut self, fence: u64) -> bool {
        let accepted = fence >= self.latest;
        self.latest = self.latest.max(fence);
        accepted
    }
}

pub(crate) async fn demonstrate(clients: &Clients) -> Result<Outcome> {
    let capabilities = clients.one.core().capabilities();
    if !capabilities.has(Capability::Fenced) {
        return Err(Error::unsupported(capabilities.name, "fencing tokens"));
    }
    let first = clients.one.acquire(KEY).await?;
    // Simulate a failover to a replica that never received the first client's lock.
    clients.two.force_release(first.key(), Which::Whoever).await?;
    let second = clients.two.acquire(KEY).await?;
    let both_hold = first.is_held() && second.is_held();

    let mut ledger = Ledger::default();
    let fences = first.fence().zip(second.fence());
    let (new_accepted, old_accepted) =
        fences.map_or((false, true), |(old, new)| (ledger.write(new), ledger.write(old)));
    second.release().await?;
    Ok(Outcome {
        problem: (both_hold, "two holders until the next renewal detects the loss".to_owned()),
        fix: (
            new_accepted && !old_accepted,
            format!("the protected resource rejects the lower fencing token: {fences:?}"),
        ),
    })
}
