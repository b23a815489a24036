//! Behaviour under contention, server and network faults, and external changes to nodes.

mod authority;
mod batches;
mod connections;
mod contention;
mod deployment;
mod disconnects;
mod ensemble;
mod external_changes;
mod fixture;
mod foreign_recipes;
mod inherited_acls;
mod limits;
mod logging;
mod permissions;
mod permits;
mod raw_names;
mod rotation;
mod sequence_overflow;
mod sessions;
mod tls;
mod uncontended;
mod watermarks;
