//! Interop tests, in which lockkit shares a lock with Curator and kazoo.

mod curator;
mod kazoo;
mod peer;
