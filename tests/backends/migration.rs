//! Migrating clients between pairs of the other configurations.
//!
//! A case's URL is that of the new store, so the suite's parameters and proxies apply to that store.
//! The old store's URL is its parameter `old`.

#![allow(clippy::expect_used)]

use std::sync::Arc;
use std::time::Duration;

use conformance_tests::histories::Fault;
use conformance_tests::servers::{self, Started};
use conformance_tests::{Subject, async_trait};
use lockkit::migration::Migration;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Key, LockExt, Result};

/// The record of a cut-over to the new store, with the offset 10^16.
const CUT_OVER: u64 = 20_000_000_000_000_001;

pub(crate) struct Migrating {
    name: &'static str,
    /// The names of the old and the new configuration.
    stores: [&'static str; 2],
    /// Further parameters of the new store's URL, each followed by `&`.
    parameters: &'static str,
    cut_over: bool,
    has_chaos_test: bool,
}

const fn pair(name: &'static str, old: &'static str, new: &'static str) -> Migrating {
    Migrating { name, stores: [old, new], parameters: "", cut_over: false, has_chaos_test: false }
}

static ALL: [Migrating; 8] = [
    Migrating { cut_over: true, ..pair("migration-memory", "memory-fair", "memory") },
    pair("migration-redis-etcd", "redis", "etcd"),
    // `docs/guide/migrating.md` says to double the pool.
    Migrating {
        cut_over: true,
        parameters: "pool=16&",
        ..pair("migration-etcd-postgres", "etcd", "postgres")
    },
    Migrating { cut_over: true, ..pair("migration-zookeeper-etcd", "zookeeper", "etcd") },
    Migrating { cut_over: true, ..pair("migration-redis-kubernetes", "redis", "kubernetes") },
    Migrating { cut_over: true, ..pair("migration-kubernetes-etcd", "kubernetes", "etcd") },
    pair("migration-redis-prefix", "redis", "redis-hash"),
    Migrating {
        has_chaos_test: true,
        ..pair("migration-redis-postgres-advisory", "redis", "postgres-advisory")
    },
];

/// The pairs whose backends are both compiled in.
pub(crate) fn available() -> Vec<&'static dyn Subject> {
    let pairs = ALL.iter().filter(|pair| pair.stores.iter().all(|name| find(name).is_some()));
    pairs.map(|pair| pair as &dyn Subject).collect()
}

fn find(name: &str) -> Option<&'static dyn Subject> {
    crate::single_stores().into_iter().find(|subject| subject.name() == name)
}

impl Migrating {
    fn subjects(&self) -> [&'static dyn Subject; 2] {
        self.stores.map(|name| find(name).expect("the backend is not compiled in"))
    }
}

/// Separates the old store's URL from the new store's.
fn urls(url: &ConnectUrl) -> [ConnectUrl; 2] {
    let mut new = url.clone();
    let old = new.params_mut().text("old").ok().flatten().expect("the URL has no `old` parameter");
    [ConnectUrl::parse(&old).expect("the old store's URL is invalid"), new]
}

#[async_trait]
impl Subject for Migrating {
    fn name(&self) -> &'static str {
        self.name
    }

    fn start(&self) -> servers::Result<Option<Started>> {
        let start = |subject: &dyn Subject| {
            Ok::<_, servers::ServerError>(
                subject.start()?.unwrap_or(Started::new(subject.url(), ())),
            )
        };
        let [old, new] = self.subjects();
        let started = [start(old)?, start(new)?];
        let escapes = [('%', "%25"), ('?', "%3F"), ('&', "%26"), ('@', "%40")];
        let old =
            escapes.iter().fold(started[0].url().to_owned(), |url, (c, to)| url.replace(*c, to));
        let new = started[1].url();
        let separator = if new.contains('?') { '&' } else { '?' };
        let url = format!("{new}{separator}{}old={old}", self.parameters);
        Ok(Some(Started::new(url, started)))
    }

    fn faults<'a>(&self, started: &'a Started, url: &ConnectUrl) -> Vec<Fault<'a>> {
        let started = started.servers::<[Started; 2]>().into_iter().flatten();
        let stores = self.subjects().into_iter().zip(started).zip(urls(url));
        stores.flat_map(|((subject, started), url)| subject.faults(started, &url)).collect()
    }

    fn has_chaos_test(&self) -> bool {
        self.has_chaos_test
    }

    fn has_connect_timeout(&self) -> bool {
        self.subjects()[1].has_connect_timeout()
    }

    fn has_watermarks(&self) -> bool {
        true
    }

    async fn connect(&self, url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
        let [old, new] = self.subjects();
        let [old_url, new_url] = urls(url);
        let old = old.connect(&old_url).await?;
        let new = new.connect(&new_url).await?;
        if self.cut_over {
            // The first acquire copies the record to the new store, which may be unreachable now.
            old.administer().raise_watermark(&Key::new("migration")?, CUT_OVER).await?;
        }
        Ok(Arc::new(Migration::new(old, new, None)?))
    }

    fn processes(&self) -> Result<(), &'static str> {
        self.subjects().into_iter().try_for_each(Subject::processes)
    }

    fn concurrency(&self) -> usize {
        6
    }

    fn short_ttl(&self) -> Duration {
        let [old, new] = self.subjects().map(Subject::short_ttl);
        old.max(new)
    }

    fn granularity(&self) -> Duration {
        let [old, new] = self.subjects().map(Subject::granularity);
        old.max(new)
    }

    async fn leftovers(&self, url: &ConnectUrl) -> Vec<String> {
        let [old, new] = self.subjects();
        let [old_url, new_url] = urls(url);
        [old.leftovers(&old_url).await, new.leftovers(&new_url).await].concat()
    }
}
