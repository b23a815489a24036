//! Keeps the application's `tracing` subscriber off the threads that locks depend on. Any call into
//! it can block, for example on a full log pipe.

use std::sync::LazyLock;

use tracing::dispatcher::{self, DefaultGuard, Dispatch};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::NoSubscriber;
use tracing::{Event, Metadata, Span, span};

tokio::task_local! {
    /// The caller on whose behalf the current code runs.
    static CALLER: Option<CallerSpan>;
}

/// A caller's current span and subscriber, for use on another thread.
///
/// Dropping the last handle of a span closes it, which may log. Only the caller's own thread and
/// the threads that deliver events may do that.
#[derive(Debug, Clone)]
pub(crate) struct CallerSpan {
    span: Span,
    dispatch: Dispatch,
}

impl CallerSpan {
    /// Returns `None` if the thread has no subscriber or is muted.
    pub(crate) fn current() -> Option<Self> {
        CALLER.try_with(Clone::clone).unwrap_or_else(|_| {
            let dispatch = dispatcher::get_default(|d| is_active(d).then(|| d.clone()))?;
            Some(Self { span: Span::current(), dispatch })
        })
    }

    /// Runs `f` inside the span. May block.
    pub(crate) fn enter(self, f: impl FnOnce()) {
        let Self { span, dispatch } = self;
        dispatcher::with_default(&dispatch, move || span.in_scope(f));
    }

    /// Attributes the events that `f` emits to `caller`, without entering its span.
    pub(crate) fn attribute(caller: Option<Self>, f: impl FnOnce()) {
        CALLER.sync_scope(caller, f);
    }

    /// Attributes the events that `future` emits to the current caller, without entering its span.
    #[cfg(feature = "blocking")]
    pub(crate) fn attach<F: Future>(future: F) -> impl Future<Output = F::Output> + use<F> {
        CALLER.scope(Self::current(), future)
    }
}

/// Discards this thread's `tracing` output until the guard is dropped. Database drivers log from
/// inside their requests and connection tasks.
///
/// Does nothing without a subscriber: setting one, even for one thread, would stop `tracing` from
/// forwarding to the `log` crate in the whole process.
pub(crate) fn mute() -> Option<DefaultGuard> {
    static MUTED: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Muted));
    dispatcher::get_default(is_active).then(|| dispatcher::set_default(&MUTED))
}

/// Like [`mute`], for the rest of the thread's life.
pub(crate) fn mute_thread() {
    std::mem::forget(mute());
}

fn is_active(dispatch: &Dispatch) -> bool {
    !dispatch.is::<NoSubscriber>() && !dispatch.is::<Muted>()
}

/// Discards everything. `Dispatch::none()` would permanently disable the call sites that a muted
/// thread reaches first, and a registered `NoSubscriber` would raise the global level to `TRACE`.
struct Muted;

impl tracing::Subscriber for Muted {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        false
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn event(&self, _: &Event<'_>) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}
