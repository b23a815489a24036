//! The URLs and connection strings that users copy from other tools.

use lockkit::{Credentials, Error};

#[track_caller]
fn assert_refused(text: &str, parts: &[&str]) {
    let error = lockkit::open(text).unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{text}: {error}");
    assert!(parts.iter().all(|part| error.to_string().contains(part)), "{text}: {error}");
    assert!(!format!("{error} {error:#?}").contains("s3cret"), "{text}: {error}");
}

#[cfg(all(feature = "redis", feature = "zk"))]
#[test]
fn alternative_schemes_select_their_backend() {
    for (url, same_as) in [
        ("valkey://a.invalid", "redis://a.invalid"),
        ("valkeys://a.invalid", "rediss://a.invalid"),
        ("valkey+sentinel://a.invalid/main", "redis+sentinel://a.invalid/main"),
        ("valkey+cluster://a.invalid", "redis+cluster://a.invalid"),
        ("redis+unix:///nonexistent/redis.sock", "redis://a.invalid"),
        ("valkey+unix:///nonexistent/redis.sock", "redis://a.invalid"),
        ("unix:///nonexistent/redis.sock", "redis://a.invalid"),
        ("zookeeper://a.invalid/app", "zk://a.invalid/app"),
    ] {
        let backend = |url| lockkit::open(url).unwrap().core().capabilities().name;
        assert_eq!(backend(url), backend(same_as), "{url}");
    }
}

#[cfg(not(feature = "etcd-no-provider"))]
#[test]
fn a_disabled_backend_names_its_feature() {
    assert_refused("etcds://u:s3cret@h", &["feature `etcd`"]);
}

#[cfg(all(feature = "redis", feature = "postgres", feature = "mysql", feature = "sqlite"))]
mod other_formats {
    use super::assert_refused;

    const FORMS: [&str; 3] = ["`SCHEME://USER:PASSWORD@HOST:PORT", "`sqlite:PATH`", "`postgres:`"];

    #[test]
    fn one_error_lists_the_forms_and_quotes_no_password() {
        for text in [
            "jdbc:postgresql://h/app?user=u&password=s3cret#",
            "jdbc:mariadb://h/app?password=a&s3cret=1&s3cret=2",
            "postgresql+psycopg2://u:s3cret@h/app",
            "sqlite+aiosqlite:///a.db",
            "host=::1 port=5432 password='s3cret;a,b'",
            "password = s3cret dbname = app",
            "password=s3cret://a",
            "s3cret:s3cret@tcp(h:3306)/app?parseTime=true",
            "u:a?s3cret_timeout=5M&b=@tcp(h)/app",
            "mysql:s3cret@/app",
            "mysql:host=h;dbname=app;password=s3cret",
            "h.example:6380,password=s3cret=,ssl=True",
            "redis:6379,password=a?s3cret=1&s3cret=2",
            "Server=h;Database=app;Uid=u;Pwd=s3cret;",
            "https://u:s3cret@a:2379",
            "file:./a.db",
            "127.0.0.1:6379",
            "redis:6379",
            "s3cret:s3cret@h:5432/app",
            "/var/lib/locks",
            ":memory:",
            "\"postgres://u:s3cret@h/app\"",
            "REDIS_URL=redis://:s3cret@h",
            "redis-cli --tls -u redis://default:s3cret@h",
            "psql 'postgresql://u:s3cret@h/app'",
            "$s3cret",
        ] {
            assert_refused(text, &FORMS);
        }
    }

    #[test]
    fn the_url_of_a_backend_keeps_that_backends_error() {
        for text in ["REDIS://h?tll=5s", "redis+unix:/a?tll=5s", "sqlite:a.db?tll=5s"] {
            assert_refused(text, &["has no parameter `tll`"]);
        }
    }

    #[test]
    fn a_misspelled_scheme_gets_a_suggestion_that_keeps_tls() {
        for (text, expected) in [
            ("postgress://u:s3cret@h", "did you mean `postgres:`?"),
            ("redis-sentinel://:s3cret@h/main", "did you mean `redis+sentinel:`?"),
            ("redis+clustre://h", "did you mean `redis+cluster:`?"),
            ("sqlit:a.db", "did you mean `sqlite:`?"),
            ("rediss+cluster://:s3cret@h", "unknown scheme `rediss+cluster:`; write"),
            ("valkeys+sentinel://:s3cret@h", "unknown scheme `valkeys+sentinel:`; write"),
            ("redis+tls://:s3cret@h", "unknown scheme `redis+tls:`; write"),
            ("s3cret:s3cret", "unknown scheme; write"),
        ] {
            assert_refused(text, &[expected]);
        }
    }
}

#[test]
fn an_unexpanded_variable_warns() {
    assert_refused("memory:?ttl=${s3cret}", &["does not expand variables"]);
    let warnings = lockkit::open("memory:${NAME}").unwrap().core().warnings();
    assert!(warnings[0].contains("does not expand variables"), "{warnings:?}");
}

#[test]
fn a_duration_in_months_warns() {
    let warnings = |url| lockkit::open(url).unwrap().core().warnings().join("\n");
    assert!(warnings("memory:?timeout=5M").contains("in `timeout`, the unit `M` means months"));
    assert_eq!(warnings("memory:5M?timeout=5months&ttl=5m"), "");
    assert_refused("memory:?ttl=50M", &["in `ttl`, the unit `M` means months"]);
}

#[tokio::test]
async fn connect_with_credentials_installs_the_provider() {
    let provider = || async { Ok(Credentials::from_password("s3cret")) };
    let lock = lockkit::connect_with_credentials("memory:", provider).await.unwrap();
    assert!(lock.core().has_credentials_provider());
}

#[cfg(feature = "sqlite")]
mod sqlite {
    use lockkit::LockExt;

    use super::assert_refused;

    #[tokio::test]
    async fn the_parameters_of_sqlx_select_the_same_locks() {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("sqlite://{}/a.db", directory.path().display());
        assert_refused(&format!("{url}?mode=rw"), &["does not exist", "`mode=rwc`"]);
        assert!(!directory.path().join("a.db").exists(), "`mode=rw` created the file");
        let holder = lockkit::connect(&format!("{url}?mode=rwc")).await.unwrap();
        let _guard = holder.acquire("key").await.unwrap();
        for query in ["mode=rw", "cache=shared", "immutable=0&vfs=unix", "connection_limit=1"] {
            let other = lockkit::connect(&format!("{url}?{query}")).await.unwrap();
            assert!(other.try_acquire("key").await.unwrap().is_none(), "{query}");
        }
    }

    #[test]
    fn what_breaks_locking_is_refused_with_the_reason() {
        for (url, reason) in [
            ("sqlite:a.db?mode=ro", "write access"),
            ("sqlite:a.db?immutable=1", "write access"),
            ("sqlite://?mode=memory", "`memory:`"),
            ("sqlite:a.db?vfs=unix-none", "file locks"),
            ("sqlite:a.db?nolock=1", "file locks"),
            ("sqlite:a.db?mode=s3cret", "`rwc` or `rw`"),
            ("sqlite:~/a.db", "not expanded"),
            ("sqlite://$HOME/a.db", "not expanded"),
        ] {
            assert_refused(url, &[reason]);
        }
    }
}
