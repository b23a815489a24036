//! Parameters of other drivers, ORMs and providers that lockkit does not apply: each one is either
//! harmless or refused.

use lockkit_core::url::Params;
use lockkit_core::{Error, Result};

use super::parameter::Parameter;
use crate::server::format::dialect::Dialect;

/// These tune an application's own pool, sessions or type mapping. lockkit configures its own
/// connections, and its statements rely on that.
#[rustfmt::skip]
const HARMLESS: &[&str] = &[
    // sqlx
    "statement-cache-capacity",
    // Prisma
    "connection_limit", "pool_timeout", "socket_timeout", "statement_cache_size", "pgbouncer",
    "max_connection_lifetime", "max_idle_connection_lifetime",
    // JDBC and Node.js
    "connectTimeout", "loginTimeout", "socketTimeout", "tcpKeepAlive", "connectionLimit",
    // Rails, Heroku and Ecto
    "reconnect", "encoding", "prepared_statements", "checkout_timeout", "reaping_frequency",
    "pool_size",
    // Several
    "charset", "timezone",
];

#[rustfmt::skip]
const HARMLESS_POSTGRES: &[&str] = &[
    // libpq. The Kerberos settings only matter to a server that rejects the login anyway.
    "client_encoding", "keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count",
    "tcp_user_timeout", "load_balance_hosts", "sslcompression", "sslkeylogfile", "krbsrvname",
    "gsslib", "gssdelegation", "max_protocol_version",
    // Session settings, which Go's drivers and node-postgres accept as parameters
    "statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout", "query_timeout",
    "TimeZone", "datestyle", "DateStyle", "extra_float_digits",
    // pgx and lib/pq
    "pool_max_conns", "pool_min_conns", "pool_min_idle_conns", "pool_max_conn_lifetime",
    "pool_max_conn_lifetime_jitter", "pool_max_conn_idle_time", "pool_health_check_period",
    "default_query_exec_mode", "statement_cache_capacity", "statement_cache_mode",
    "description_cache_capacity", "prefer_simple_protocol", "binary_parameters",
    // Supabase, Vercel, node-postgres, SQLAlchemy and Doctrine
    "supa", "workaround", "uselibpqcompat", "prepared_statement_cache_size", "serverVersion",
    // JDBC
    "prepareThreshold", "preparedStatementCacheQueries", "reWriteBatchedInserts", "stringtype",
    "defaultRowFetchSize", "assumeMinServerVersion", "loadBalanceHosts", "preferQueryMode",
];

#[rustfmt::skip]
const HARMLESS_MYSQL: &[&str] = &[
    // sqlx
    "collation", "time-zone",
    // Go
    "parseTime", "loc", "readTimeout", "writeTimeout", "interpolateParams", "multiStatements",
    "maxAllowedPacket", "clientFoundRows", "columnsWithAlias", "checkConnLiveness",
    "rejectReadOnly", "time_zone", "sql_mode", "compress",
    // Node.js
    "multipleStatements", "supportBigNumbers", "bigNumberStrings", "dateStrings", "decimalNumbers",
    "waitForConnections", "queueLimit", "enableKeepAlive",
    // SQLAlchemy and Doctrine
    "use_unicode", "binary_prefix", "read_timeout", "write_timeout", "autocommit", "local_infile",
    "program_name", "serverVersion",
    // JDBC
    "useUnicode", "characterEncoding", "characterSetResults", "connectionCollation",
    "serverTimezone", "connectionTimeZone", "useLegacyDatetimeCode", "zeroDateTimeBehavior",
    "autoReconnect", "allowMultiQueries", "rewriteBatchedStatements", "cachePrepStmts",
    "prepStmtCacheSize", "prepStmtCacheSqlLimit", "useServerPrepStmts", "tinyInt1isBit",
];

/// A parameter that is refused unless it has one of the `harmless` values.
pub(super) struct Unsupported {
    name: &'static str,
    /// libpq's environment variable with the same meaning.
    pub(super) variable: Option<&'static str>,
    /// As [`keyword`](super::parameter::keyword) spells them.
    pub(super) harmless: &'static [&'static str],
    reason: &'static str,
}

const fn refused(name: &'static str, reason: &'static str) -> Unsupported {
    Unsupported { name, variable: None, harmless: &[], reason }
}

impl Unsupported {
    const fn unless(self, harmless: &'static [&'static str]) -> Self {
        Self { harmless, ..self }
    }

    const fn or_variable(self, name: &'static str) -> Self {
        Self { variable: Some(name), ..self }
    }
}

const CHANNEL_BINDING: &str = "the SQL driver has no channel binding; remove the parameter, and \
                               authenticate the server with `sslmode=verify-full`";
const GSS: &str = "the SQL driver has no GSSAPI encryption; use `sslmode=verify-full`";
const AUTH_METHOD: &str = "the SQL driver cannot restrict the authentication method; remove the \
                           parameter, and authenticate the server with `sslmode=verify-full`";
const PEER: &str = "the SQL driver cannot check which user runs the server; remove the parameter, \
                    and restrict write access to the socket's directory";
const SERVICE: &str = "the SQL driver does not read service or option files; write their settings \
                       in the URL";
const CERT_MODE: &str = "the SQL driver sends a client certificate whenever one is configured and \
                         the server requests it; remove the parameter";
const REVOCATION: &str = "the SQL driver does not check certificate revocation; remove the \
                          parameter to connect without that check";
const TLS_VERSION: &str = "the SQL driver always offers TLS 1.2 and 1.3 with its own cipher \
                           suites; restrict them on the server instead";
