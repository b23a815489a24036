//! The operations that do not belong to a claim: what backends implement, and how it is called.

mod administrator;
mod call;
mod inspect_each;
mod ops;

pub use self::administrator::Administrator;
pub use self::inspect_each::inspect_each;
pub use self::ops::{Admin, AdminOps};
