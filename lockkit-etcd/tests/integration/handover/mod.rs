//! Passing a lock from holder to waiter: the load on the server, and the order of grants.

mod children;
mod cost;
mod counters;
mod fairness;
mod fixture;
