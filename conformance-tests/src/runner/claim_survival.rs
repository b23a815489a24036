//! Checks that a held claim survives the mid-run fault.

use std::sync::Arc;
use std::time::{Duration, Instant};

use libtest_mimic::Failed;
use lockkit_core::{
    Capabilities, Consistency, DistributedLock, Guard, LeaseKind, LockExt, Request,
};

use crate::fixture::context::WAIT_LIMIT;
use crate::fixture::namespace::Namespace;
use crate::fixture::subject::Subject;
use crate::util::parse_url;

const KEY: &str = "survivor";
const JOB: &str = "survival:job";

/// Returns whether the backend guarantees that claims survive server faults.
pub(crate) fn is_guaranteed(capabilities: &Capabilities) -> bool {
    matches!(capabilities.consistency, Consistency::Cp(_))
        && capabilities.lease != LeaseKind::Connection
}

/// Holds a key while `inject` runs. Afterwards, both the guard and the store must still consider
/// the key held, and the next fencing token must be higher. A job's record must survive too.
pub(crate) async fn check(
    subject: &dyn Subject,
    template: &str,
    inject: impl FnOnce() -> Result<(), Failed>,
) -> Result<(), Failed> {
    let namespace = Namespace::fresh(template);
    let url = parse_url(namespace.url());
    let holder = subject.connect(&url).await?;
    let rival = subject.connect(&url).await?;
    let guard = holder.acquire(Request::new(KEY).timeout(WAIT_LIMIT)).await?;
    let has_record = subject.has_watermarks();
    if has_record {
        let job = |_guard| async { Ok::<_, lockkit_core::Error>(()) };
        let _ran = holder.once_per(JOB, Duration::MAX, job).await?;
    }
    inject()?;
    if let Some(second) = try_until_available(&rival).await? {
        return Err(
            format!("the servers lost {guard:?} and granted the key again: {second:?}").into()
        );
    }
    guard.ensure_held()?;
    let before = guard.fence();
    // An unacknowledged release is retried in the background, so the key becomes free either way.
    let _ = guard.release().await;
    let next = rival.acquire(Request::new(KEY).timeout(WAIT_LIMIT)).await?;
    if before.is_some() && next.fence() <= before {
        return Err(format!("the fencing token {:?} is not above {before:?}", next.fence()).into());
    }
    next.release().await?;
    if has_record && rival.last_success(&lockkit_core::Key::new(JOB)?).await?.is_none() {
        return Err("the servers kept the lock, but lost the record of a job".into());
    }
    for client in [holder, rival] {
        client.close(WAIT_LIMIT).await;
    }
    Ok(())
}

/// Calls `try_acquire` until the store responds.
async fn try_until_available(
    rival: &Arc<dyn DistributedLock>,
) -> lockkit_core::Result<Option<Guard>> {
    let start = Instant::now();
    loop {
        match rival.try_acquire(KEY).await {
            Err(error) if error.is_retryable() && start.elapsed() < WAIT_LIMIT => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            response => return response,
        }
    }
}
