//! The result of a statement that has granted or resumed a claim.

use lockkit_core::{Attempt, Lease, Resumption};

#[derive(Debug)]
pub(crate) struct Grant {
    /// The fencing token, as the database stores it.
    pub(crate) fence: i64,
    pub(crate) lease: Lease,
}

impl Grant {
    pub(crate) fn granted(self) -> Attempt {
        Attempt::Granted { fence: u64::try_from(self.fence).ok(), lease: self.lease }
    }

    pub(crate) fn resumed(self) -> Resumption {
        Resumption::Resumed { fence: u64::try_from(self.fence).ok(), lease: self.lease }
    }
}
