//! Parameters of other drivers, ORMs and providers that lockkit does not apply: each one is either
//! harmless or refused.

use lockkit_core::url::Foreign;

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

pub(super) const POSTGRES: &[Foreign] = &[
    Foreign::ignored(HARMLESS),
    Foreign::ignored(HARMLESS_POSTGRES),
    Foreign::refused(&["channel_binding", "channelBinding"], CHANNEL_BINDING)
        .unless(&["disable", "prefer"]),
    Foreign::refused(&["gssencmode"], GSS).unless(&["disable", "prefer"]),
    Foreign::refused(&["gssEncMode"], GSS).unless(&["disable", "allow", "prefer"]),
    Foreign::refused(&["require_auth"], AUTH_METHOD),
    Foreign::refused(&["requirepeer"], PEER),
    // A service definition can contain any TLS setting.
    Foreign::refused(&["service"], SERVICE),
    Foreign::refused(&["sslcertmode"], CERT_MODE).unless(&["allow"]),
    Foreign::refused(&["sslcrl", "sslcrldir"], REVOCATION),
    Foreign::refused(&["ssl_min_protocol_version"], TLS_VERSION)
        .unless(&["tlsv1", "tlsv1.1", "tlsv1.2"]),
    Foreign::refused(&["ssl_max_protocol_version"], TLS_VERSION).unless(&["tlsv1.3"]),
    Foreign::refused(&["sslsni"], SNI).unless(&["true"]),
    Foreign::refused(&["sslpassword", "sslidentity", "sslfactory"], PEM_ONLY),
    Foreign::refused(&["oauth_issuer", "oauth_client_id", "oauth_client_secret"], PASSWORDS_ONLY),
    Foreign::refused(&["oauth_scope", "scram_client_key", "scram_server_key"], PASSWORDS_ONLY),
    Foreign::refused(&["min_protocol_version"], "the SQL driver uses protocol 3.0")
        .unless(&["3.0"]),
    Foreign::refused(&["replication"], "locks need an ordinary session; remove the parameter")
        .unless(&["false"]),
    Foreign::refused(&["target_session_attrs"], PRIMARY).unless(&[
        "any",
        "read-write",
        "primary",
        "prefer-standby",
    ]),
    Foreign::refused(&["targetServerType"], PRIMARY).unless(&[
        "any",
        "primary",
        "master",
        "preferprimary",
        "prefersecondary",
    ]),
];

pub(super) const MYSQL: &[Foreign] = &[
    Foreign::ignored(HARMLESS),
    Foreign::ignored(HARMLESS_MYSQL),
    Foreign::refused(&["ssl-crl", "ssl-crlpath"], REVOCATION),
    Foreign::refused(&["ssl-cipher", "ssl_cipher", "tls-ciphersuites"], TLS_VERSION),
    Foreign::refused(&["tls-version", "tlsVersions", "enabledTLSProtocols"], TLS_VERSION)
        .unless(&["tlsv1.2,tlsv1.3"]),
    Foreign::refused(&["ssl-capath", "ssl_capath", "sslidentity", "sslpassword"], PEM_ONLY),
    Foreign::refused(&["trustCertificateKeyStoreUrl", "clientCertificateKeyStoreUrl"], PEM_ONLY),
    Foreign::refused(&["serverPubKey", "serverRSAPublicKeyFile"], SERVER_KEY),
    Foreign::refused(&["allowPublicKeyRetrieval", "allowNativePasswords"], AUTH_METHOD)
        .unless(&["true"]),
    Foreign::refused(&["read_default_file"], SERVICE),
];
