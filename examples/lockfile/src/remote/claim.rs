//! The operations of one claim.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{
    Attempt, BootInstant, Claim, ClaimOps, Deadline, Holder, Lease, Mode, Released, Renewal,
    Result, Stage, Watched,
};

use super::client::{Client, parse, unexpected};

#[derive(Debug)]
pub(super) struct RemoteContender {
    pub(super) client: Arc<Client>,
    pub(super) claim: Claim,
    /// The key's name on the server.
    pub(super) key: String,
}

impl ClaimOps for RemoteContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, _: Stage, deadline: Deadline) -> Result<Attempt> {
        // The lease counts from before the request, because the response may take any time.
        let lease = Lease::new(BootInstant::now(), self.claim.ttl);
        let response = self.client.send(&self.request("acquire", lease.ttl), deadline).await?;
        if let Some(fence) = response.line.strip_prefix("granted ") {
            return Ok(Attempt::Granted { fence: Some(parse(fence)?), lease });
        }

        let holder = parse_holder(&response.line)?;
        Ok(Attempt::Busy { wake: response.wake, free_in: holder.expires_in, holder: Some(holder) })
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        let lease = Lease::new(BootInstant::now(), self.claim.ttl);
        let is_held = self.client.query(&self.request("renew", lease.ttl), deadline).await?;
        Ok(if is_held { Renewal::Extended(lease) } else { Renewal::Gone })
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        self.expire(Duration::ZERO, deadline).await
    }

    async fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        self.expire(remaining, deadline).await.map(Some)
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let response = self.client.send(&format!("watch {}", self.key), deadline).await?;
        if response.line == "free" {
            return Ok(Watched::Free);
        }
        Ok(Watched::of(Some(parse_holder(&response.line)?), response.wake))
    }
}

impl RemoteContender {
    fn request(&self, command: &str, time: Duration) -> String {
        format!("{command} {} {} {}", self.key, self.claim.token, time.as_nanos())
    }

    async fn expire(&self, after: Duration, deadline: Deadline) -> Result<Released> {
        let was_held = self.client.query(&self.request("expire", after), deadline).await?;
        Ok(if was_held { Released::Freed } else { Released::NotFound })
    }
}

fn parse_holder(line: &str) -> Result<Holder> {
    let ["busy", _, token, nanos] = line.split(' ').collect::<Vec<_>>()[..] else {
        return Err(unexpected(line));
    };

    let mut holder = Holder::new(Mode::Exclusive);
    holder.token = Some(parse(token)?);
    holder.expires_in = Some(Duration::from_nanos(parse(nanos)?));
    Ok(holder)
}
