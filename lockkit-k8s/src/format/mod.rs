//! The stored format.
//!
//! **Frozen.** Two versions of lockkit that named a Lease differently could both hold its lock.
//! `docs/reference/stored-formats.md` describes the names, and golden tests pin the format.
//!
//! lockkit writes these fields of a Lease:
//!
//! | Field | Value |
//! | --- | --- |
//! | `holderIdentity` | `lockkit-` and the claim token. Empty if the lock is free |
//! | `leaseDurationSeconds` | The TTL rounded up, plus 1, because client-go does not notice a second write within one second |
//! | `acquireTime`, `renewTime`, `leaseTransitions` | As in client-go. Every write of a claim changes `renewTime` |
//! | Annotation `lockkit/claim` | JSON with `holder`, `ttlMs`, `label` and `fence`. It applies only while `holder` equals `holderIdentity`. If `fence` is null, the fencing token is the Lease's `resourceVersion` |
//! | Annotation `lockkit/key` | The encoded name, without the prefix |
//! | Label `lockkit/scope` | `lock`, `raw` or `watermark`, then `-` and the first 16 digits of the prefix's SHA-256. Only Leases that lockkit created have it |
//! | Annotation `lockkit/watermark` | The decimal value of a watermark, whose Lease has no holder |
//!
//! - **Acquire:** create the Lease. If it exists and is free or [expired](crate::expiry), replace it. Its
//!   duration is `ttlMs` if the claim annotation applies, and otherwise `leaseDurationSeconds`. The
//!   `resourceVersion` that results from the write is the fencing token.
//! - **Renew:** replace the Lease with a new `renewTime`, and store the fencing token in `fence`.
//! - **Release:** delete the Lease if lockkit created it, and otherwise empty `holderIdentity`. Clients
//!   also delete the expired Leases that lockkit created with their prefix.
//!
//! A lock's name can be longer than that of a Lease, so it is hashed. Distinct names are distinct locks as
//! far as SHA-256 has no collisions.

mod record;
mod scope;

pub(crate) use record::{Record, StoredClaim};
pub(crate) use scope::{Scope, annotated_key, redact_name};

/// Marks the Leases that lockkit has created, and selects those of one [`Scope`].
const SCOPE_LABEL: &str = "lockkit/scope";
