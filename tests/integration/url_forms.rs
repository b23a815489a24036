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
    for text in ["etcds://u:s3cret@h", "https://h:2379", "etcdctl --user u:s3cret"] {
        assert_refused(text, &["feature `etcd`"]);
    }
}

/// The suggested forms come from the backends.
#[cfg(all(
    feature = "cp",
    feature = "redis",
    feature = "postgres",
    feature = "mysql",
    feature = "sqlite"
))]
mod hints {
    use super::assert_refused;

    const POSTGRES: &str = "`postgres://USER:PASSWORD@HOST:PORT/DATABASE`";
    const MYSQL: &str = "`mysql://USER:PASSWORD@HOST:PORT/DATABASE`";
    const REDIS: &str = "`redis://:PASSWORD@HOST:PORT`";
    const SQLITE: &str = "`sqlite:/PATH/TO/FILE`";

    #[test]
    fn other_formats_get_the_equivalent_url() {
        let cases: &[(&str, &[&str])] = &[
            ("jdbc:postgresql://h/app?user=u&password=s3cret#", &["`jdbc:`", POSTGRES]),
            ("jdbc:mariadb://h/app?password=s3cret", &[MYSQL]),
            ("jdbc:sqlite:a.db", &[SQLITE]),
            ("postgresql+psycopg2://u:s3cret@h/app", &[POSTGRES]),
            ("mysql+pymysql://u:s3cret@h/app", &[MYSQL]),
            ("sqlite+aiosqlite:///a.db", &[SQLITE]),
            ("host=::1 port=5432 password='s3cret;a,b'", &["libpq", POSTGRES]),
            ("password = s3cret dbname = app", &["libpq"]),
            ("s3cret:s3cret@tcp(h:3306)/app?parseTime=true", &["Go", MYSQL]),
            ("mysql:s3cret@/app", &["Go", MYSQL]),
            ("mysql:host=h;dbname=app;password=s3cret", &["PDO", MYSQL]),
            ("h.example:6380,password=s3cret=,ssl=True", &["StackExchange", REDIS, "rediss://"]),
            ("redis:6379,password=s3cret", &["StackExchange"]),
            ("Host=h;Username=u;Password=s3cret", &["ADO.NET", POSTGRES]),
            ("Server=h;Database=app;Uid=u;Pwd=s3cret;", &["ADO.NET", MYSQL]),
            ("Data Source=a.db;Password=s3cret", &["ADO.NET", SQLITE]),
            ("http://a:2379,http://b:2379", &["`etcd://HOST"]),
            ("https://u:s3cret@a:2379", &["`etcds://HOST"]),
            ("tcp://h:6379", &[REDIS]),
            ("file:./a.db", &[SQLITE]),
        ];
        cases.iter().for_each(|(text, parts)| assert_refused(text, parts));
    }

    #[test]
    fn a_missing_scheme_is_guessed_from_the_port_or_path() {
        for (text, form) in [
            ("127.0.0.1:6379", REDIS),
            ("redis:6379", REDIS),
            ("a:26379,b:26379", "`redis+sentinel://"),
            ("a:2379, [::1]:2379", "`etcd://"),
            ("a:2181,b:2181/app", "`zk://"),
            ("s3cret:s3cret@h:5432/app", POSTGRES),
            ("h:3306", MYSQL),
            ("localhost:4711", "`redis://`, `etcd://`, `zk://`"),
            ("/var/lib/locks", SQLITE),
            ("locks.sqlite3", SQLITE),
            (":memory:", "`memory:`"),
            ("/run/redis.sock", "`redis+unix://"),
        ] {
            assert_refused(text, &["no scheme", form]);
        }
    }

    #[test]
    fn text_around_a_url_is_identified() {
        for (text, hint) in [
            ("\"postgres://u:s3cret@h/app\"", "quotes"),
            ("'redis://:s3cret@h'", "quotes"),
            ("REDIS_URL=redis://:s3cret@h", "`NAME=`"),
            ("export URL=\"sqlite:a.db\"", "`NAME=`"),
            ("redis-cli --tls -u redis://default:s3cret@h", REDIS),
            ("psql 'postgresql://u:s3cret@h/app'", POSTGRES),
            ("$s3cret", "unexpanded"),
            ("${DATABASE_URL}", "unexpanded"),
            ("%REDIS_URL%", "unexpanded"),
            ("memory:?ttl=${s3cret}", "does not expand variables"),
        ] {
            assert_refused(text, &[hint]);
        }
        let warnings = lockkit::open("memory:${NAME}").unwrap().core().warnings();
        assert!(warnings[0].contains("does not expand variables"), "{warnings:?}");
    }

    #[test]
    fn a_misspelled_scheme_gets_a_suggestion_that_keeps_tls() {
        for (text, hint) in [
            ("postgress://u:s3cret@h", "did you mean `postgres:`?"),
            ("redis-sentinel://:s3cret@h/main", "did you mean `redis+sentinel:`?"),
            ("redis+clustre://h", "did you mean `redis+cluster:`?"),
            ("sqlit:a.db", "did you mean `sqlite:`?"),
            ("rediss+cluster://:s3cret@h", "`?tls=true`"),
            ("redis+tls://:s3cret@h", "`rediss://"),
            ("s3cret:s3cret", "unknown scheme; supported schemes"),
        ] {
            assert_refused(text, &[hint]);
        }
    }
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
