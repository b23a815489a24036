//! Named locks: file parsing, environment overrides and error messages.

use std::process::Command;

use lockkit::config::{Config, NamedLock};
use lockkit::{Error, LockExt, Require};
use proptest::prelude::*;

const TWO_LOCKS: &str = r#"
[lock.payments]
url = "memory:payments"
require = ["cp", "fenced"]

[lock.flash-sale]
url = "memory:sale?fair=true"
"#;

type Variables<'a> = &'a [(&'a str, &'a str)];

fn variables(pairs: Variables) -> Vec<(String, String)> {
    pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

fn config_error(text: &str, pairs: Variables) -> String {
    match Config::parse(text, variables(pairs)) {
        Err(error @ Error::Configuration(_)) => error.to_string(),
        other => panic!("{text}: {other:?}"),
    }
}

#[tokio::test]
async fn each_use_case_has_its_own_lock_service() {
    let config = Config::parse(TWO_LOCKS, []).unwrap();
    config.check().unwrap();
    assert_eq!(config.locks().map(NamedLock::name).collect::<Vec<_>>(), ["flash-sale", "payments"]);
    assert_eq!(config.lock("payments").unwrap().require(), &Require::cp().fenced());
    let payments = config.connect("payments").await.unwrap();
    let sale = config.connect("flash-sale").await.unwrap();
    assert_eq!((payments.core().name(), sale.core().name()), ("payments", "flash-sale"));
    assert!(sale.core().capabilities().fair);
    let held = payments.acquire("k").await.unwrap();
    assert!(sale.try_acquire("k").await.unwrap().is_some(), "the stores should be separate");
    held.release().await.unwrap();
    let unknown = config.connect("payment").await.unwrap_err().to_string();
    assert!(
        unknown.contains("`payment`") && unknown.contains("`flash-sale`, `payments`"),
        "{unknown}"
    );
}

#[test]
fn check_reports_unmet_requirements() {
    let text = TWO_LOCKS.replace("\"fenced\"", "\"fair\"");
    let error = Config::parse(&text, []).unwrap().check().unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error:?}");
    assert!(
        error.to_string().contains("the lock `payments`: the backend `memory` has no fair"),
        "{error}"
    );
}

#[test]
fn environment_overrides_the_file() {
    let pairs = [
        ("LOCKKIT_LOCK_FLASH_SALE_URL", "memory:other"),
        ("LOCKKIT_LOCK_FLASH_SALE_REQUIRE", "cp, fenced"),
        ("LOCKKIT_LOCK_PAYMENTS_REQUIRE", "none"),
        ("LOCKKIT_LOCK_UNUSED_URL", ""),
        ("LOCKKIT_LOCK_PORT", "tcp://10.0.0.1:80"),
        ("PATH", "/bin"),
    ];
    let config = Config::parse(TWO_LOCKS, variables(&pairs)).unwrap();
    let [sale, payments] = ["flash-sale", "payments"].map(|name| config.lock(name).unwrap());
    assert_eq!((sale.url(), sale.require()), ("memory:other", &Require::cp().fenced()));
    assert_eq!((payments.url(), payments.require()), ("memory:payments", &Require::nothing()));
    let pairs = [("LOCKKIT_LOCK_A_URL", "memory:a")];
    let by_environment = Config::parse("[lock.a]", variables(&pairs)).unwrap();
    assert_eq!(by_environment.lock("a").unwrap().url(), "memory:a");
}

#[test]
fn errors_name_the_location_and_the_expected_form() {
    let one = "[lock.a]\nurl = \"memory:\"\n";
    let cases: [(&str, Variables, &[&str]); 18] = [
        ("[lock.a\n", &[], &["line 1", "invalid TOML"]),
        ("[lock.a]\nurl = memory:", &[], &["line 2", "invalid TOML"]),
        ("[lock.a]\nurl = 5", &[], &["line 2", "`url`", "string"]),
        ("[lock.a]\nurl = \"\"", &[], &["line 2", "`url`", "non-empty"]),
        ("[lock.a]\nurl = \"memory:\"\nurl = \"memory:\"", &[], &["line 3", "duplicate"]),
        ("[lock.a]\nrequires = []", &[], &["line 2", "`require`"]),
        ("[lock.a]\nrequire = \"cp\"", &[], &["line 2", "`require`", "list"]),
        ("[lock.a]\nrequire = [\n1]", &[], &["line 3", "`require`", "list"]),
        ("[lock.a]\nrequire = [\"cap\"]", &[], &["line 2", "`cap`", "`cp`", "`fenced`"]),
        ("[lock.a]\nrequire = [\"ap\"]", &[], &["line 2", "`ap`", "cannot be required"]),
        ("[lock]\na = \"memory:\"", &[], &["line 2", "[lock.NAME]"]),
        ("[lock]\na = [\"memory:a\", \"memory:b\"]", &[], &["line 2", "[lock.NAME]"]),
        ("\u{feff}[lock.a]\nmigrate_from = ' '", &[], &["line 2", "`migrate_from`", "non-empty"]),
        ("[locks.a]\nurl = \"memory:\"", &[], &["line 1", "[lock.NAME]"]),
        ("[lock.\"a b\"]", &[], &["line 1", "`a b`", "letters"]),
        ("[lock.a]", &[], &["`a` has no `url`", "`LOCKKIT_LOCK_A_URL`"]),
        (
            one,
            &[("LOCKKIT_LOCK_B_URL", "memory:")],
            &["`LOCKKIT_LOCK_B_URL`", "`LOCKKIT_LOCK_A_URL`"],
        ),
        (one, &[("LOCKKIT_LOCK_A_REQUIRE", "cp,fast")], &["`LOCKKIT_LOCK_A_REQUIRE`", "`fast`"]),
    ];
    for (text, pairs, expected) in cases {
        let error = config_error(text, pairs);
        assert!(expected.iter().all(|part| error.contains(part)), "{text}: {error}");
        assert!(error.matches("configuration:").count() <= 1, "{text}: {error}");
    }
    let colliding_names = "[lock.a-b]\nurl = \"memory:\"\n[lock.a_b]\nurl = \"memory:\"";
    assert!(config_error(colliding_names, &[]).contains("LOCKKIT_LOCK_A_B_URL"));
    let error = Config::parse("[lock.a]\nurl = \"nosuch:\"", []).unwrap().check().unwrap_err();
    assert!(error.to_string().contains("the lock `a`: unknown scheme"), "{error}");
}

