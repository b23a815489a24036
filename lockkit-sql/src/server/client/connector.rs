//! Opens connections to the first configured server that accepts writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use lockkit_core::support::Outcome;
use lockkit_core::{BootInstant, Core, LeaseKind, Result};
use tokio::sync::Semaphore;

use super::candidate::Candidate;
use super::connection::{Connection, ServerProperties, SessionSettings};
use super::deployment::Report;
use super::deployment::probe::Queryable;
use super::hosts::Hosts;
use super::{deployment, mysql, postgres};
use crate::server::config::DriverOptions;
use crate::server::config::location::Location;
use crate::server::error::SqlError;
use crate::server::format::dialect::Dialect;

/// The minimum and maximum timeout of an optional deployment check (a check of the server's
/// configuration). The check is optional unless the client requires failover safety.
const CHECK_TIMEOUT: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));

/// How long new connections skip an optional deployment check after one has timed out.
const CHECK_BACKOFF_NANOS: u64 = 60_000_000_000;

const CHECK_INCOMPLETE: &str = "the check of the server's configuration did not complete, so \
                                warnings may be missing; run `lockkit doctor`";

const POOLED_RENEWALS: &str = "with synchronous standbys, a `for-update` renewal needs a second \
                               connection: locks are lost if holders use up the \
                               pooler's server pool; enlarge it, or use the strategy `table`";

/// The maximum number of concurrent optional checks. Further connections skip the check: its cost
/// grows with the number of sessions on the server, and it would only repeat the same warnings.
const CONCURRENT_CHECKS: usize = 3;

#[derive(Debug)]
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
    relaxed: bool,
    location: Location,
    core: Core,
}

impl Connector {
    /// `timeout` is the configured `connect_timeout`, which applies to each candidate.
    pub(crate) fn new(
        dialect: Dialect,
        candidates: Vec<Candidate>,
        timeout: Option<Duration>,
        relaxed: bool,
        location: Location,
        core: Core,
    ) -> Self {
        let (last_failure, pooled, next_check) = Default::default();
        let hosts = Arc::new(Hosts::new(candidates, timeout, core.clone()));
        let checks = Semaphore::new(CONCURRENT_CHECKS);
        Self { dialect, hosts, last_failure, pooled, next_check, checks, relaxed, location, core }
    }

    /// Connects to the first server that accepts writes, starting with the last one that did.
    pub(crate) async fn open(self: &Arc<Self>) -> Result<Box<Connection>, SqlError> {
        let mut conn = self.open_unchecked().await?;
        let pooled = conn.properties.pooled;
        if !self.verify(&mut *conn, pooled).await? {
            drop(conn);
            conn = self.open_unchecked().await?;
        }
        self.pooled.store(conn.properties.pooled, Ordering::Relaxed);
        self.warn_if_not_durable(&conn);
        Ok(conn)
    }

    /// The address of the current server, for messages.
    pub(crate) fn address(&self) -> &str {
        self.hosts.current().map_or("", |candidate| &candidate.name)
    }

    /// Records that a connection was closed, unresponsive or read-only.
    pub(super) fn record_failure(&self) {
        self.last_failure.store(BootInstant::now().as_nanos(), Ordering::Relaxed);
    }

    /// Whether another connection has failed since `conn` was last used.
    pub(super) fn has_failed_since(&self, conn: &Connection) -> bool {
        conn.last_used.as_nanos() < self.last_failure.load(Ordering::Relaxed)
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
        let lease = self.core.capabilities().lease;
        deployment::check(session, self.dialect, &self.location, lease).await
    }

    /// Checks the server and emits the warnings. Returns `false` if the check did not complete,
    /// which leaves `session` unusable. After a timeout, optional checks are skipped for a while.
    ///
    /// # Errors
    /// Only if the client requires failover safety and the check does not confirm it.
    pub(crate) async fn verify(
        &self,
        session: &mut impl Queryable,
        pooled: bool,
    ) -> Result<bool, SqlError> {
        let required = self.core.requires_failover_safety();
        let backs_off = BootInstant::now().as_nanos() < self.next_check.load(Ordering::Relaxed);
        let permit = self.checks.try_acquire();
        if !required && (backs_off || permit.is_err()) {
            return Ok(true);
        }
        // If an optional check times out, the caller must still have time to connect without it.
        let optional = (self.op_timeout() / 2).clamp(CHECK_TIMEOUT.0, CHECK_TIMEOUT.1);
        let limit = if required { self.hosts.timeout } else { optional };
        let checked = tokio::time::timeout(limit, self.check(session)).await.unwrap_or_else(|_| {
            let resume = BootInstant::now().as_nanos().saturating_add(CHECK_BACKOFF_NANOS);
            self.next_check.store(resume, Ordering::Relaxed);
            let text = format!("the replication check timed out after {limit:?}");
            Err(SqlError::not_sent(text))
        });
        match checked {
            Ok(report) => {
                let capabilities = self.core.capabilities();
                let for_update =
                    capabilities.lease == LeaseKind::Connection && capabilities.permits;
                if pooled && for_update && report.has_synchronous_standbys {
                    self.core.warn(POOLED_RENEWALS);
                }
                report
                    .publish(&self.core)
                    .map_err(|unmet| SqlError::from_error(&unmet, Outcome::Rejected))?;
            }
            Err(error) if required => return Err(error),
            Err(_) => {
                self.core.warn(CHECK_INCOMPLETE);
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn open_unchecked(self: &Arc<Self>) -> Result<Box<Connection>, SqlError> {
        let connector = Arc::clone(self);
        let handshake = move |address, options| Arc::clone(&connector).handshake(address, options);
        self.hosts.connect(handshake).await
    }

    async fn handshake(
        self: Arc<Self>,
        address: Arc<str>,
        options: DriverOptions,
    ) -> Result<Box<Connection>, SqlError> {
        let timeout = self.hosts.timeout;
        let open = async {
            match &options {
                DriverOptions::Postgres(options) => {
                    postgres::open(&address, options, self.relaxed, self.location.qualifier()).await
                }
                DriverOptions::MySql(options) => mysql::open(&address, options).await,
            }
        };
        match tokio::time::timeout(timeout, open).await {
            Ok(conn) => {
                let (driver, properties) = conn?;
                Ok(Box::new(Connection {
                    driver,
                    properties,
                    address,
                    runtime: None,
                    settings: SessionSettings::default(),
                    last_used: BootInstant::now(),
                }))
            }
            Err(_) => Err(SqlError::not_sent(format!(
                "connection to {address} timed out after {timeout:?}"
            ))),
        }
    }

    pub(crate) fn op_timeout(&self) -> Duration {
        self.core.op_timeout()
    }

    fn warn_if_not_durable(&self, conn: &Connection) {
        let ServerProperties { pooled, non_durable_commits, .. } = conn.properties;
        if !non_durable_commits || self.relaxed {
            return;
        }
        match self.dialect {
            // A direct connection has already enabled `synchronous_commit` for its session.
            Dialect::Postgres if pooled => self.core.warn(
                "the server acknowledges grants before they are on disk (synchronous_commit = \
                 off): after a crash, two clients can hold the same key; set it to `on` for this \
                 user",
            ),
            Dialect::Postgres => {}
            Dialect::MySql => self.core.warn(
                "the server acknowledges grants before they are on disk \
                 (innodb_flush_log_at_trx_commit is not 1): after a crash, two clients can hold \
                 the same key; set it to 1",
            ),
        }
    }
}
