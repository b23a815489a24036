//! Tests of the Lua scripts, called directly without the lockkit client. Each test starts its own
//! server.

mod admin;
mod chains;
mod cost;
mod fixture;
mod foreign;
mod owners;
mod plain;
mod queue;
mod resume;
mod shared;
