//! What the engine adds around a backend's `AdminOps`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lockkit_core::support::rejected;
use lockkit_core::{
    Admin, AdminOps, Capabilities, Claim, Contender, Core, Cursor, Deadline, DistributedLock,
    Error, FenceOffset, Fencing, Holder, Key, LockExt, Memory, Mode, Page, Result, Settings, Which,
    on_background_runtime,
};

const TIMEOUT: Duration = Duration::from_millis(20);

/// The store's fencing token of every key.
const FENCE: u64 = 7;

/// A store whose first `failures` requests fail, and whose slow requests outlast the timeout.
#[derive(Debug, Default)]
struct Store {
    failures: u32,
    requests: AtomicU32,
}

impl Store {
    fn request(&self) -> Result<()> {
        assert!(on_background_runtime());
        match self.requests.fetch_add(1, Ordering::Relaxed) < self.failures {
            true => Err(Error::unavailable("a stale connection")),
            false => Ok(()),
        }
    }
}

impl AdminOps for Store {
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        tokio::time::sleep(deadline.timeout() * 3).await;
        Ok(())
    }

    async fn inspect(&self, _: &Key, _: Deadline) -> Result<Option<Holder>> {
        let mut holder = Holder::new(Mode::Exclusive);
        holder.fence = Some(FENCE);
        self.request().map(|()| Some(holder))
    }

    async fn force_release(&self, _: &Key, which: Which, _: Deadline) -> Result<bool> {
        self.request().map(|()| which == Which::Fence(FENCE))
    }

    /// Gives up just before the timeout, as SQLite does on a locked file.
    async fn watermark(&self, _: &Key, deadline: Deadline) -> Result<u64> {
        self.request()?;
        tokio::time::sleep(deadline.timeout() * 9 / 10).await;
        Err(Error::unavailable("the file is locked"))
    }

    /// Omits the first value.
    async fn watermarks(&self, names: &[Key], _: Deadline) -> Result<Vec<u64>> {
        Ok(vec![1; names.len() - 1])
    }

    async fn raise_watermark(&self, _: &Key, _: u64, _: Deadline) -> Result<()> {
        self.request()
    }

    async fn list_watermarks(&self, _: &str, from: Option<&Cursor>, _: Deadline) -> Result<Page> {
        Ok(match from.map(Cursor::as_bytes) {
            None => Page::new(vec![key("a")], Some(Cursor::new("empty"))),
            Some(b"empty") => Page::new(Vec::new(), Some(Cursor::new("last"))),
            Some(_) => Page::new(vec![key("b")], None),
        })
    }
}

#[derive(Debug)]
struct Client(Core, Arc<Store>);

impl Client {
    fn new(store: Store, configure: impl FnOnce(&mut Capabilities, &mut Settings)) -> Self {
        let mut capabilities = Memory::new().core().capabilities().clone();
        let mut settings = Settings::default();
        settings.ttl = Duration::from_secs(600);
        settings.op_timeout = Some(Duration::from_secs(60));
        configure(&mut capabilities, &mut settings);
        Self(Core::new(capabilities, settings), Arc::new(store))
    }

    fn requests(&self) -> u32 {
        self.1.requests.load(Ordering::Relaxed)
    }
}

impl DistributedLock for Client {
    fn core(&self) -> &Core {
        &self.0
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        rejected(claim, &Error::unavailable("no claims"))
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::clone(&self.1).into_admin(&self.0))
    }
}

fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

#[tokio::test]
async fn the_offset_is_applied_once() {
    let offset = FenceOffset::new(100).unwrap();
    let client = Client::new(Store::default(), |_, settings| settings.fence_offset = offset);
    let client: Arc<dyn DistributedLock> = Arc::new(client);
    assert_eq!(client.inspect(&key("k")).await.unwrap().unwrap().fence, Some(100 + FENCE));
    assert!(!client.force_release(&key("k"), Which::Fence(FENCE)).await.unwrap());
    assert!(client.force_release(&key("k"), Which::Fence(100 + FENCE)).await.unwrap());
}

