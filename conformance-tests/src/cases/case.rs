//! The definition of a case, and the capabilities that it requires.

use std::fmt;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use lockkit_core::{Capabilities, Capability, LeaseKind, Mode};

use crate::fixture::context::Test;
use crate::fixture::network;
use crate::fixture::simulated::Simulated;
use crate::fixture::subject::Subject;
use crate::servers::{self, clock};

pub(crate) type CaseFuture = Pin<Box<dyn Future<Output = ()>>>;

/// A requirement that a backend must meet for a case to apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Requirement {
    /// Fencing tokens.
    Fenced,
    /// A FIFO queue in the store.
    Fair,
    /// Shared mode.
    Shared,
    /// Semaphore permits.
    Permits,
    /// Inspection of the holder.
    Inspection,
    /// Forced release.
    ForcedRelease,
    /// Leases that expire after a TTL.
    Expires,
    /// Claims that stay in the store for `min_hold` after the process has exited.
    Linger,
    /// Thousands of concurrent claims, which rules out one connection per claim.
    ManyClaims,
    /// Release notifications.
    Push,
    /// A store that other processes can reach.
    Processes,
    /// A URL that lists every server by host and port, so that proxies can be inserted.
    Network,
    /// Re-entrancy that is limited to one client.
    LocalReentrancy,
    /// Re-entrancy across clients and processes.
    StoredReentrancy,
    /// The URL parameter `connect_timeout`.
    ConnectTimeout,
    /// Watermarks and the URL parameter `fence_offset`.
    Migration,
    /// Watermarks, which also record the runs of a job.
    Watermarks,
    /// Hand-off of a claim to another client.
    Detach,
    /// Batches of concurrent acquires and releases.
    Batches,
    /// Claims that follow another one of their client without a request.
    Chains,
}

impl Requirement {
    /// Returns why `subject` at `url` does not meet this requirement, or `None` if it does.
    pub fn unmet(
        self,
        subject: &dyn Subject,
        capabilities: &Capabilities,
        url: &str,
    ) -> Option<String> {
        let capability = match self {
            Self::Fenced => Capability::Fenced,
            Self::Fair => Capability::Fair,
            Self::Shared => Capability::Shared,
            Self::Permits => Capability::Permits,
            Self::Inspection => Capability::Inspection,
            Self::ForcedRelease => Capability::ForcedRelease,
            Self::StoredReentrancy => Capability::StoredReentrancy,
            Self::Detach => Capability::Detach,
            Self::Push => match subject.notifications() {
                Ok(()) => Capability::Push,
                Err(why) => return Some(why.to_owned()),
            },
            Self::Linger if capabilities.lease == LeaseKind::Expires => {
                return (!capabilities.linger).then(|| "no `linger`".to_owned());
            }
            Self::Expires | Self::Linger => {
                return (capabilities.lease != LeaseKind::Expires)
                    .then(|| "no expiring leases".to_owned());
            }
            Self::Batches => return (!capabilities.forms_batches).then(|| "no batches".to_owned()),
            Self::Chains => return (!capabilities.forms_chains).then(|| "no chains".to_owned()),
            Self::ManyClaims => {
                let per_claim = capabilities.lease == LeaseKind::Connection;
                return per_claim.then(|| "a connection for each claim".to_owned());
            }
            Self::Network => {
                let has_addresses =
                    subject.has_fixed_addresses() && network::addresses(url).is_some();
                return (!has_addresses).then(|| "no fixed server addresses".to_owned());
            }
            Self::ConnectTimeout => {
                return (!subject.has_connect_timeout()).then(|| "no `connect_timeout`".to_owned());
            }
            Self::Migration => {
                let missing = "no watermarks or `fence_offset`";
                return (!subject.supports_migration()).then(|| missing.to_owned());
            }
            Self::Watermarks => {
                return (!subject.has_watermarks()).then(|| "no watermarks".to_owned());
            }
            Self::Processes => return subject.processes().err().map(str::to_owned),
            Self::LocalReentrancy => {
                return capabilities
                    .has(Capability::StoredReentrancy)
                    .then(|| "owners re-enter from other clients".to_owned());
            }
        };
        (!capabilities.has(capability)).then(|| format!("no {capability}"))
    }
}

