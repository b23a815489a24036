//! Opens connections to the first configured server that accepts writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use lockkit_core::support::{Outcome, rounded};
use lockkit_core::{BootInstant, Core, Deadline, Result};
use tokio::sync::Semaphore;

use super::activity::LastProbe;
use super::candidate::Candidate;
use super::latest_check::LatestCheck;
use super::latest_incarnation::LatestIncarnation;
use super::search::Hosts;
use super::survey::Survey;
use crate::common::table::TableName;
use crate::server::config::DriverOptions;
use crate::server::deployment;
use crate::server::deployment::identity::{CurrentStore, Identity};
use crate::server::deployment::{Report, Usage};
use crate::server::driver::connection::{Connection, Purpose, SessionSettings};
use crate::server::driver::named_statements::NamedStatements;
use crate::server::driver::probe::Queryable;
use crate::server::driver::refusal::Refusals;
use crate::server::driver::{mysql, postgres};
use crate::server::error::{SqlError, response_timeout};
use crate::server::format::dialect::Dialect;

/// The minimum and maximum timeout of an optional deployment check (a check of the server's
/// configuration). The check is optional unless the client requires failover safety.
const CHECK_TIMEOUT: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));

/// How long new connections skip an optional deployment check after one has timed out.
const CHECK_BACKOFF_NANOS: u64 = 60_000_000_000;

const CHECK_INCOMPLETE: &str = "the check of the server's configuration did not complete, so \
                                warnings may be missing; run `lockkit doctor`";

/// The maximum number of concurrent optional checks. Further connections skip the check: its cost
/// grows with the number of sessions on the server, and it would only repeat the same warnings.
const CONCURRENT_CHECKS: usize = 3;

/// The result of [`Connector::verify`].
pub(crate) enum Verified {
    Complete(Identity),
    Skipped,
    /// The session is unusable.
    Interrupted,
}

pub(crate) struct Connector {
    pub(crate) dialect: Dialect,
    hosts: Arc<Hosts>,
    /// When a connection last turned out to be unusable, as [`BootInstant::as_nanos`].
    last_failure: AtomicU64,
    /// Whether the last connection was made to a pooler.
    pooled: AtomicBool,
    /// When optional deployment checks resume, as [`BootInstant::as_nanos`].
    next_check: AtomicU64,
    /// One permit for each optional check in progress.
    checks: Semaphore,
    store: CurrentStore,
    pub(super) survey: Survey,
    pub(crate) latest_check: LatestCheck,
    pub(crate) latest_incarnation: LatestIncarnation,
    usage: Usage,
    pub(super) last_probe: LastProbe,
    /// How long the last handshake took, in nanoseconds.
    last_handshake: AtomicU64,
    pub(crate) core: Core,
}

impl Connector {
    /// `timeout` is the configured `connect_timeout`, which applies to each candidate.
    pub(crate) fn new(
        dialect: Dialect,
        candidates: Vec<Candidate>,
        timeout: Option<Duration>,
        usage: Usage,
        core: Core,
    ) -> Self {
        Self {
            dialect,
            hosts: Arc::new(Hosts::new(candidates, timeout, core.clone())),
            last_failure: AtomicU64::new(0),
            pooled: AtomicBool::new(false),
            next_check: AtomicU64::new(0),
            checks: Semaphore::new(CONCURRENT_CHECKS),
            store: CurrentStore::default(),
            survey: Survey::default(),
            latest_check: LatestCheck::default(),
            latest_incarnation: LatestIncarnation::default(),
            usage,
            last_probe: LastProbe::default(),
            last_handshake: AtomicU64::new(0),
            core,
        }
    }

    /// Connects to the first server that accepts writes, starting with the last one that did.
    pub(crate) async fn open(self: &Arc<Self>) -> Result<Box<Connection>, SqlError> {
        let mut conn = self.open_unchecked().await?;
        let pooled = conn.properties.pooled;
        match self.verify(&mut *conn, pooled).await? {
            Verified::Complete(identity) => {
                let several = self.has_several_hosts();
                let followed = self.store.follow(&conn.address, several, identity, &self.core);
                followed
                    .inspect_err(|_| conn.refusals.pass_over_host())
                    .map_err(|error| unmet(&error))?;
            }
            Verified::Skipped => self.read_incarnation(&mut conn).await?,
            Verified::Interrupted => {
                drop(conn);
                conn = self.open_unchecked().await?;
                self.read_incarnation(&mut conn).await?;
            }
        }
        if self.has_several_hosts() && self.core.requires_failover_safety() {
            self.survey.require_one_writer(self).await.map_err(|error| unmet(&error))?;
        }
        self.pooled.store(conn.properties.pooled, Ordering::Relaxed);
        Ok(conn)
    }

