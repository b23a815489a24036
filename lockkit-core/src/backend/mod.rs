//! What the engine exchanges with backends, and the parts that they share.

mod batch;
mod claim;
mod claim_ops;
mod claim_pool;
mod connection_slot;
mod contender;
mod credentials;
mod deadline;
mod error;
mod fence_offset;
mod hedge;
mod incarnation;
mod names;
mod on_demand;
mod progress;
mod reconnect;
mod rejected;
mod settings;
mod shared_lease;
pub mod url;
mod wake;
mod watermark;

pub use self::batch::{
    Batch, BatchKind, Batched, BatchedBy, Batcher, Pending, RenewalBatcher, RenewalOps,
};
pub(crate) use self::batch::{BatchCounter, join_group, while_dropping_guard};
pub use self::claim::{Attempt, Claim, Lease, Renewal, Resumption, Watched};
pub use self::claim_ops::ClaimOps;
pub use self::claim_pool::ClaimPool;
pub use self::connection_slot::ConnectionSlot;
pub use self::contender::Contender;
pub(crate) use self::contender::Response;
pub(crate) use self::credentials::CredentialsCache;
pub use self::credentials::{Credentials, CredentialsError, CredentialsProvider};
pub use self::deadline::Deadline;
pub use self::error::{BackendError, ErrorClass, Outcome};
pub use self::fence_offset::FenceOffset;
pub use self::hedge::{Liveness, race};
pub(crate) use self::incarnation::{Change, latest_loss};
pub use self::incarnation::{Identity, Incarnation, Sighting, Survives};
pub use self::names::Names;
pub use self::on_demand::{Listener, OnDemand};
pub use self::progress::step_by_step;
pub use self::reconnect::{Disconnect, Reconnect, keep_connected};
pub use self::rejected::rejected;
pub use self::settings::Settings;
pub use self::shared_lease::SharedLease;
pub(crate) use self::shared_lease::{LossListener, Membership};
pub use self::wake::{Bell, Wake};
pub(crate) use self::watermark::check_watermark;
