//! Checks for backends that read their TLS certificates from files.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use lockkit_core::{Attempt, Claim, Deadline, DistributedLock, Key, Mode, Renewal, Stage};

use crate::servers::{Certificates, Disconnect, Framing, Proxy};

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
    connects(&lock, "the rotated `tls_ca` was not read").await;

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
            let attempt = holder.attempt(Stage::Try, Deadline::after(LIMIT)).await?;
            assert!(matches!(attempt, Attempt::Granted { .. }));
            holder.renew(Deadline::after(LIMIT)).await
        });
        let renewed = tokio::time::timeout(LIMIT, renewed).await;
        assert!(
            matches!(renewed, Ok(Ok(Renewal::Extended(_)))),
            "an unresponsive TLS file blocked the holder ({key}): {renewed:?}"
        );
    }
}

/// Returns the URL parameters `tls_ca`, `tls_cert` and `tls_key` for a client of `certificates`.
#[must_use]
pub fn url_parameters(certificates: &Certificates) -> String {
    let ca = certificates.authority();
    let (cert, key) = certificates.client();
    format!("tls_ca={}&tls_cert={}&tls_key={}", ca.display(), cert.display(), key.display())
}

/// Checks that a client keeps its last valid certificates while a file is missing, empty or
/// truncated, and while only half of the key pair has been replaced.
///
/// `server` requires a client certificate of `certificates`. `open` creates a client, without
/// connecting, for the given address and files.
///
/// # Panics
/// If a check fails.
///
/// # Cancel safety
/// Cancel-safe: it changes only its own copies of the files.
pub async fn check_rewritten_files<L: DistributedLock>(
    server: SocketAddr,
    certificates: &Certificates,
    open: impl Fn(SocketAddr, &Certificates) -> L,
) {
    let paths = |files: &Certificates| [files.authority(), files.client().0, files.client().1];
    let read = |files| paths(files).map(|path| fs::read(path).expect("read the file"));
    let dir = tempfile::tempdir().expect("failed to create a directory");
    let files = Certificates::make(dir.path()).expect("failed to create unrelated certificates");
    let valid = read(certificates);
    let unrelated = read(&files);
    let restore = || {
        for (path, contents) in paths(&files).iter().zip(&valid) {
            fs::write(path, contents).expect("restore the file");
        }
    };

    // The files that this client starts with are well-formed, but not the last valid ones.
    let proxy = Proxy::start_framed(server, Framing::Raw).expect("failed to start a proxy");
    let rotated = open(proxy.address(), &files);
    restore();
    connects(&rotated, "the rotated files were not read").await;

    for (index, path) in paths(&files).iter().enumerate() {
        let states = [
            ("missing", None),
            ("empty", Some(&[][..])),
            ("truncated", Some(&valid[index][..valid[index].len() / 2])),
            ("of another key pair", Some(&unrelated[index][..])),
        ];
        // Another CA is a valid file.
        for (state, contents) in states.into_iter().take(if index == 0 { 3 } else { 4 }) {
            let new = open(server, &files);
            let rewritten = contents.map_or_else(|| fs::remove_file(path), |c| fs::write(path, c));
            rewritten.expect("rewrite the file");
            let problem = format!("cannot connect while {} is {state}", path.display());
            connects(&new, &problem).await;
            if index == 1 && contents == Some(&unrelated[1]) {
                proxy.disconnect(Disconnect::Reset);
                connects(&rotated, &format!("after a rotation, {problem}")).await;
            }
            restore();
        }
    }
}

async fn connects(lock: &impl DistributedLock, problem: &str) {
    let start = Instant::now();
    while let Err(error) = lock.ping().await {
        assert!(start.elapsed() < LIMIT, "{problem}: {error}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

const LIMIT: Duration = Duration::from_secs(20);
