//! The traits that a backend implements.
//!
//! They have native `async fn` methods, which also keeps a backend quick to compile. `async_trait` adds
//! lifetime bounds to each method, under which rustc cannot reuse its proofs that a type is `Send`.

mod adapter;
mod admin;
mod claim;

pub(super) use self::adapter::{ADMIN_READ, ADMIN_WRITE};
pub use self::admin::AdminOps;
pub use self::claim::ClaimOps;
