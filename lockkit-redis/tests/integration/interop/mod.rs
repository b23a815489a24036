//! Interoperability with other lock libraries and with application data on the same server.

mod data;
mod redis_py;
mod redisson;
mod redisson_rw;
