//! Detects a client that omits the `fence_offset` of its store.
//!
//! **Frozen.** The watermark `migration-offset` is the highest offset that is known to be in use.
//!
//! A cut-over, a rollback and every client with an offset raise it. A client without an offset
//! reads it once, and warns if it is not 0.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use super::{Administrator, Core, DistributedLock};
use crate::backend::FenceOffset;
use crate::runtime::background;
use crate::types::{Check, Fencing, Finding, Result};

const NAME: &str = "migration-offset";

#[derive(Debug, Default)]
pub(super) struct OffsetCheck {
    client: OnceLock<Weak<dyn DistributedLock>>,
    is_due: AtomicBool,
}

// `Core` is unwind safe, but the trait object hides that. The client is only used for requests, which
// leave no partial state here.
impl UnwindSafe for OffsetCheck {}
impl RefUnwindSafe for OffsetCheck {}

/// Records that the clients of this store use `offset`.
///
/// # Errors
/// Any error of [`Administrator::raise_watermark`].
///
/// # Cancel safety
/// If cancelled, the write may still take effect.
pub async fn record_fence_offset(lock: &dyn DistributedLock, offset: FenceOffset) -> Result<()> {
    Administrator::new(lock).raise_watermark(NAME, offset.get()).await
}

/// Makes `lock` run [`Core::check_fence_offset`] after its first grant, unless it has run before.
pub fn schedule_offset_check(lock: &Arc<dyn DistributedLock>) {
    if lock.core().capabilities().fencing != Fencing::None {
        let check = &lock.core().0.offset_check;
        check.client.get_or_init(|| Arc::downgrade(lock));
        check.is_due.store(true, Ordering::Release);
    }
}

/// # For tools: the fence offset
impl Core {
    /// Runs the scheduled check, once: a client with a `fence_offset` records it, and one without
    /// warns if it finds a record. If the store is unavailable, the check remains scheduled.
    ///
    /// # Cancel safety
    /// If cancelled, the check is not repeated.
    pub async fn check_fence_offset(&self) {
        let check = &self.backend().0.offset_check;
        let Some(client) = check.client.get().and_then(Weak::upgrade) else { return };
        if !check.is_due.swap(false, Ordering::AcqRel) {
            return;
        }

        // Locking needs no access to watermarks, so other errors are not reported.
        if compare_offset(&*client).await.is_err_and(|error| error.is_retryable()) {
            check.is_due.store(true, Ordering::Release);
        }
    }

    /// Runs a due check in the background. A part of another client leaves that to its parent.
    pub(super) fn spawn_offset_check(&self) {
        if self.backend().0.offset_check.is_due.load(Ordering::Acquire)
            && self.parent().is_none()
            && let Some(runtime) = background::running()
        {
            let core = self.clone();
            let pending = self.cleanups().begin();
            runtime.spawn(async move {
                core.check_fence_offset().await;
                drop(pending);
            });
        }
    }
}

async fn compare_offset(lock: &dyn DistributedLock) -> Result<()> {
    let offset = lock.core().settings().fence_offset;
    if offset != FenceOffset::ZERO {
        if lock.core().is_read_only() {
            return Ok(());
        }
        return record_fence_offset(lock, offset).await;
    }
    let recorded = Administrator::new(lock).watermark(NAME).await?;
    if recorded != 0 {
        let cause = format!(
            "the URL has no `fence_offset`, but locks in this store use `fence_offset={recorded}`, \
             so this client issues lower fencing tokens than earlier holders"
        );
        let remedy = "add that parameter, or `fence_offset=0` if the offset belongs to another application's keys";
        lock.core().warn_about(&Finding::warning(Check::TokenSequence, cause, remedy));
    }
    Ok(())
}
