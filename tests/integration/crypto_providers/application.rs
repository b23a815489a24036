//! The application that `mod.rs` builds. It takes a lock at each URL in its arguments and prints
//! the outcome.

#![allow(deprecated)] // rustls deprecates ring.

use std::sync::Arc;

use lockkit::LockExt;
use rustls::crypto::CryptoProvider;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    if std::env::var_os("INSTALL_PROVIDER").is_some() {
        rustls::crypto::ring::default_provider().install_default().unwrap();
    }
    if std::env::var_os("OWN_TLS").is_some() {
        // Panics unless a provider is installed or exactly one is compiled in.
        let _ = rustls::ClientConfig::builder();
    }
    for url in std::env::args().skip(1) {
        match take_lock(&url).await {
            Ok(outcome) => println!("locked; {outcome}"),
            Err(error) => println!("{error}"),
        }
    }
}

async fn take_lock(url: &str) -> lockkit::Result<String> {
    let lock = lockkit::connect(url).await?;
    lock.acquire("key").await?.release().await?;
    let provider = match CryptoProvider::get_default().map(Arc::strong_count) {
        None => "none installed",
        Some(1) => "installed, but unused",
        Some(_) => "installed and used",
    };
    Ok(format!("{provider}; {:?}", lock.core().warnings()))
}
