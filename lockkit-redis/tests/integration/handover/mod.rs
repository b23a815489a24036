//! Handovers from a holder to a waiter: their cost in server commands, and their order.

mod children;
mod cost;
mod counters;
mod fairness;
mod monitor;
