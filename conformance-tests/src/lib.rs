//! The conformance suite that every lockkit backend must pass, with server fixtures and chaos tests.
//!
//! To test a backend, implement [`Subject`] and pass it to [`main`] in a test target with `harness
//! = false`. Several backends in one target run concurrently.
//!
//! ```no_run
//! use std::sync::Arc;
//! use conformance_tests::{Subject, async_trait};
//! use lockkit_core::{DistributedLock, Memory, Result, url::ConnectUrl};
//!
//! struct InMemory;
//!
//! #[async_trait]
//! impl Subject for InMemory {
//!     fn name(&self) -> &'static str {
//!         "memory"
//!     }
//!     fn url(&self) -> &'static str {
//!         "memory:{space}"
//!     }
//!     async fn connect(&self, url: &ConnectUrl) -> Result<Arc<dyn DistributedLock>> {
//!         Ok(Arc::new(Memory::from_url(url)?))
//!     }
//!     fn processes(&self) -> Result<(), &'static str> {
//!         Err("the store lives in one process")
//!     }
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     conformance_tests::main(&[&InMemory])
//! }
//! ```
//!
//! Each case runs in its own process and key namespace, so that leaks can be counted exactly and a
//! hanging case can be killed.
//!
//! Two clients that both consider a lock held, or a fencing token out of order, fail a case at once.
//! If a case fails because a measured stall of the machine let a lease expire or a request time
//! out, it is repeated once with longer TTLs, and the repeat is reported. Only a timing run checks latency.
//!
//! A backend that needs [`servers`] starts them once for all cases, in [`Subject::start`].
//!
//! After the cases, every backend that supports several processes gets a short [chaos
//! test](histories). The `torture` subcommand runs a longer one, with faults of your choice:
//!
//! ```sh
//! cargo test --test suite -- torture lockfile --for 3m --faults killed,connections
//! ```
//!
//! | Environment variable | Effect |
//! | --- | --- |
//! | `LOCKKIT_URL_<NAME>` | Runs the backend `<NAME>` (upper case, `_` for `-`) against an external server. The suite then starts no servers and injects no server faults. `{space}` and `{dir}` are replaced by a unique name and directory for each case; if the URL has neither, [`Subject::placeholder`] is appended |
//! | `LOCKKIT_MYSQLD` | The path of a MySQL `mysqld` to use instead of MariaDB |
//! | `LOCKKIT_ZOOKEEPER_CLASSPATH` | The `java -cp` class path of a ZooKeeper server to use instead of Debian's. Other servers are found through `PATH` |
//! | `LOCKKIT_TIMING` | Makes the run a timing run, which enforces the [latency bounds](is_on_time). Use an idle machine |
//! | `LOCKKIT_TTL_FACTOR` | Multiplies the TTLs of the cases by this integer, for a slow or distant server |
//! | `LOCKKIT_UPDATE_RUNS` | Regenerates the backend's entries in `RUNS.md` instead of checking it |
//!
//! If the URL has hosts and ports, the suite also tests network partitions, slow stores and overload. It
//! delays each request of an acquire, a renewal and a release until a rival holds the key, which detects a
//! token comparison that is not atomic.
//!
//! # Adding a case
//! Cases are in `src/cases/`, and lockkit's own backend configurations in its `tests/backends/`. In the CI
//! tier, a case's tag decides where it runs:
//!
//! | Tag | What the case tests | Runs on |
//! | --- | --- | --- |
//! | `safety` | The main checks of exclusion, ownership, expiry and fencing token order | Every configuration |
//! | `progress` | That a slow store costs no lock | Every configuration |
//! | none | Other behaviour that a backend implements | One configuration of each store |
//! | `long` | A slow or costly case that checks no safety property | Nothing; only the full tier runs it |
//! | `engine` | Behaviour that `lockkit-core` implements for all backends | `simulated`: the in-memory backend on tokio's paused clock |
//!
//! The quick tier runs the default configuration of each store, Redlock and `simulated`. It leaves out the
//! `/batched` copies, and the cases tagged `heavy` unless they are also tagged `safety`. `LOCKKIT_SUITE`
//! selects `quick`, `rest`, `safety` or a store. `rest` is the remainder of the CI tier, but omits the
//! configurations with TLS or a login, and most pairs of stores in a migration. After a change to those, run
//! the part `conformance` or the tests of the store.
//!
//! A client forms batches only under load. The cases about waiting, cancellation and unknown outcomes
//! therefore have a `/batched` copy, whose client batches every request that it can. Other tests get such a
//! client from `lockkit_core::testing::batch_every_request`. Cases run concurrently on shared servers,
//! except that those that load a server heavily run last, one at a time on each backend.
//!
//! `src/cases/assertions.rs` describes which assertion to use. Outside a timing run, a latency bound allows
//! five more seconds, and measured stalls never count. A failed `expect` can be repeated, so check safety
//! before you unwrap the results of concurrent calls.
//!
//! After adding or renaming a case, run the suite with `LOCKKIT_UPDATE_RUNS=1`, and commit `RUNS.md` in
//! both this crate and `examples/lockfile`. One case starts `redis-server` as the resource that it
//! protects, and is skipped without that program. `CASES.md` maps the failure modes of other lock libraries
//! to their tests.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this is a test library: cases fail by panicking, and the runner prints results"
)]

// Each module imports only from those below it.
//
//   runner/        entry points, scheduling, leak check, verdicts, `RUNS.md`
//   cases/         the conformance cases
//   measure/       resource usage
//   tls_checks.rs  TLS checks that backends call from their own tests
//   fixture/       the backend under test, the context of a case, assertions, child processes,
//                  the lease log
//   histories/     chaos tests
//   servers/       real servers and the fault proxy
//   util/          temporary directories, stall detection, latency bounds, process isolation
pub mod cases;
pub mod faulty;
mod fixture;
pub mod histories;
pub mod measure;
mod runner;
pub mod servers;
pub mod tls_checks;
mod util;

pub use async_trait::async_trait;
pub use cases::case::{Case, Requirement};
pub use fixture::context::Test;
pub use fixture::eventually::{Limit, eventually};
pub use fixture::nested::assert_not_reentrant;
pub use fixture::simulated::Simulated;
pub use fixture::subject::{MidRunFault, Subject};
pub use runner::plan::Plan;
pub use runner::runs_table::table_matches_registry;
pub use runner::{main, main_with_filter, main_with_plan};
pub use util::isolation::passed_in_own_process;
pub use util::latency::is_on_time;
pub use util::stall::stall_time;
