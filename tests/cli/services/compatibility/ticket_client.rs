//! Detaches and resumes locks, which the CLI cannot do.
//!
//! For the current version, this is a module of the tests. `scripts/release/compatibility.sh` also
//! builds it as a program of each release, so it may use only the API of format version 2.

use std::num::NonZeroU32;
use std::time::Duration;

use lockkit::{DistributedLock, LockExt, Mode, Request, Result};
use serde_json::{Value, json};

pub(crate) const TTL: Duration = Duration::from_secs(600);

#[cfg(not(test))]
fn main() {
    let args: Vec<String> = std::env::args().collect();
    println!("{}", execute(&args[1], &args[2], &args[3]));
}

/// Performs an action with a new client, and describes the guard or the error.
///
/// - `exclusive KEY`, `shared KEY` and `permit KEY` acquire a lock and detach it.
/// - `pass-on TICKET` resumes a lock and detaches it again.
/// - `release TICKET` resumes a lock and releases it.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn execute(url: &str, action: &str, argument: &str) -> Value {
    let lock = lockkit::connect(url).await.unwrap();
    let result = perform(&*lock, action, argument).await;
    lock.close(Duration::from_secs(10)).await;
    result.unwrap_or_else(|error| json!({ "error": error.to_string(), "lost": error.is_lost() }))
}

async fn perform(lock: &dyn DistributedLock, action: &str, argument: &str) -> Result<Value> {
    let permit = Mode::Permit { limit: NonZeroU32::MIN };
    let modes = [("exclusive", Mode::Exclusive), ("shared", Mode::Shared), ("permit", permit)];
    let guard = match modes.iter().find(|(name, _)| *name == action) {
        Some(&(_, mode)) => lock.acquire(Request::new(argument).mode(mode).ttl(TTL)).await?,
        None => lock.resume(argument).await?,
    };
    guard.extend().await?;
    let mode = modes.iter().find(|(_, mode)| *mode == guard.mode()).map(|(name, _)| *name);
    let mut report = json!({
        "key": guard.key().as_str(),
        "mode": mode,
        "fence": guard.fence(),
        "remaining_s": guard.remaining().as_secs(),
    });
    if action == "release" {
        guard.release().await?;
    } else {
        report["ticket"] = guard.detach().await?.into();
    }
    Ok(report)
}
