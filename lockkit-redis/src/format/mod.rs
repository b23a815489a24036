//! The data stored in Redis, and the scripts that operate on it.
//!
//! The stored format is frozen, because different lockkit versions share a server. Golden tests
//! detect changes.
//!
//! Shared claims and permits are scored by expiry, so that removing the expired ones needs no scan.
//! A sorted set whose `info` key was deleted loses its holders, and is reported as unrelated data
//! until its last claim ends.
//!
//! `scripts/common.lua` lists the fields of each type. A shared claim or permit gets a fencing
//! token of at least the previous one plus one. A detached claim is stored like any other. A resume
//! replaces its claim token and label, and issues a fencing token if a string has none.
//!
//! # Hashes
//! A hash has the field `mode` with the value `write`, which blocks Redisson's read/write lock. A client
//! must ignore unknown fields, and delete the whole key when it removes the last claim. Some locks also
//! have helper keys, such as `lockkit:\xFFqueue{lockkit:job}`, which expire with their claims or waiters.
//!
//! # Chains
//! A chain is a hash even under the default layout. There are none with `names=raw` or an empty prefix.
//!
//! | Field | Value |
//! | --- | --- |
//! | `o:ID` | The number of claims. `ID` is 32 random hexadecimal digits that identify the client |
//! | `t:TOKEN`, one per claim | `EXPIRES:FENCE:SINCE:LABEL`, with the parts of a claim record |
//! | `f` | The highest fencing token |
//! | `mode` | `write` |
//!
//! The claim with the lowest fencing token holds the key, and the others wait. The key expires with its
//! last claim, and its release is published only when that one leaves. Before a claim is detached, the
//! others are removed, and its claim token replaces `ID`.
//!
//! # Claim records
//! On a server that evicts keys, each claim is copied to a hash without an expiry. Its name is built like
//! the channel's, with `record` instead of `wake`. Each field is a claim token, with the value
//! `EXPIRES:TYPE:MODE:FENCE:SINCE:LENGTH:` followed by the owner and the label.
//!
//! | Part | Meaning |
//! | --- | --- |
//! | `EXPIRES`, `SINCE` | The end of the lease and the time of the grant, in milliseconds of the server's Unix time |
//! | `TYPE` | The type of the lock's key: `string`, `hash` or `zset` |
//! | `MODE` | `x` (exclusive), `s` (shared), or `p` and the number of permits |
//! | `FENCE` | The fencing token, or 0 |
//! | `LENGTH` | The length of the owner in bytes. Only a hash has one |
//!
//! The sorted set `prefix`, 0xFF, `expiries` scores each record's key by the time at which to check it for
//! expired claims. A cluster has one such set per slot, whose name ends with the smallest decimal number of
//! that slot, in braces.

pub(crate) mod keys;
pub(crate) mod namespace;
pub(crate) mod records;
pub(crate) mod redisson;
pub(crate) mod reply;
pub(crate) mod scripts;
pub(crate) mod value;

pub(crate) use lockkit_core::support::redis_slot as slot;