    /// Unlike the check, this is not optional, because the connection may be the first to a new primary.
    async fn read_incarnation(&self, conn: &mut Connection) -> Result<(), SqlError> {
        let limit = self.hosts.timeout.max(self.core.silence_limit());
        let read = deployment::read_incarnation(conn, self.dialect, &self.usage);
        let found = self.core.handshake(None, limit, read).await;
        let found = found.map_err(|_| response_timeout(self.address(), limit));
        let found = found.flatten().map_err(|error| error.with_outcome(Outcome::NotSent))?;
        self.latest_incarnation.record(found, false);
        Ok(())
    }

    /// Whether the first checks have ended, and nothing keeps the client from granting locks.
    pub(crate) fn is_approved(&self) -> bool {
        self.latest_check.has_ended()
            && self.survey.is_settled(self)
            && self.check_refusals().is_ok()
    }

    /// Fails if the latest checks of the server and of the hosts forbid new locks.
    pub(crate) fn check_refusals(&self) -> Result<()> {
        self.latest_check.check_refusals(&self.core)?;
        self.survey.check_refusals(&self.core)
    }

    /// See [`Survey::refresh`]. The client must have connected, so that a rejected login is not
    /// repeated on every host.
    pub(crate) async fn compare_hosts(self: &Arc<Self>, deadline: Deadline) {
        self.survey.refresh(self, deadline).await;
    }

    /// Connects to `candidate`, without checking it or making it current.
    pub(super) async fn open_host(
        self: &Arc<Self>,
        candidate: &Candidate,
        purpose: Purpose,
    ) -> Result<Box<Connection>, SqlError> {
        let (address, options) = candidate.options(&self.core, self.hosts.timeout).await?;
        Arc::clone(self).handshake(address, options, purpose).await
    }

    pub(super) fn candidates(&self) -> &[Candidate] {
        self.hosts.candidates()
    }

    pub(super) fn has_several_hosts(&self) -> bool {
        self.candidates().len() > 1
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        self.hosts.timeout
    }

