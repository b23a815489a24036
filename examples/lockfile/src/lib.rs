//! An example lockkit backend for processes on one machine. Each claim is a line in a text file,
//! and an flock(2) on a second file serializes updates. See `docs/internals/writing-a-backend.md`.
//!
//! [`remote`] is a second backend, which adds what a store on the network needs.

mod admin;
pub mod remote;
mod table;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::url::{ConnectUrl, decode};
use lockkit_core::{
    Admin, AdminOps, Attempt, BootInstant, Capabilities, Claim, ClaimOps, Consistency, Contender,
    Core, Deadline, Descriptor, DistributedLock, Fencing, Lease, LeaseKind, Released, Renewal,
    Result, Settings, Stage, Wake, Watched,
};

use crate::admin::FileAdmin;
use crate::table::{Line, update};

/// Selects [`FileLock`] for `lockfile:` URLs.
pub const DESCRIPTOR: Descriptor = {
    let mut d = Descriptor::new(&["lockfile"], |url| Ok(Arc::new(FileLock::from_url(url)?)));
    d.has_path = true;
    d
};

const CAPABILITIES: Capabilities = {
    let guarantee = "never two holders if the file is on a local disk and not edited externally";
    let mut c = Capabilities::new("lockfile", Consistency::Cp(guarantee), LeaseKind::Expires);
    c.smallest_ttl = Duration::from_millis(100);
    // A power failure can lose the last fencing token; the next one then comes from the clock.
    c.fencing = Fencing::UnlessClockStepsBack;
    c
};

/// A client that stores its locks in a file.
#[derive(Debug)]
pub struct FileLock {
    core: Core,
    file: Arc<Path>,
}

impl FileLock {
    /// Creates a client from a `lockfile:PATH` URL, which accepts the common URL parameters.
    ///
    /// # Errors
    /// [`Error::Configuration`](lockkit_core::Error::Configuration) if a parameter is unknown or invalid.
    pub fn from_url(url: &ConnectUrl) -> Result<Self> {
        let path = PathBuf::from(decode("the path", url.rest())?);
        let mut params = url.clone().into_params();
        let settings = Settings::default().read(&mut params)?;
        params.finish("lockfile")?;

        Ok(Self { core: Core::new(CAPABILITIES, settings), file: path.into() })
    }
}

impl DistributedLock for FileLock {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        FileContender { file: Arc::clone(&self.file), claim }.into_contender()
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::new(FileAdmin { file: Arc::clone(&self.file) }).into_admin(&self.core))
    }
}

/// The backend operations for one claim.
#[derive(Debug)]
struct FileContender {
    file: Arc<Path>,
    claim: Claim,
}

impl ClaimOps for FileContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, _: Stage, deadline: Deadline) -> Result<Attempt> {
        let Claim { key, token, ttl, .. } = &self.claim;
        let key = key.encoded().into_owned();
        let token = token.to_string();

        update(&self.file, deadline, |table, now| {
            let held = table.lines.iter().find(|line| line.key == key);
            let fence = match held {
                Some(other) if other.token != token => {
                    let holder = other.holder(now);
                    let free_in = holder.expires_in;
                    return Attempt::Busy { wake: Wake::never(), holder: Some(holder), free_in };
                }
                // An earlier attempt succeeded, but its response was lost.
                Some(existing) => existing.fence,
                None => table.next_fence(),
            };
            table.remove(&token);
            table.lines.push(Line { expires: now + *ttl, fence, token, key });
            Attempt::Granted { fence: Some(fence), lease: Lease::new(now, *ttl) }
        })
        .await
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        let ttl = self.claim.ttl;
        let extended = self.extend(ttl, deadline).await?;
        Ok(extended.map_or(Renewal::Gone, |now| Renewal::Extended(Lease::new(now, ttl))))
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        let token = self.claim.token.to_string();
        update(&self.file, deadline, |table, _| match table.remove(&token) {
            true => Released::Freed,
            false => Released::NotFound,
        })
        .await
    }

    async fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        let extended = self.extend(remaining, deadline).await?;
        Ok(Some(extended.map_or(Released::NotFound, |_| Released::Freed)))
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let key = self.claim.key.encoded();
        update(&self.file, deadline, |table, now| {
            let held = table.lines.iter().find(|line| line.key == key);
            Watched::of(held.map(|line| line.holder(now)), Wake::never())
        })
        .await
    }

    /// An operation cannot take effect after it has returned or been cancelled.
    fn late_effects(&self) -> Duration {
        Duration::ZERO
    }
}

impl FileContender {
    /// Sets the claim to expire `time` from now. Returns the instant used as "now", or `None` if
    /// the claim no longer exists.
    async fn extend(&self, time: Duration, deadline: Deadline) -> Result<Option<BootInstant>> {
        let token = self.claim.token.to_string();
        update(&self.file, deadline, |table, now| {
            let existing = table.lines.iter_mut().find(|line| line.token == token)?;
            existing.expires = now + time;
            Some(now)
        })
        .await
    }
}
