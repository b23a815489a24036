//! After registration, the library treats this backend as built in.

#![cfg(test)] // Lets clippy treat helper functions as test code.

use std::sync::Once;

use lockkit::config::Config;
use lockkit::{Error, Require, blocking};
use tempfile::TempDir;

fn registered() -> (TempDir, String) {
    static REGISTER: Once = Once::new();
    REGISTER.call_once(|| lockkit::backend::register(lockfile::DESCRIPTOR).unwrap());
    let directory = tempfile::tempdir().unwrap();
    let url = format!("lockfile:{}/locks", directory.path().display());
    (directory, url)
}

#[test]
fn a_url_and_a_named_lock_select_the_backend() {
    let (_directory, url) = registered();
    let lock = blocking::connect_with(&url, Require::cp()).unwrap();
    let _guard = lock.acquire("key").unwrap();
    let config = Config::parse(&format!("[lock.jobs]\nurl = '{url}'"), []).unwrap();
    let named = blocking::Lock::new(config.lock("jobs").unwrap().open().unwrap());
    assert!(named.try_acquire("key").unwrap().is_none());
}

#[test]
fn requirements_are_enforced() {
    let (_directory, url) = registered();
    let error = blocking::connect_with(&url, Require::cp().fair()).unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error}");
}

#[test]
fn a_migrating_client_excludes_the_clients_of_both_stores() {
    let (directory, file) = registered();
    let sqlite = format!("sqlite:{}/locks.db", directory.path().display());
    for (old, new) in [(&file, &sqlite), (&sqlite, &file)] {
        let migration = blocking::connect(&format!("migrate:{old}|{new}")).unwrap();
        let guard = migration.acquire("key").unwrap();
        for url in [old, new] {
            assert!(blocking::connect(url).unwrap().try_acquire("key").unwrap().is_none(), "{url}");
        }
        guard.release().unwrap();
    }
}