#[test]
fn a_misplaced_url_is_not_quoted() {
    for text in ["lock = URL", "URL = 1", "lock.a = URL", "lock.a.URL = 1", "lock.a.require = URL"]
    {
        let error = config_error(&text.replace("URL", "'redis://:s3cret@h'"), &[]);
        assert!(error.contains("line 1") && !error.contains("s3cret"), "{text}: {error}");
    }
}

#[test]
fn urls_are_trimmed_and_must_not_be_blank() {
    for blank in ["", " \r\n"] {
        let error = config_error(TWO_LOCKS, &[("LOCKKIT_LOCK_PAYMENTS_URL", blank)]);
        assert!(error.contains("`LOCKKIT_LOCK_PAYMENTS_URL` is empty"), "{error}");
        assert!(config_error(&format!("[lock.a]\nurl = {blank:?}"), &[]).contains("line 2"));
    }
    let config = Config::parse("[lock.a]\nurl = ' memory:a '", []).unwrap();
    assert_eq!(config.lock("a").unwrap().url(), "memory:a");
}

#[cfg(feature = "sqlite")]
#[test]
fn a_relative_sqlite_path_warns() {
    for (url, expected) in [
        ("sqlite:locks.db", 1),
        ("SQLite://data/locks.db?ttl=5s", 1),
        ("sqlite:./~/locks.db", 1),
        ("sqlite:/data/locks.db", 0),
        ("sqlite:///data/locks.db", 0),
        ("sqlite:%2Fdata/locks.db", 0),
        ("memory:locks.db", 0),
    ] {
        let config = Config::parse(&format!("[lock.a]\nurl = '{url}'"), []).unwrap();
        let warnings = config.lock("a").unwrap().open().unwrap().core().warnings();
        assert_eq!(warnings.len(), expected, "{url}: {warnings:?}");
        assert!(warnings.iter().all(|text| text.contains("`a`") && text.contains("relative")));
    }
}

/// Reruns itself in a child process to control the working directory and environment.
#[test]
fn load_finds_the_file_and_names_it_in_errors() {
    if std::env::var_os("CONFIG_TEST_CHILD").is_some() {
        let output = match Config::load() {
            Ok(config) => {
                let lock = config.lock("payments").unwrap();
                format!("{}{}", lock.url(), lock.open().unwrap().core().warnings().concat())
            }
            Err(error) => error.to_string(),
        };
        std::fs::write("result", output).unwrap();
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let load = |pairs: Variables| {
        let status = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "config::load_finds_the_file_and_names_it_in_errors", "--quiet"])
            .env("CONFIG_TEST_CHILD", "1")
            .envs(pairs.iter().copied())
            .current_dir(folder.path())
            .output();
        assert!(status.unwrap().status.success());
        std::fs::read_to_string(folder.path().join("result")).unwrap()
    };
    let missing = load(&[]);
    assert!(missing.contains("lockkit.toml: cannot be read"), "{missing}");
    std::fs::write(folder.path().join("lockkit.toml"), TWO_LOCKS).unwrap();
    assert_eq!(load(&[]), "memory:payments");
    assert_eq!(load(&[("LOCKKIT_LOCK_PAYMENTS_URL", "memory:env")]), "memory:env");
    assert!(load(&[("LOCKKIT_CONFIG", "")]).contains("`LOCKKIT_CONFIG` is empty"));
    std::fs::write(folder.path().join("other.toml"), "[lock.payments]\nurl = 1").unwrap();
    let invalid = load(&[("LOCKKIT_CONFIG", "other.toml")]);
    assert!(invalid.contains("other.toml: line 2"), "{invalid}");
}

proptest! {
    /// Includes syntax errors on the line that contains the password.
    #[test]
    fn passwords_never_appear_in_output(
        before in "[a-z\"'=\\[\\]{},.#\n ]{0,12}",
        after in "[a-z\"'=\\[\\]{},.#\n ]{0,12}",
    ) {
        let text = format!("[lock.a]\nurl = {before}\"redis://u:S3cret@h/S3cret\"{after}");
        let output = match Config::parse(&text, []) {
            Ok(config) => format!("{config:?} {:?}", config.check().map_err(|e| e.to_string())),
            Err(error) => format!("{error} {error:#?}"),
        };
        prop_assert!(!output.contains("S3cret"), "{}: {}", text, output);
    }

    #[test]
    fn arbitrary_input_does_not_panic(text in any::<String>()) {
        let _ = Config::parse(&text, []);
    }
}
