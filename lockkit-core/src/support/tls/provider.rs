//! Chooses the rustls crypto provider.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

use crate::types::{Error, Result};

/// The providers that lockkit's features compile in, in order of preference.
const BUILT_IN: &[fn() -> CryptoProvider] = &[
    #[cfg(feature = "aws-lc-rs")]
    rustls::crypto::aws_lc_rs::default_provider,
    // rustls deprecates ring because it has no post-quantum key exchange.
    #[cfg(feature = "ring")]
    #[allow(deprecated)]
    rustls::crypto::ring::default_provider,
];

/// Returns the provider that the application has installed, or else a built-in one.
///
/// # Errors
/// [`Error::Configuration`] if there is neither.
pub fn provider() -> Result<Arc<CryptoProvider>> {
    let installed = CryptoProvider::get_default().cloned();
    installed.or_else(|| BUILT_IN.first().map(|create| Arc::new(create()))).ok_or_else(|| {
        Error::configuration(
            "TLS needs a rustls crypto provider: enable lockkit's `ring` feature, or call \
             `CryptoProvider::install_default` before creating the client",
        )
    })
}

/// Makes [`provider`] the process-wide default. Call it only right before a driver needs that
/// default, which rustls otherwise infers, panicking unless exactly one provider is compiled in.
///
/// # Errors
/// As [`provider`].
pub fn install_provider() -> Result<()> {
    if CryptoProvider::get_default().is_none() {
        // An error means that another thread has just installed a provider.
        let _ = Arc::unwrap_or_clone(provider()?).install_default();
    }
    Ok(())
}
