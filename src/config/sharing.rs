//! Lets the named locks of one configuration share their connections.
//!
//! Each client has a backend of its own, which connects on first use. It selects the backend to use at its
//! first request, because the application can give it a credentials provider until then.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use lockkit_core::support::Mutex;
use lockkit_core::{Admin, Claim, Contender, Core, DistributedLock};

type Backend = Arc<dyn DistributedLock>;

/// The backends that the clients of one configuration are using.
#[derive(Clone, Default)]
pub(super) struct Backends(Arc<Mutex<Vec<Entry>>>);

struct Entry {
    url: String,
    core: Core,
    usage: Weak<Usage>,
}

/// Each client that is not closed has a reference. The last one to close disconnects the backend.
struct Usage(Backend);

impl Backends {
    /// Returns a client that uses `backend`, which has been opened from `url`, or an equivalent one.
    pub(super) fn client(&self, url: &str, backend: Backend) -> Backend {
        let Some(core) = Core::guest_of(backend.core()) else { return backend };
        Arc::new(SharingClient {
            core,
            url: url.to_owned(),
            backends: self.clone(),
            own: backend,
            selected: OnceLock::new(),
            usage: Mutex::default(),
        })
    }

    fn join(&self, url: &str, own: &Backend) -> Arc<Usage> {
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.usage.strong_count() > 0);
        let is_equivalent =
            |entry: &&Entry| entry.url == url && entry.core.can_share_with(own.core());
        let shared = entries.iter().filter(is_equivalent).find_map(|entry| entry.usage.upgrade());
        shared.unwrap_or_else(|| {
            let usage = Arc::new(Usage(Arc::clone(own)));
            let core = own.core().clone();
            entries.push(Entry { url: url.to_owned(), core, usage: Arc::downgrade(&usage) });
            usage
        })
    }
}

struct SharingClient {
    core: Core,
    url: String,
    backends: Backends,
    own: Backend,
    /// A closed client keeps it, because its guards and its calls in progress continue.
    selected: OnceLock<Backend>,
    usage: Mutex<Option<Arc<Usage>>>,
}

impl SharingClient {
    fn backend(&self) -> &Backend {
        self.selected.get_or_init(|| {
            let usage = self.backends.join(&self.url, &self.own);
            let backend = Arc::clone(&usage.0);
            *self.usage.lock() = Some(usage);
            self.core.settle_on(backend.core());
            backend
        })
    }
}

#[async_trait::async_trait]
impl DistributedLock for SharingClient {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        self.backend().contend(claim)
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        self.backend().admin()
    }

    async fn disconnect(&self) {
        self.backend();
        let usage = self.usage.lock().take();
        if let Some(Usage(backend)) = usage.and_then(Arc::into_inner) {
            backend.disconnect().await;
        }
    }
}

impl fmt::Debug for SharingClient {
    /// Omits the URL, which may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamedClient")
            .field("name", &self.core.name())
            .field("backend", &self.own)
            .finish_non_exhaustive()
    }
}
