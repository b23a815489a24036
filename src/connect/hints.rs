//! Recognizes the connection strings of other tools, and shows the equivalent URL.
//!
//! Any part of such a string may be a secret, so hints consist of fixed text and placeholders. The
//! strings are not converted: a wrong guess could drop a TLS option or select another store.

use lockkit_core::url::{Address, closest};

use super::schemes;

const POSTGRES: &str = "`postgres://USER:PASSWORD@HOST:PORT/DATABASE`";
const MYSQL: &str = "`mysql://USER:PASSWORD@HOST:PORT/DATABASE`";
const SQLITE: &str = "`sqlite:/PATH/TO/FILE`";
const REDIS: &str = "`redis://:PASSWORD@HOST:PORT`, or `rediss://…` for TLS";
const REDIS_TLS: &str = "`rediss://:PASSWORD@HOST:PORT`";
const REDIS_SOCKET: &str = "`redis+unix:///PATH/TO/SOCKET`";
const SENTINEL: &str = "`redis+sentinel://HOST:PORT,HOST:PORT/NAME`, with `?tls=true` for TLS";
const CLUSTER: &str = "`redis+cluster://HOST:PORT,HOST:PORT`, with `?tls=true` for TLS";
const ETCD: &str = "`etcd://HOST:PORT,HOST:PORT`, or `etcds://…` for TLS";
const ETCD_TLS: &str = "`etcds://HOST:PORT,HOST:PORT`";
const ZOOKEEPER: &str = "`zk://HOST:PORT,HOST:PORT/CHROOT`, or `zks://…` for TLS";
const ANY_SERVER: &str = "`SCHEME://HOST:PORT`, where the scheme is `redis://`, `etcd://`, \
                          `zk://`, `postgres://` or `mysql://`";

/// Explains how to write the trimmed `text`, which could not be opened. Returns `None` if its form
/// is unknown, or if it is a lockkit URL, for which the backend's error is more precise.
pub(super) fn right_spelling(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    if is_lockkit_url(&text) {
        return None;
    }
    let recognizers = [pasted_text, other_scheme, key_value_pairs, go_dsn, path, hosts];
    recognizers.iter().find_map(|recognize| recognize(&text))
}

/// A known scheme is not enough: in `redis:6379` it is a host, and in `mysql:pw@host` a user.
fn is_lockkit_url(text: &str) -> bool {
    text.split_once(':').is_some_and(|(scheme, rest)| {
        is_known(scheme) && (rest.starts_with(['/', '?']) || matches!(scheme, "sqlite" | "memory"))
    })
}

fn is_known(scheme: &str) -> bool {
    schemes::names().any(|name| name == scheme)
}

/// A URL that was copied together with its surroundings, or a reference to one.
fn pasted_text(text: &str) -> Option<String> {
    const QUOTES: [char; 8] = ['"', '\'', '`', '“', '”', '‘', '„', '<'];
    let first_word = text.split_whitespace().next()?;
    let assigns_url = text.split_once('=').is_some_and(|(name, value)| {
        let value = value.trim_start().trim_start_matches(QUOTES);
        let has_scheme = value.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme));
        !name.contains([':', '/', ',']) && (has_scheme || is_lockkit_url(value))
    });
    let hint = match first_word {
        _ if text.starts_with(QUOTES) => "the URL is enclosed in quotes; remove them".to_owned(),
        _ if text.starts_with(['$', '%']) || text.starts_with("{{") => {
            "the URL is an unexpanded variable such as `$NAME`; lockkit does not expand variables, \
             so pass the value"
                .to_owned()
        }
        "redis-cli" | "valkey-cli" => command_line(&format!("{REDIS} (`--tls`)")),
        "psql" => command_line(POSTGRES),
        "mysql" | "mariadb" if first_word != text => command_line(MYSQL),
        "etcdctl" => command_line(ETCD),
        _ if assigns_url => {
            "the URL is preceded by `NAME=`; pass only the part after the `=`, without quotes"
                .to_owned()
        }
        _ => return None,
    };
    Some(hint)
}

fn command_line(form: &str) -> String {
    format!("expected a URL, but found a command line; write only {form}")
}

fn is_scheme(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c))
}

fn other_scheme(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once(':').filter(|(scheme, _)| is_scheme(scheme))?;
    let is_pdo = ["host=", "dbname=", "unix_socket="].iter().any(|key| rest.starts_with(key));
    match (scheme, rest.strip_prefix("//")) {
        ("jdbc" | "r2dbc", _) => {
            let form = rest.split(':').find_map(form_of_scheme).unwrap_or(ANY_SERVER);
            Some(format!("`{scheme}:` URLs are not supported; write {form}"))
        }
        ("file", _) => Some(format!(
            "`file:` URLs are not supported; for a SQLite database, write {SQLITE} (Prisma \
             resolves a relative path against its schema's directory)"
        )),
        ("http" | "https", Some(_)) => {
            let form = if scheme == "http" { "`etcd://HOST:PORT,HOST:PORT`" } else { ETCD_TLS };
            Some(format!(
                "`{scheme}:` does not identify a backend; for etcd, write {form}. HTTP gateways to \
                 other stores are not supported"
            ))
        }
        ("tcp" | "grpc", Some(servers)) => {
            let form = form_of_hosts(servers).unwrap_or(ANY_SERVER);
            Some(format!("`{scheme}:` does not identify a backend; write {form}"))
        }
        (_, Some(_)) => Some(format!("unknown scheme `{scheme}:`; {}", suggestion(scheme)?)),
        _ if is_pdo => Some(not_a_url("a PDO data source name", form_of_scheme(scheme)?)),
        // Only these URLs have no `//`.
        _ => closest(scheme, ["sqlite", "memory"])
            .map(|similar| format!("unknown scheme; did you mean `{similar}:`?")),
    }
}

