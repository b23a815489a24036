//! The two versions take turns in the steps of a migration.

use serde_json::Value;

use super::fixture::Feature::{self, Fencing, Tickets};
use super::fixture::Version::{self, Current};
use super::fixture::{Fixture, assert_ordered};
use super::{jobs, tickets};
use crate::sandbox::Sandbox;

/// Migrates from the store to an SQLite file, and from another file to the store.
pub(super) fn check(url: &str, features: &[Feature]) {
    let source = Sandbox::new();
    let target = Sandbox::new();
    // Records are never deleted, and the URLs of a server share them. In the old store only the ID
    // keeps them apart, and in the new one the hash of the old URL does.
    let named = format!("{}?migration_id={}", target.url(), fastrand::u64(..));
    let previous = Version::previous();
    let from_store = format!("migrate:{url}|{named}");
    Migration { url: &from_store, old: url, new: &target.url(), features }.check(previous, Current);
    let to_store = format!("migrate:{}|{url}", source.url());
    Migration { url: &to_store, old: &source.url(), new: url, features }.check(Current, previous);
}

struct Migration<'a> {
    url: &'a str,
    old: &'a str,
    new: &'a str,
    features: &'a [Feature],
}

impl Migration<'_> {
    /// `first` cuts over, and `second` rolls back.
    fn check(&self, first: Version, second: Version) {
        let [both, old, new] = [self.url, self.old, self.new].map(|url| Fixture::new(Some(url)));
        let has_tokens = self.features.contains(&Fencing);
        let token = |store: &Fixture, version| store.hold(version, "migrated").release();

        let mut tokens = vec![token(&old, second)];
        let holder = both.hold(first, "migrated");
        for store in [&old, &new, &both] {
            store.assert_busy(second, "migrated");
        }
        tokens.push(holder.release());

        for (flag, side, writer, reader, from, to) in [
            ("--cut-over", "new", first, second, &old, self.new),
            ("--roll-back", "old", second, first, &new, self.old),
        ] {
            let context = format!("{flag} by {writer:?} on {}", self.url);
            let job = format!("--once-per 1d {}", jobs::new_key());
            assert!(jobs::runs(from, reader, &job), "{context}");

            let (issuer, offset) = token_source(&both, writer, flag);
            assert_eq!(issuer, has_tokens.then(|| side.to_owned()), "{context}");
            // This fails unless the reader finds the record in both stores. It precedes the next
            // acquire, which would restore a missing copy.
            assert_eq!(token_source(&both, reader, ""), (issuer, offset), "{context}");

            let alone = Fixture::new(Some(&with_offset(to, offset)));
            assert!(!jobs::runs(&alone, reader, &job), "{context} did not copy a job record");
            tokens.extend([token(&both, reader), token(&alone, reader), token(&both, writer)]);
        }
        // The SQLite file alone issues tokens even if the migration does not.
        if has_tokens {
            assert_ordered(self.url, first, self.features, &tokens);
        }
        if self.features.contains(&Tickets) {
            tickets::check_exclusive(self.url, self.features);
        }
    }
}

/// Runs `lockkit migrate`, and returns the store that issues the fencing tokens and their offset.
#[track_caller]
pub(super) fn token_source(
    both: &Fixture,
    version: Version,
    flag: &str,
) -> (Option<String>, Option<u64>) {
    let report = both.expect(0, version, &format!("migrate --json {flag}"));
    let report: Value = serde_json::from_str(&report).unwrap();
    (report["tokens_from"].as_str().map(str::to_owned), report["fence_offset"].as_u64())
}

pub(super) fn with_offset(url: &str, offset: Option<u64>) -> String {
    let Some(offset) = offset else { return url.to_owned() };
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}fence_offset={offset}")
}
