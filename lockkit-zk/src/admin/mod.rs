//! Operations that do not belong to a claim: inspection, forced release, watermarks and diagnostics.

pub(crate) mod baseline;
mod deployment;
mod identity;
mod inspect;
mod list;
mod list_raw;
mod members;
mod preflight;
mod servers;
mod watermark;

use lockkit_core::Result;

use crate::client::with_timeout;
use crate::error::RequestResult;
use crate::store::{Retries, Store};

impl Store {
    /// Runs `request` within `op_timeout`, and repeats it if the connection or session is lost.
    async fn with_retries<T, F>(&self, request: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = RequestResult<T>>,
    {
        with_timeout(self.core.op_timeout(), async {
            let mut retries = Retries::default();
            loop {
                match request().await {
                    Err(error) if retries.prepare(self, &error).await => {}
                    result => return Ok(result?),
                }
            }
        })
        .await
    }
}