/// Where a [`Plan`](crate::Plan) runs a case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Exclusion, ownership, expiry or token order: on every strategy and topology.
    Safety,
    /// Progress on a slow store: on every strategy and topology.
    Progress,
    /// A slow case that checks no safety property: only where a plan runs all cases.
    Long,
    /// Other behaviour that a backend implements: once on each store.
    Store,
    /// Behaviour that `lockkit-core` implements in the same way for all backends, and that
    /// simulated time can show.
    Engine,
}

/// A test of one behaviour that backends must provide.
#[derive(Clone)]
pub struct Case {
    name: String,
    needs: Vec<Requirement>,
    heavy: bool,
    scope: Scope,
    /// Finds a program or library that the case needs.
    find_tool: Option<fn() -> servers::Result<PathBuf>>,
    run: Arc<dyn Fn(Test) -> CaseFuture + Send + Sync>,
}

impl Case {
    pub(crate) fn new(
        name: String,
        needs: &[Requirement],
        run: impl Fn(Test) -> CaseFuture + Send + Sync + 'static,
    ) -> Self {
        Self {
            name,
            needs: needs.to_vec(),
            heavy: false,
            scope: Scope::Store,
            find_tool: None,
            run: Arc::new(run),
        }
    }

    /// Creates one case per mode, each of which also requires support for its mode.
    pub(crate) fn for_modes(
        name: &str,
        needs: &[Requirement],
        run: impl Fn(Test, Mode) -> CaseFuture + Send + Sync + Copy + 'static,
    ) -> Vec<Self> {
        let permit = Mode::Permit { limit: std::num::NonZeroU32::MIN };
        let modes = [
            ("exclusive", Mode::Exclusive, None),
            ("shared", Mode::Shared, Some(Requirement::Shared)),
            ("permit", permit, Some(Requirement::Permits)),
        ];
        let case = |(suffix, mode, need): (&str, Mode, Option<Requirement>)| {
            let needs: Vec<_> = needs.iter().copied().chain(need).collect();
            Self::new(format!("{name}/{suffix}"), &needs, move |t| run(t, mode))
        };
        modes.into_iter().map(case).collect()
    }

    /// Returns a copy of this case in which every acquire, renewal and release takes the batch path.
    /// There is none if the case needs no store, has no exclusive claim, or forms batches by its own
    /// load.
    pub(crate) fn batched(&self) -> Option<Self> {
        let is_exclusive = !self
            .needs
            .iter()
            .any(|need| matches!(need, Requirement::Shared | Requirement::Permits));
        if self.scope == Scope::Engine || !is_exclusive || self.heavy {
            return None;
        }
        let original = Arc::clone(&self.run);
        let run = move |test: Test| -> CaseFuture {
            let original = Arc::clone(&original);
            Box::pin(async move {
                test.batch_every_request().await;
                original(test).await;
            })
        };
        Some(Self {
            name: format!("{}/batched", self.name),
            needs: [&self.needs[..], &[Requirement::Batches]].concat(),
            run: Arc::new(run),
            ..self.clone()
        })
    }

    pub(crate) fn heavy(self) -> Self {
        Self { heavy: true, ..self }
    }

    pub(crate) fn safety(self) -> Self {
        Self { scope: Scope::Safety, ..self }
    }

    pub(crate) fn progress(self) -> Self {
        Self { scope: Scope::Progress, ..self }
    }

    pub(crate) fn long(self) -> Self {
        Self { scope: Scope::Long, ..self }
    }

    pub(crate) fn engine(self) -> Self {
        Self { scope: Scope::Engine, ..self }
    }

    pub(crate) fn faketime(self) -> Self {
        Self { find_tool: Some(clock::faketime), ..self }
    }

    pub(crate) fn redis_server(self) -> Self {
        Self { find_tool: Some(servers::Redis::find_program), ..self }
    }

    pub(crate) fn scope(&self) -> Scope {
        self.scope
    }

