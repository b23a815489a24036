//! Checks for backends that accept the URL parameters `tls_ca`, `tls_cert` and `tls_key` and set up
//! TLS connections themselves.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use lockkit_core::{Attempt, Claim, DistributedLock, Key, Mode, Renewal, Stage};

use crate::servers::Certificates;

/// Returns the file that holds the system's root certificates, for the test to fill.
///
/// Like [`passed_in_own_process`](crate::passed_in_own_process), it runs the calling test again in
/// a new process. It returns the path in the new process, and `None` in the original process.
///
/// # Panics
/// If the test fails in the new process.
#[must_use]
pub fn private_system_roots() -> Option<PathBuf> {
    let dir = tempfile::tempdir().expect("failed to create a directory");
    let roots = dir.path().join("roots.pem");
    let variables = [("SSL_CERT_FILE", roots.as_os_str()), ("SSL_CERT_DIR", "".as_ref())];
    if crate::util::isolation::passed_with_variables(&variables) {
        return None;
    }
    Some(std::env::var_os("SSL_CERT_FILE").expect("set by the parent process").into())
}

/// Checks that `tls_ca` replaces the system roots, that rotated files are read again, and that an
/// unresponsive file delays neither new connections nor renewals.
///
/// `roots` comes from [`private_system_roots`]. `open` creates a client from the part of a URL that
/// follows `://`.
///
/// # Panics
/// If a check fails.
///
/// # Cancel safety
/// Not cancel-safe: the file at `roots` may be left in any of the states under test.
pub async fn check_tls_files<L: DistributedLock>(
    roots: &Path,
    server: SocketAddr,
    certificates: &Certificates,
    open: impl Fn(&str) -> L,
) {
    let dir = tempfile::tempdir().expect("failed to create a directory");
    let ca = Certificates::make(dir.path())
        .expect("failed to create an unrelated authority")
        .authority();
    let (cert, key) = certificates.client();
    let by_roots =
        format!("{server}?op_timeout=5s&tls_cert={}&tls_key={}", cert.display(), key.display());
    let by_ca = format!("{by_roots}&tls_ca={}", ca.display());

    fs::copy(certificates.authority(), roots).expect("write the system roots");
    open(&by_roots).ping().await.expect("the system roots are the default");
    let lock = open(&by_ca);
    lock.ping().await.expect_err("`tls_ca` must replace the system roots");

    fs::copy(certificates.authority(), &ca).expect("rotate the authority");
    let start = Instant::now();
    while let Err(error) = lock.ping().await {
        assert!(start.elapsed() < LIMIT, "the rotated `tls_ca` was not read: {error}");
    }

    // These clients connect only after the files have become unresponsive.
    let locks = [("ca", open(&by_ca)), ("roots", open(&by_roots))];
    for file in [&ca, roots] {
        fs::remove_file(file).expect("remove the file");
        assert!(Command::new("mkfifo").arg(file).status().expect("run mkfifo").success());
    }
    for (key, lock) in locks {
        let claim = Claim::new(Key::new(key).expect("a valid key"), Mode::Exclusive, LIMIT);
        let mut holder = lock.contend(claim);
        let renewed = lock.core().run(async move {
            let attempt = holder.attempt(Stage::Try, LIMIT).await?;
            assert!(matches!(attempt, Attempt::Granted { .. }));
            holder.renew(LIMIT).await
        });
        let renewed = tokio::time::timeout(LIMIT, renewed).await;
        assert!(
            matches!(renewed, Ok(Ok(Renewal::Extended(_)))),
            "an unresponsive TLS file blocked the holder ({key}): {renewed:?}"
        );
    }
}

const LIMIT: Duration = Duration::from_secs(20);