fn suggestion(scheme: &str) -> Option<String> {
    let similar = || closest(scheme, schemes::names());
    let misspelled = || similar().map(|similar| format!("did you mean `{similar}:`?"));
    // Aliases come first: the closest match for `rediss+cluster` would silently drop TLS.
    let by_alias = |scheme| form_of_scheme(scheme).map(|form| format!("write {form}"));
    // SQLAlchemy writes `dialect+driver`.
    by_alias(scheme).or_else(misspelled).or_else(|| by_alias(scheme.split_once('+')?.0))
}

/// Returns the URL form for another library's name of a backend.
fn form_of_scheme(scheme: &str) -> Option<&'static str> {
    Some(match scheme {
        "postgres" | "postgresql" | "pgsql" | "pg" | "psql" | "postgis" => POSTGRES,
        "mysql" | "mysql2" | "mariadb" | "trilogy" => MYSQL,
        "sqlite" | "sqlite3" => SQLITE,
        "redis" | "valkey" => REDIS,
        "rediss" | "redis+tls" | "redis+ssl" | "valkey+tls" | "valkey+ssl" => REDIS_TLS,
        "redis+socket" | "redis-socket" => REDIS_SOCKET,
        "sentinel" | "rediss+sentinel" | "rediss-sentinel" | "valkeys+sentinel" => SENTINEL,
        "rediss+cluster" | "rediss-cluster" | "valkeys+cluster" => CLUSTER,
        "etcd" | "etcd3" => ETCD,
        "etcd+https" | "etcd3+https" => ETCD_TLS,
        "zk" | "zookeeper" | "kazoo" => ZOOKEEPER,
        _ => return None,
    })
}

fn key_value_pairs(text: &str) -> Option<String> {
    const LIBPQ: [&str; 8] =
        ["host", "hostaddr", "port", "dbname", "user", "password", "sslmode", "service"];
    const ADO_NET: [&str; 6] = ["server", "database", "user id", "uid", "username", "port"];
    const STACK_EXCHANGE: [&str; 5] = ["password", "ssl", "abortconnect", "user", "servicename"];
    let has_key = |separator: char, keys: &[&str]| {
        let pairs = text.split(separator).filter_map(|pair| pair.split_once('='));
        text.contains(separator) && pairs.map(|(key, _)| key.trim()).any(|key| keys.contains(&key))
    };
    let first_key = text.split_once('=')?.0.trim();
    let ado_net = "an ADO.NET connection string";
    if matches!(first_key, "data source" | "datasource" | "filename") && !has_key(';', &ADO_NET) {
        Some(not_a_url(ado_net, SQLITE))
    } else if has_key(';', &ADO_NET) {
        Some(not_a_url(ado_net, &format!("{POSTGRES} or {MYSQL}")))
    } else if LIBPQ.contains(&first_key) {
        let form = format!("{POSTGRES}, with other keywords as parameters: `?sslmode=verify-full`");
        Some(not_a_url("a libpq keyword string", &form))
    } else if has_key(',', &STACK_EXCHANGE) {
        Some(not_a_url("a StackExchange.Redis connection string", &format!("{REDIS} (`ssl=True`)")))
    } else {
        None
    }
}

fn go_dsn(text: &str) -> Option<String> {
    let address = text.rsplit('@').next()?;
    let is_dsn = address.starts_with("tcp(") || address.starts_with("unix(");
    let has_default_address = text.contains("@/") && !text.contains("://");
    (is_dsn || has_default_address).then(|| not_a_url("a Go MySQL data source name", MYSQL))
}

fn not_a_url(found: &str, form: &str) -> String {
    format!("expected a URL, but found {found}; write {form}")
}

fn path(text: &str) -> Option<String> {
    let path = text.split('?').next().filter(|path| !path.contains("://"))?;
    let is_database = [".db", ".sqlite", ".sqlite3"].iter().any(|end| path.ends_with(end));
    let advice = if path == ":memory:" {
        "for locks within one process, write `memory:`".to_owned()
    } else if path.ends_with(".sock") {
        format!("for a Redis socket, write {REDIS_SOCKET}")
    } else if is_database || (path.starts_with(['/', '.', '~']) && !path.starts_with("//")) {
        format!("for a SQLite database, write {SQLITE}")
    } else {
        return None;
    };
    Some(format!("the URL has no scheme; {advice}"))
}

fn hosts(text: &str) -> Option<String> {
    let form = form_of_hosts(text.trim_start_matches("//")).filter(|_| !text.contains("://"))?;
    Some(format!("the URL has no scheme; write {form}"))
}

/// Guesses the backend of `[user@]host:port,…[/path]` from the default ports. Returns `None` if
/// `text` has another form.
fn form_of_hosts(text: &str) -> Option<&'static str> {
    let hosts = text.rsplit('@').next()?.split(['/', '?']).next()?;
    let addresses: Option<Vec<_>> =
        hosts.split(',').map(|host| Address::parse(host.trim(), 0)).collect();
    let by_port = |address: &Address| match address.port {
        6379 => Some(REDIS),
        6380 => Some(REDIS_TLS),
        26379 => Some(SENTINEL),
        2379 => Some(ETCD),
        2181 | 2281 => Some(ZOOKEEPER),
        5432 | 6432 => Some(POSTGRES),
        3306 => Some(MYSQL),
        _ => None,
    };
    Some(addresses?.iter().find_map(by_port).unwrap_or(ANY_SERVER))
}