#[tokio::test]
async fn a_forced_release_is_not_repeated_but_a_read_is() {
    let client = || Client::new(Store { failures: 1, ..Store::default() }, |_, _| {});
    assert!(client().inspect(&key("k")).await.is_ok());
    assert!(client().force_release(&key("k"), Which::Whoever).await.is_err());
}

#[tokio::test]
async fn a_method_that_overruns_its_deadline_is_not_cancelled() {
    let client = Client::new(Store::default(), |_, settings| settings.op_timeout = Some(TIMEOUT));
    client.ping().await.unwrap();
}

#[tokio::test]
async fn a_key_may_be_text_but_must_be_valid() {
    let client = Client::new(Store::default(), |_, _| {});
    assert!(client.inspect("k").await.unwrap().is_some());
    assert!(matches!(client.inspect("").await, Err(Error::Configuration(_))));
    assert!(matches!(client.force_release("", Which::Whoever).await, Err(Error::Configuration(_))));
    assert_eq!(client.requests(), 1);
}

#[tokio::test]
async fn a_failure_just_before_the_timeout_is_not_repeated() {
    let client = Client::new(Store::default(), |_, settings| {
        settings.op_timeout = Some(TIMEOUT * 20);
    });
    client.administer().watermark(&key("k")).await.unwrap_err();
    assert_eq!(client.requests(), 1);
}

#[tokio::test]
async fn a_slow_store_gets_more_time_unless_the_caller_has_a_deadline() {
    for (deadline, expected_requests) in [(None, 2), (Some(Deadline::after(TIMEOUT)), 1)] {
        let client = Client::new(Store::default(), |_, settings| {
            settings.op_timeout = Some(TIMEOUT * 20);
        });
        let mut admin = client.administer();
        if let Some(deadline) = deadline {
            admin = admin.until(deadline);
        }

        let read = admin.watermark("k");
        let observe = async {
            client.core().record_step();
            while client.requests() < 2 {
                tokio::time::sleep(TIMEOUT).await;
            }
        };
        tokio::select! {
            biased;
            result = read => drop(result.unwrap_err()),
            () = observe => {}
        }
        assert_eq!(client.requests(), expected_requests);
    }
}

#[tokio::test]
async fn invalid_calls_do_not_reach_the_backend() {
    let client = Client::new(Store::default(), |capabilities, _| {
        capabilities.inspection = false;
        capabilities.fencing = Fencing::None;
    });
    let key = key("k");
    assert!(matches!(client.inspect(&key).await, Err(Error::Unsupported(_))));
    let by_fence = client.force_release(&key, Which::Fence(FENCE)).await;
    assert!(matches!(by_fence, Err(Error::Unsupported(_))));
    assert!(matches!(
        client.administer().raise_watermark(&key, u64::MAX).await,
        Err(Error::Configuration(_))
    ));
    assert!(matches!(client.administer().remove_watermark(&key).await, Err(Error::Unsupported(_))));
    assert_eq!(client.requests(), 0);
}

#[tokio::test]
async fn a_listing_of_watermarks_follows_every_cursor() {
    let client = Client::new(Store::default(), |_, _| {});
    assert_eq!(client.administer().list_watermarks("").await.unwrap(), [key("a"), key("b")]);
}

#[tokio::test]
async fn an_invalid_key_is_a_configuration_error() {
    let lock = lockkit_core::Memory::new();
    let errors = [
        lock.administer().watermarks(&["a", ""]).await.unwrap_err(),
        lockkit_core::Baseline::of(&lock, "").await.unwrap_err(),
    ];
    for error in errors {
        assert!(matches!(error, Error::Configuration(_)), "{error:?}");
    }
}

/// A missing value would be read as zero, and a job would run again.
#[tokio::test]
async fn an_incomplete_read_of_watermarks_is_an_error() {
    let client = Client::new(Store::default(), |_, _| {});
    assert!(client.administer().watermarks(&[""; 0]).await.unwrap().is_empty());
    let error = client.administer().watermarks(&["a", "b"]).await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
}
