//! Recognizes the connection strings of other tools, and shows the equivalent URL.
//!
//! Any part of such a string may be a secret, so hints consist of fixed text and placeholders. The
//! strings are not converted: a wrong guess could drop a TLS option or select another store.

use lockkit_core::Descriptor;
use lockkit_core::support::Hint;
use lockkit_core::url::{Address, closest};

use super::built_in::missing_feature;
use super::registry;

const ANY_SERVER: &str = "`SCHEME://HOST:PORT`, with a scheme such as `redis://`, `etcd://`, \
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
        let is_known = registry::schemes().contains(&scheme) || missing_feature(scheme).is_some();
        is_known && rest.starts_with(['/', '?']) || hostless_schemes().contains(&scheme)
    })
}

/// The schemes whose URLs need no `//`.
fn hostless_schemes() -> Vec<&'static str> {
    let has_no_hosts = |backend: &Descriptor| {
        backend.schemes.iter().all(|scheme| (backend.default_port)(scheme).is_none())
    };
    let enabled = registry::all().into_iter().filter(has_no_hosts).flat_map(|b| b.schemes).copied();
    enabled.chain(missing_feature("sqlite")).collect()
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
        "redis-cli" | "valkey-cli" => command_line(&format!("{} (`--tls`)", form("redis"))),
        "psql" => command_line(&form("postgres")),
        "mysql" | "mariadb" if first_word != text => command_line(&form("mysql")),
        "etcdctl" => command_line(&form("etcd")),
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
            let form = rest.split(':').find_map(form_of_scheme).unwrap_or(ANY_SERVER.to_owned());
            Some(format!("`{scheme}:` URLs are not supported; write {form}"))
        }
        ("file", _) => Some(format!(
            "`file:` URLs are not supported; for a SQLite database, write {} (Prisma \
             resolves a relative path against its schema's directory)",
            form("sqlite")
        )),
        ("http" | "https", Some(_)) => {
            let form = form(if scheme == "http" { "etcd" } else { "etcds" });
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
        _ if is_pdo => Some(not_a_url("a PDO data source name", &form_of_scheme(scheme)?)),
        _ => closest(scheme, hostless_schemes())
            .map(|similar| format!("unknown scheme; did you mean `{similar}:`?")),
    }
}

fn suggestion(scheme: &str) -> Option<String> {
    let similar = || closest(scheme, registry::schemes());
    let misspelled = || similar().map(|similar| format!("did you mean `{similar}:`?"));
    // Aliases come first: the closest match for `rediss+cluster` would silently drop TLS.
    let by_alias = |scheme| form_of_scheme(scheme).map(|form| format!("write {form}"));
    // SQLAlchemy writes `dialect+driver`.
    by_alias(scheme).or_else(misspelled).or_else(|| by_alias(scheme.split_once('+')?.0))
}

fn hints() -> impl Iterator<Item = &'static Hint> {
    registry::all().into_iter().flat_map(|backend| backend.hints)
}

/// Returns the URL form for lockkit's or another library's name of a backend.
fn form_of_scheme(scheme: &str) -> Option<String> {
    let hint = hints().find(|hint| hint.schemes.contains(&scheme));
    hint.map(|hint| hint.form.to_owned()).or_else(|| {
        let feature = missing_feature(scheme)?;
        Some(format!(
            "a `{feature}:` URL, after enabling feature `{feature}` of the crate `lockkit`"
        ))
    })
}

/// Returns the URL form of a built-in backend.
fn form(scheme: &str) -> String {
    form_of_scheme(scheme).unwrap_or_else(|| ANY_SERVER.to_owned())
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
        Some(not_a_url(ado_net, &form("sqlite")))
    } else if has_key(';', &ADO_NET) {
        Some(not_a_url(ado_net, &format!("{} or {}", form("postgres"), form("mysql"))))
    } else if LIBPQ.contains(&first_key) {
        let keywords = "with other keywords as parameters: `?sslmode=verify-full`";
        Some(not_a_url("a libpq keyword string", &format!("{}, {keywords}", form("postgres"))))
    } else if has_key(',', &STACK_EXCHANGE) {
        let form = format!("{} (`ssl=True`)", form("redis"));
        Some(not_a_url("a StackExchange.Redis connection string", &form))
    } else {
        None
    }
}

fn go_dsn(text: &str) -> Option<String> {
    let address = text.rsplit('@').next()?;
    let is_dsn = address.starts_with("tcp(") || address.starts_with("unix(");
    let has_default_address = text.contains("@/") && !text.contains("://");
    (is_dsn || has_default_address)
        .then(|| not_a_url("a Go MySQL data source name", &form("mysql")))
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
        format!("for a Redis socket, write {}", form("redis+unix"))
    } else if is_database || (path.starts_with(['/', '.', '~']) && !path.starts_with("//")) {
        format!("for a SQLite database, write {}", form("sqlite"))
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
    let by_port = |address: &Address| hints().find(|hint| hint.ports.contains(&address.port));
    Some(addresses?.iter().find_map(by_port).map_or(ANY_SERVER, |hint| hint.form))
}
