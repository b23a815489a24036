//! URL parameters of other Redis clients that lockkit ignores or refuses.

use lockkit_core::url::Foreign;

/// Settings for another client's pool, retries, timeouts, buffers and name.
#[rustfmt::skip]
const HARMLESS: &[&str] = &[
    // redis-py and Celery
    "client_name", "decode_responses", "encoding", "encoding_errors", "health_check_interval",
    "lib_name", "lib_version", "max_connections", "retry_on_error", "retry_on_timeout",
    "socket_connect_timeout", "socket_keepalive", "socket_read_size", "socket_timeout",
    // go-redis
    "conn_max_idle_time", "conn_max_lifetime", "conn_max_lifetime_jitter", "dial_timeout",
    "idle_timeout", "max_active_conns", "max_concurrent_dials", "max_conn_age", "max_idle_conns",
    "max_redirects", "max_retries", "max_retry_backoff", "min_idle_conns", "min_retry_backoff",
    "pool_fifo", "pool_size", "pool_timeout", "read_timeout", "write_timeout",
    // ioredis
    "autoResendUnfulfilledCommands", "autoResubscribe", "commandTimeout", "connectTimeout",
    "connectionName", "enableAutoPipelining", "enableOfflineQueue", "enableReadyCheck", "family",
    "keepAlive", "lazyConnect", "maxLoadingRetryTime", "maxRetriesPerRequest", "noDelay",
    "socketTimeout", "stringNumbers",
    // Lettuce
    "clientName", "libraryName", "libraryVersion",
];

/// The refused parameters affect security, or select other locks.
pub(super) const PARAMETERS: &[Foreign] = &[
    Foreign::ignored(HARMLESS),
    // The RESP versions of the `redis` crate. Both work with the same servers and locks, so lockkit
    // keeps using RESP2, which Redis 5 needs.
    Foreign::refused(&["protocol"], "write `2`, `resp2`, `3` or `resp3`")
        .unless(&["2", "resp2", "3", "resp3"]),
    Foreign::refused(
        &["ssl_ca_path", "ssl_ca_data"],
        "put the certificates in one PEM file and set `tls_ca`",
    ),
    Foreign::refused(
        &["ssl_password"],
        "an encrypted private key cannot be read; set `tls_key` to a decrypted one",
    ),
    Foreign::refused(
        &["ssl_min_version", "ssl_ciphers"],
        "connections use TLS 1.2 or 1.3 with the cipher suites of rustls; restrict them on the \
         server",
    ),
    Foreign::refused(
        &["ssl_validate_ocsp", "ssl_validate_ocsp_stapled", "ssl_ocsp_expected_cert"],
        "lockkit does not check whether a certificate is revoked",
    ),
    Foreign::refused(
        &["ssl_include_verify_flags", "ssl_exclude_verify_flags"],
        "these are OpenSSL flags, and lockkit uses rustls",
    ),
    Foreign::refused(
        &["credential_provider"],
        "use `password_file`, or set a credentials provider in code",
    ),
    Foreign::refused(&["keyPrefix"], "use `prefix`, which replaces the default prefix `lockkit:`"),
    Foreign::refused(
        &["addr"],
        "list the hosts before the path, as in `redis+cluster://host,host`",
    ),
    Foreign::refused(
        &["master_name", "sentinelMasterId"],
        "name the primary in the path, as in `redis+sentinel://host,host,host/name`",
    ),
];
