//! Interoperability with other lock libraries and with application data on the same server.

mod data;
mod peer;
mod redis_py;
mod redisson;
mod redisson_channels;
mod redisson_client;
mod redisson_rw;
mod redsync;
