//! Inspection and forced release.

use std::collections::HashSet;
use std::time::Duration;

use lockkit_core::{BootInstant, Error, Holder, Key, Result, Which};
use redis::Value;
use tokio::time::sleep;

use crate::client::node::ConnectionRole;
use crate::client::request::Request;
use crate::contender::redlock::fan_out::{FanOut, most_frequent};
use crate::contender::redlock::{RedlockBackend, votes};
use crate::contender::single::SinglePrimaryBackend;
use crate::contender::single::pending_token_writes::FENCE_WRITE_DELAY;
use crate::format::redisson::Redisson;
use crate::format::{reply, scripts};

/// How long to wait for a new claim's fencing token to be stored. Its holder may have to open a
/// connection first.
const FENCE_WAIT: Duration = Duration::from_secs(1);

/// How many successive holders `inspect` waits for. Very short claims never store a fencing token.
const MAX_HOLDERS: usize = 8;

/// The reply of `force_release.lua` if the holder's fencing token has not been stored yet.
const FENCE_UNKNOWN: i64 = -3;

/// The reply of `force_release.lua` if it kept a foreign key that has no expiry.
const NO_EXPIRY: i64 = -4;

fn no_expiry_error(key: &Key) -> Error {
    Error::configuration(format!(
        "cannot force the release of `{key}`: lockkit did not write its Redis key, which has no \
         expiry and may be application data; if it is a lock, delete it with `DEL`"
    ))
}

impl SinglePrimaryBackend {
    pub(crate) async fn inspect(&self, key: &Key, timeout: Duration) -> Result<Option<Holder>> {
        let keys = self.keys(key);
        let request = Request::script(&scripts::INSPECT, &keys, Vec::new());
        let deadline = BootInstant::now() + FENCE_WAIT.min(timeout);
        let mut seen = HashSet::new();
        loop {
            let response = self
                .client
                .call(
                    keys.slot(),
                    ConnectionRole::Background,
                    &request,
                    self.core.deadline(timeout),
                )
                .await?;
            let mut holder = reply::inspect(&response.first())?;
            if let Some(holder) = holder.as_mut().filter(|_| self.options.fair) {
                holder.waiting.get_or_insert(0);
            }
            // A claim created with `SET` receives its fencing token shortly after the grant.
            let Some(Holder { fence: None, token: Some(token), held_for: Some(age), .. }) = holder
            else {
                return Ok(holder);
            };
            // The age is derived from the expiry, so it stays zero if `min_hold` exceeds the TTL.
            let age_is_unknown = !seen.insert(token) && age.is_zero();
            let fence_pending = self.options.fences && age < FENCE_WAIT && !age_is_unknown;
            if !fence_pending || seen.len() > MAX_HOLDERS || BootInstant::now() >= deadline {
                return Ok(holder);
            }
            sleep(FENCE_WRITE_DELAY).await;
        }
    }

    pub(crate) async fn force_release(&self, key: &Key, which: Which) -> Result<bool> {
        let (keys, timeout) = (self.keys(key), self.core.op_timeout());
        let args =
            scripts::force_release_args(&keys, which, self.redisson, self.namespace.is_raw());
        let request = Request::script(&scripts::FORCE_RELEASE, &keys, args);
        let deadline = BootInstant::now() + FENCE_WAIT.min(timeout);
        loop {
            let response = self
                .client
                .call(
                    keys.slot(),
                    ConnectionRole::Background,
                    &request,
                    self.core.deadline(timeout),
                )
                .await?;
            let sent_twice = response.sent_twice;
            match reply::number(Some(&response.first()))? {
                FENCE_UNKNOWN if BootInstant::now() >= deadline => break,
                FENCE_UNKNOWN => sleep(FENCE_WRITE_DELAY).await,
                NO_EXPIRY => return Err(no_expiry_error(key)),
                ..=0 if sent_twice => {
                    return Err(Error::unavailable(format!(
                        "the connection failed during the forced release of `{key}`: no matching \
                         claim exists now, but it is unknown whether one was removed"
                    )));
                }
                removed => return Ok(removed > 0),
            }
        }
        Err(Error::unavailable(format!(
            "the fencing token of the holder of `{key}` is not stored yet; inspect the key and \
             select the holder by its claim token"
        )))
    }
}

impl RedlockBackend {
    /// Returns the holder that has a quorum, or would have one with the instances that failed to
    /// respond.
    pub(crate) async fn inspect(&self, key: &Key, timeout: Duration) -> Result<Option<Holder>> {
        let request = Request::script(&scripts::INSPECT, &self.keys(key), Vec::new());
        let (holders, failed) = self.send_to_all(request, timeout, reply::inspect).await?;
        let leading = most_frequent(holders.iter().flatten().map(votes::identity));
        let Some((leading, _)) = leading.filter(|(_, count)| count + failed >= self.majority())
        else {
            return Ok(None);
        };
        // In-flight requests make the instances differ. Report the most holders and, among those,
        // the earliest expiry.
        let views =
            holders.into_iter().flatten().filter(|holder| votes::identity(holder) == leading);
        let mut holder =
            views.max_by_key(|view| (view.holders, std::cmp::Reverse(view.expires_in)));
        if let Some(holder) = &mut holder {
            holder.fence = None;
        }
        Ok(holder)
    }

    pub(crate) async fn force_release(&self, key: &Key, which: Which) -> Result<bool> {
        let keys = self.keys(key);
        let args =
            scripts::force_release_args(&keys, which, Redisson::Off, self.namespace.is_raw());
        let request = Request::script(&scripts::FORCE_RELEASE, &keys, args);
        let (replies, failed) = self
            .send_to_all(request, self.core.op_timeout(), |value| reply::number(Some(value)))
            .await?;
        let removed = replies.iter().filter(|removed| **removed > 0).count();
        if removed < self.majority() && replies.contains(&NO_EXPIRY) {
            return Err(no_expiry_error(key));
        }
        // As in `inspect`, entries on a minority do not count as a holder: a release may still be
        // removing them.
        Ok(removed + failed >= self.majority())
    }

    /// Returns the parsed replies and the number of failed instances. Fails unless a majority
    /// responds.
    async fn send_to_all<T>(
        &self,
        request: Request,
        timeout: Duration,
        parse: impl Fn(&Value) -> Result<T>,
    ) -> Result<(Vec<T>, usize)> {
        let deadline = self.core.deadline(timeout);
        let mut results = FanOut::new(&self.instances, |_, instance| {
            let request = request.clone();
            async move { instance.call(ConnectionRole::Background, &request, deadline).await }
        });
        let (mut replies, mut failed) = (Vec::new(), Vec::new());
        while let Some((index, result)) = results.next().await {
            match result {
                Ok(response) => replies.push(parse(&response.first())?),
                Err(error) => failed.push((index, error)),
            }
        }
        if replies.len() < self.majority() {
            return Err(self.quorum_error(&failed, self.majority()));
        }
        Ok((replies, failed.len()))
    }
}