    /// Returns what this machine lacks to run the case.
    pub(crate) fn missing_tool(&self) -> Option<String> {
        self.find_tool?().err().map(|missing| missing.to_string())
    }

    /// Returns the name: `group::case`, followed by `/mode` if the case runs once per mode, and by
    /// `/batched` if all its requests take the batch path.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the requirements that a backend must meet.
    pub fn needs(&self) -> &[Requirement] {
        &self.needs
    }

    /// Returns whether the case creates enough load to disturb the timing of concurrent cases.
    pub fn is_heavy(&self) -> bool {
        self.heavy
    }

    /// Returns whether the case is one of the main checks of exclusion, ownership, expiry and
    /// fencing token order.
    pub fn is_safety(&self) -> bool {
        self.scope == Scope::Safety
    }

    /// Returns why the case does not apply to `subject`, or `None` if it does.
    pub(crate) fn unmet(
        &self,
        subject: &dyn Subject,
        capabilities: &Capabilities,
        url: &str,
    ) -> Option<String> {
        if Simulated::is(subject) && self.scope != Scope::Engine {
            return Some("not an engine case".to_owned());
        }
        let unmet = self.needs.iter().filter_map(|need| need.unmet(subject, capabilities, url));
        let unmet: Vec<_> = unmet.collect();
        (!unmet.is_empty()).then(|| unmet.join(", "))
    }

    pub(crate) fn run(&self, test: Test) -> CaseFuture {
        (self.run)(test)
    }
}

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Case")
            .field("name", &self.name)
            .field("needs", &self.needs)
            .finish_non_exhaustive()
    }
}

/// Returns a mode that conflicts with `mode`: exclusive for a reader, otherwise `mode` itself.
pub(crate) fn conflicting_mode(mode: Mode) -> Mode {
    if mode == Mode::Shared { Mode::Exclusive } else { mode }
}

/// Defines `cases()` for a group of cases.
///
/// An entry `name [Need Need] tag tag;` registers `async fn name(t: Test)`. With `name(modes)`, it
/// registers `async fn name(t: Test, mode: Mode)` once per mode. The brackets list `Requirement` variants;
/// the case is skipped on a backend that does not meet all of them.
///
/// Four tags set the [`Scope`], which selects the backends that run the case by default. A case with
/// none of them runs on the backends in `Plan::store_cases` and `Plan::all_cases`.
///
/// - `safety`: tests exclusion, ownership, expiry or fencing token order. Runs on every backend. A
///   failed assertion is never repeated, unless it is marked as `assertions.rs` describes.
/// - `progress`: tests that a slow store costs no lock. Runs on every backend.
/// - `long`: is slow or costly, and checks no safety property. Runs only on `Plan::all_cases`.
/// - `engine`: tests backend-independent code in `lockkit-core`. Runs only on `Plan::all_cases`. It
///   must also pass in simulated time, so it cannot use threads, processes or the real clock.
///
/// Three more tags describe what the case needs from the machine:
///
/// - `heavy`: creates high load, so it runs last and has its servers to itself.
/// - `faketime`: needs libfaketime, and is skipped if that library is missing.
/// - `redis_server`: starts a Redis server as its resource, and is skipped if that program is missing.
macro_rules! case_group {
    ($group:literal; $($name:ident $(($modes:ident))? $([$($need:ident)*])? $($tag:ident)* ;)*) => {
        pub(super) fn cases() -> Vec<$crate::cases::case::Case> {
            let mut cases = Vec::new();
            $({
                let needs = &[$($($crate::cases::case::Requirement::$need),*)?];
                let name = concat!($group, "::", stringify!($name));
                let variants = case_group!(@make name needs $name $($modes)?);
                cases.extend(variants.into_iter()$(.map($crate::cases::case::Case::$tag))*);
            })*
            cases
        }
    };
    (@make $text:ident $needs:ident $name:ident) => {
        [$crate::cases::case::Case::new($text.to_owned(), $needs, |t| Box::pin($name(t)))]
    };
    (@make $text:ident $needs:ident $name:ident modes) => {
        $crate::cases::case::Case::for_modes($text, $needs, |t, mode| Box::pin($name(t, mode)))
    };
}
pub(crate) use case_group;
