//! Integration tests of the `lockkit` facade.

#![cfg(test)] // Lets clippy treat helper functions as test code.

mod any_executor;
mod arc_dyn;
mod capabilities;
#[cfg(feature = "config")]
mod config;
mod connect;
mod crypto_providers;
#[cfg(feature = "cp")]
mod fencing;
#[cfg(all(feature = "schedule", feature = "testing"))]
mod fleet;
mod full_disk;
#[cfg(feature = "testing")]
mod interleavings;
mod layering;
mod migration;
#[cfg(all(feature = "redis", feature = "cp", feature = "postgres", feature = "mysql"))]
mod migration_servers;
#[cfg(feature = "testing")]
mod named_locks;
#[cfg(feature = "testing")]
mod recipe_failures;
mod registry;
#[cfg(all(feature = "redis", feature = "postgres"))]
mod replacing;
#[cfg(all(feature = "schedule", feature = "testing"))]
mod schedule;
#[cfg(feature = "testing")]
mod secrets;
#[cfg(all(feature = "redis", feature = "postgres"))]
mod several_keys;
mod stop_margin;
#[cfg(feature = "testing")]
mod test_lock;
#[cfg(all(feature = "tracing", feature = "blocking"))]
mod traces;
mod url_forms;
mod url_properties;
mod wrapper;
