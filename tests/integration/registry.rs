//! Backends that the application registers. `examples/lockfile` tests a complete one.

use std::sync::Arc;

use lockkit::backend::{Descriptor, register};
use lockkit::{Error, LockExt, Memory, Require};

fn descriptor(schemes: &'static [&'static str]) -> Descriptor {
    Descriptor::new(schemes, |url| Ok(Arc::new(Memory::from_url(url)?)))
}

#[tokio::test]
async fn a_registered_backend_works_like_a_built_in_one() {
    assert!(lockkit::open("outside:a").is_err());
    register(descriptor(&["outside", "outside+alias"])).unwrap();

    let lock = lockkit::connect("OUTSIDE+alias:registry-old").await.unwrap();
    let migration = "migrate:outside:registry-old|memory:registry-new";
    let migration = lockkit::connect(migration).await.unwrap();
    let _guard = migration.acquire("key").await.unwrap();
    assert!(lock.try_acquire("key").await.unwrap().is_none());

    let error = lockkit::connect_with("outside:", Require::cp().fair()).await.unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error}");
    for (url, expected) in [
        ("outsid:a", "did you mean `outside:`?"),
        ("s3cret:s3cret", "`outside+alias:`"),
        // The backend's own error, although the URL resembles `host:port`.
        ("outside:6379?tll=5s", "tll"),
    ] {
        let error = lockkit::open(url).unwrap_err().to_string();
        assert!(error.contains(expected), "{url}: {error}");
    }
}

#[test]
fn a_scheme_that_is_invalid_or_in_use_registers_nothing() {
    register(descriptor(&["taken"])).unwrap();
    let cases: [(&[&str], &str); 7] = [
        (&["partial", "taken"], "`taken`: it is already in use"),
        (&["memory"], "already in use"),
        (&["migrate"], "already in use"),
        (&["Upper"], "lower-case"),
        (&["with:colon"], "lower-case"),
        (&[""], "lower-case"),
        (&[], "without a URL scheme"),
    ];
    for (schemes, expected) in cases {
        let error = register(descriptor(schemes)).unwrap_err();
        assert!(matches!(error, Error::Configuration(_)), "{schemes:?}: {error}");
        assert!(error.to_string().contains(expected), "{schemes:?}: {error}");
    }
    assert!(lockkit::open("partial:").is_err());
}

#[cfg(feature = "config")]
#[test]
fn a_relative_path_in_a_registered_backend_is_detected() {
    use lockkit::config::depends_on_working_directory;

    let mut files = descriptor(&["files"]);
    files.has_path = true;
    register(files).unwrap();
    assert!(depends_on_working_directory("files:locks"));
    assert!(!depends_on_working_directory("files:/locks"));
    assert!(!depends_on_working_directory("memory:locks"));
}

#[test]
fn a_migration_from_a_store_that_the_environment_selects_warns() {
    let mut ambient = Descriptor::new(&["ambient"], |_| Ok(Arc::new(Memory::new())));
    ambient.location_parameters = &["cluster"];
    register(ambient).unwrap();
    for (url, warns) in [
        ("migrate:ambient:|memory:", true),
        ("migrate:ambient://?ttl=5s|memory:", true),
        ("migrate:ambient://a|memory:", false),
        ("migrate:ambient:?cluster=a|memory:", false),
        ("migrate:ambient:|memory:?migration_id=a", false),
    ] {
        let warnings = lockkit::open(url).unwrap().core().warnings();
        assert_eq!(warnings.iter().any(|w| w.contains("migration_id")), warns, "{url}");
    }
}