    /// Whether the server has ever accepted a login.
    pub(crate) fn has_connected(&self) -> bool {
        self.last_handshake.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn table(&self) -> &TableName {
        &self.usage.location.table
    }

    /// The address of the current server, for messages.
    pub(crate) fn address(&self) -> &str {
        self.hosts.current().map_or("", |candidate| &candidate.name)
    }

    /// Records that a connection was closed, unresponsive or read-only.
    pub(crate) fn record_failure(&self) {
        self.last_failure.store(BootInstant::now().as_nanos(), Ordering::Relaxed);
    }

    /// Whether a connection has failed since `time`.
    pub(crate) fn has_failed_since(&self, time: BootInstant) -> bool {
        time.as_nanos() < self.last_failure.load(Ordering::Relaxed)
    }

    /// See [`Hosts::is_superseded`].
    pub(crate) fn is_superseded(&self, conn: &Connection) -> bool {
        self.hosts.is_superseded(conn)
    }

    /// Whether the last connection was made to a transaction pooler.
    pub(crate) fn is_pooled(&self) -> bool {
        self.pooled.load(Ordering::Relaxed)
    }

    /// The options for a `LISTEN` connection, or `None` where notifications do not work.
    pub(crate) async fn listener_options(&self) -> Option<sqlx::postgres::PgConnectOptions> {
        if self.is_pooled() {
            return None;
        }
        let candidate = self.hosts.current()?;
        match &candidate.options(&self.core, self.hosts.timeout).await.ok()?.1 {
            DriverOptions::Postgres(options) => Some(postgres::base_options(options)),
            DriverOptions::MySql(_) => None,
        }
    }

    /// Checks the configuration of the server that `session` is connected to.
    pub(crate) async fn check(&self, session: &mut impl Queryable) -> Result<Report, SqlError> {
        deployment::check(session, self.dialect, &self.usage, self.is_pooled()).await
    }

    /// Checks the server and emits the warnings. After a timeout, optional checks are skipped for a
    /// while.
    ///
    /// # Errors
    /// Only if the client requires failover safety and the check does not confirm it.
    pub(crate) async fn verify(
        &self,
        session: &mut impl Queryable,
        pooled: bool,
    ) -> Result<Verified, SqlError> {
        let required = self.core.requires_failover_safety();
        let backs_off = BootInstant::now().as_nanos() < self.next_check.load(Ordering::Relaxed);
        let permit = self.checks.try_acquire();
        if !required && (backs_off || permit.is_err()) {
            return Ok(Verified::Skipped);
        }
        // If an optional check times out, the caller must still have time to connect without it.
        let optional = (self.op_timeout() / 2).clamp(CHECK_TIMEOUT.0, CHECK_TIMEOUT.1);
        let limit = if required { self.hosts.timeout } else { optional };
        // Each statement has at least as long as the whole handshake took.
        let limit = limit.max(Duration::from_nanos(self.last_handshake.load(Ordering::Relaxed)));
        let check = deployment::check(session, self.dialect, &self.usage, pooled);
        let checked = self.core.handshake(None, limit, check).await.unwrap_or_else(|_| {
            let resume = BootInstant::now().as_nanos().saturating_add(CHECK_BACKOFF_NANOS);
            self.next_check.store(resume, Ordering::Relaxed);
            let text = format!("the replication check timed out after {limit:.1?}");
            Err(SqlError::not_sent(text))
        });
        match checked {
            Ok(report) => {
                // Recorded first, because an attempt waits only for the end of the check.
                self.latest_incarnation.record(report.incarnation, true);
                self.latest_check.record(&report);
                report.publish(&self.core).map_err(|error| unmet(&error))?;
                Ok(Verified::Complete(report.identity))
            }
            Err(error) if required => Err(error),
            Err(_) => {
                self.core.warn(CHECK_INCOMPLETE);
                self.latest_check.record_failure();
                Ok(Verified::Interrupted)
            }
        }
    }

    pub(super) async fn open_unchecked(self: &Arc<Self>) -> Result<Box<Connection>, SqlError> {
        let connector = Arc::clone(self);
        let purpose = if self.core.is_read_only() { Purpose::Reporting } else { Purpose::Locking };
        let handshake =
            move |address, options| Arc::clone(&connector).handshake(address, options, purpose);
        let connector = Arc::clone(self);
        let compare = move || connector.survey.restart(&connector);
        self.hosts.connect(handshake, compare).await
    }

    async fn handshake(
        self: Arc<Self>,
        address: Arc<str>,
        options: DriverOptions,
        purpose: Purpose,
    ) -> Result<Box<Connection>, SqlError> {
        let Usage { location, relaxed, .. } = &self.usage;
        let open = async {
            match &options {
                DriverOptions::Postgres(options) => {
                    postgres::open(&address, options, *relaxed, location, purpose).await
                }
                DriverOptions::MySql(options) => {
                    mysql::open(&address, options, &location.table, purpose).await
                }
            }
        };
        let login = match &options {
            DriverOptions::Postgres(options) => options.get_username(),
            DriverOptions::MySql(options) => options.get_username(),
        };
        let started = BootInstant::now();
        let step_limit = self.hosts.timeout.max(self.core.silence_limit());
        let opened = self.core.handshake(self.hosts.explicit_timeout(), step_limit, open).await;
        let (driver, properties) = opened.map_err(|timeout| {
            let timeout = rounded(timeout);
            SqlError::not_sent(format!("connection to {address} timed out after {timeout:?}"))
        })??;

        if properties.is_primary {
            self.core.record_store_clock(properties.clock);
        }
        let took = BootInstant::now().as_nanos().saturating_sub(started.as_nanos());
        self.last_handshake.store(took, Ordering::Relaxed);
        Ok(Box::new(Connection {
            driver,
            properties,
            address,
            core: self.core.clone(),
            settings: SessionSettings::default(),
            named_statements: NamedStatements::default(),
            refusals: Refusals::default(),
            login: login.into(),
            opened: started,
            is_reused: false,
        }))
    }

    pub(crate) fn op_timeout(&self) -> Duration {
        self.core.op_timeout()
    }
}

/// Converts the error for a requirement that the deployment does not meet.
pub(crate) fn unmet(error: &lockkit_core::Error) -> SqlError {
    SqlError::from_error(error, Outcome::Rejected)
}