const SNI: &str = "the SQL driver always sends the server's name; remove the parameter";
const PEM_ONLY: &str = "the SQL driver reads only unencrypted PEM files; name them in `tls_ca`, \
                        `tls_cert` and `tls_key`";
const PASSWORDS_ONLY: &str = "the SQL driver supports only passwords and client certificates";
const PRIMARY: &str = "locks need the primary, which lockkit finds among the hosts; remove the \
                       parameter";
const SERVER_KEY: &str =
    "the SQL driver cannot pin the server's RSA key; use `sslmode=verify-full`";

pub(super) const UNSUPPORTED_POSTGRES: &[Unsupported] = &[
    refused("channel_binding", CHANNEL_BINDING)
        .unless(&["disable", "prefer"])
        .or_variable("PGCHANNELBINDING"),
    refused("channelBinding", CHANNEL_BINDING).unless(&["disable", "prefer"]),
    refused("gssencmode", GSS).unless(&["disable", "prefer"]).or_variable("PGGSSENCMODE"),
    refused("gssEncMode", GSS).unless(&["disable", "allow", "prefer"]),
    refused("require_auth", AUTH_METHOD).or_variable("PGREQUIREAUTH"),
    refused("requirepeer", PEER).or_variable("PGREQUIREPEER"),
    // A service definition can contain any TLS setting.
    refused("service", SERVICE).or_variable("PGSERVICE"),
    refused("sslcertmode", CERT_MODE).unless(&["allow"]).or_variable("PGSSLCERTMODE"),
    refused("sslcrl", REVOCATION).or_variable("PGSSLCRL"),
    refused("sslcrldir", REVOCATION).or_variable("PGSSLCRLDIR"),
    refused("ssl_min_protocol_version", TLS_VERSION)
        .unless(&["tlsv1", "tlsv1.1", "tlsv1.2"])
        .or_variable("PGSSLMINPROTOCOLVERSION"),
    refused("ssl_max_protocol_version", TLS_VERSION)
        .unless(&["tlsv1.3"])
        .or_variable("PGSSLMAXPROTOCOLVERSION"),
    refused("sslsni", SNI).unless(&["true"]).or_variable("PGSSLSNI"),
    refused("sslpassword", PEM_ONLY),
    refused("sslidentity", PEM_ONLY),
    refused("sslfactory", PEM_ONLY),
    refused("oauth_issuer", PASSWORDS_ONLY),
    refused("oauth_client_id", PASSWORDS_ONLY),
    refused("oauth_client_secret", PASSWORDS_ONLY),
    refused("oauth_scope", PASSWORDS_ONLY),
    refused("scram_client_key", PASSWORDS_ONLY),
    refused("scram_server_key", PASSWORDS_ONLY),
    refused("min_protocol_version", "the SQL driver uses protocol 3.0").unless(&["3.0"]),
    refused("replication", "locks need an ordinary session; remove the parameter")
        .unless(&["false"]),
    refused("target_session_attrs", PRIMARY).unless(&[
        "any",
        "read-write",
        "primary",
        "prefer-standby",
    ]),
    refused("targetServerType", PRIMARY).unless(&[
        "any",
        "primary",
        "master",
        "preferprimary",
        "prefersecondary",
    ]),
];

const UNSUPPORTED_MYSQL: &[Unsupported] = &[
    refused("ssl-crl", REVOCATION),
    refused("ssl-crlpath", REVOCATION),
    refused("ssl-cipher", TLS_VERSION),
    refused("ssl_cipher", TLS_VERSION),
    refused("tls-ciphersuites", TLS_VERSION),
    refused("tls-version", TLS_VERSION).unless(&["tlsv1.2,tlsv1.3"]),
    refused("tlsVersions", TLS_VERSION).unless(&["tlsv1.2,tlsv1.3"]),
    refused("enabledTLSProtocols", TLS_VERSION).unless(&["tlsv1.2,tlsv1.3"]),
    refused("ssl-capath", PEM_ONLY),
    refused("ssl_capath", PEM_ONLY),
    refused("sslidentity", PEM_ONLY),
    refused("sslpassword", PEM_ONLY),
    refused("trustCertificateKeyStoreUrl", PEM_ONLY),
    refused("clientCertificateKeyStoreUrl", PEM_ONLY),
    refused("serverPubKey", SERVER_KEY),
    refused("serverRSAPublicKeyFile", SERVER_KEY),
    refused("allowPublicKeyRetrieval", AUTH_METHOD).unless(&["true"]),
    refused("allowNativePasswords", AUTH_METHOD).unless(&["true"]),
    refused("read_default_file", SERVICE),
];

/// Removes the harmless parameters.
///
/// # Errors
/// [`Error::Configuration`] for a parameter that cannot be honoured.
pub(super) fn discard(dialect: Dialect, params: &mut Params) -> Result<()> {
    let (harmless, unsupported) = match dialect {
        Dialect::Postgres => (HARMLESS_POSTGRES, UNSUPPORTED_POSTGRES),
        Dialect::MySql => (HARMLESS_MYSQL, UNSUPPORTED_MYSQL),
    };
    params.ignore(HARMLESS);
    params.ignore(harmless);
    for Unsupported { name, harmless, reason, .. } in unsupported {
        let value = Parameter::take_keyword(params, name).unwrap_or_default();
        if !value.is_empty() && !harmless.contains(&value.as_str()) {
            let scope = if harmless.is_empty() { "" } else { " with this value" };
            return Err(Error::configuration(format!(
                "URL parameter `{name}` is not supported{scope}: {reason}"
            )));
        }
    }
    Ok(())
}
