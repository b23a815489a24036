//! Applies the grace period to a database, and keeps the record of its incarnations.
//!
//! Each new connection reads the incarnation. The first attempt after a change stores its sighting and
//! reads the earlier ones, in one request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lockkit_core::support::{Finding, GracePeriod, Incarnation, Outcome, Sighting};
use lockkit_core::{BootInstant, Deadline, Result};
use tokio::sync::Mutex;

use crate::server::client::Client;
use crate::server::config::options::SqlOptions;
use crate::server::deployment::incarnation::{Found, Records};
use crate::server::driver::connection::{Request, Row};
use crate::server::error::{Code, SqlErrorExt};
use crate::server::format::sightings;
use crate::server::pool::PooledConnection;
use crate::server::watermark::Watermarks;

/// How often a sighting is sent if the table is missing, a connection is closed, or other clients conflict.
const MAX_ATTEMPTS: u32 = 4;

/// The grace period of one client.
pub(crate) struct Grace {
    client: Arc<Client>,
    watermarks: Arc<Watermarks>,
    period: GracePeriod,
    /// A client whose locks need no table creates none.
    may_create_table: bool,
    /// Locked while a sighting is being stored, which concurrent attempts share.
    storing: Mutex<()>,
    /// Whether the server has rejected the last sighting.
    was_rejected: AtomicBool,
}

impl Grace {
    pub(crate) fn new(
        client: Arc<Client>,
        watermarks: Arc<Watermarks>,
        options: &SqlOptions,
    ) -> Self {
        let core = &client.connector.core;
        core.set_grace_period(options.grace_period.unwrap_or(core.settings().ttl));
        Self {
            period: GracePeriod::new(core),
            client,
            watermarks,
            may_create_table: options.migrate && options.fences,
            storing: Mutex::default(),
            was_rejected: AtomicBool::new(false),
        }
    }

    /// Whether [`settle`](Self::settle) must precede the next [`check`](Self::check).
    pub(crate) fn has_news(&self) -> bool {
        self.client.connector.latest_incarnation.pending().is_some()
    }

    /// See [`GracePeriod::check`].
    pub(crate) fn check(&self) -> Result<()> {
        self.period.check().map_err(|error| error.context(self.client.connector.address()))
    }

    /// Handles the incarnations that new connections have found. `connect` provides a connection.
    ///
    /// # Errors
    /// If the server is unavailable. A record that the user may not write is only a lack of evidence.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub(crate) async fn settle<F>(&self, connect: impl Fn() -> F, deadline: Deadline) -> Result<()>
    where
        F: Future<Output = Result<PooledConnection>>,
    {
        let latest = &self.client.connector.latest_incarnation;
        let settle = async {
            let _storing = self.storing.lock().await;
            while let Some((found, at)) = latest.pending() {
                let is_needed = self.client.connector.core.grace_period().is_some();
                if is_needed && !self.period.knows(&found.incarnation) {
                    let stored = match self.store(&found, &connect, deadline).await {
                        Err(error) if error.is_retryable() => return Err(error),
                        stored => stored.ok().flatten(),
                    };
                    self.was_rejected.store(stored.is_none(), Ordering::Relaxed);
                    self.period.observe(&aged(found.incarnation, at), &stored.unwrap_or_default());
                }
                latest.settle(at);
            }
            Ok(())
        };
        self.client.within(deadline, settle).await
    }

    /// Returns all sightings, or `None` if the table is out of reach.
    async fn store<F>(
        &self,
        found: &Found,
        connect: impl Fn() -> F,
        deadline: Deadline,
    ) -> Result<Option<Vec<Sighting>>>
    where
        F: Future<Output = Result<PooledConnection>>,
    {
        let client = &self.client;
        let table = client.connector.table();
        let store = sightings::store(client.dialect, table, &found.incarnation.sighting());
        let mut is_missing = match found.records {
            Records::Denied => return Ok(None),
            Records::Missing => true,
            Records::Unobstructed => false,
        };

        let mut attempts = 0;
        loop {
            if is_missing {
                if !self.may_create_table {
                    return Ok(None);
                }
                self.watermarks.create_table(&connect, deadline).await?;
            }
            let request = Request::Statement(&store, &[]);
            let error = match connect().await?.send_watched(request).await {
                Ok(result) => return Ok(Some(decode(&result.rows))),
                Err(error) => error,
            };

            attempts += 1;
            is_missing = error.code == Some(Code::MissingTable);
            let can_succeed =
                is_missing || error.is_transient() || error.outcome == Outcome::NotSent;
            if !can_succeed || attempts == MAX_ATTEMPTS {
                return Err(error.into());
            }
        }
    }

    /// Reports to `doctor` whether a change of the server that has reported `found` would be detected.
    pub(crate) async fn diagnose(&self, found: Option<Found>, deadline: Deadline) -> Finding {
        let core = &self.client.connector.core;
        let Some(found) = found else {
            let cause = "the server does not report its identity to this user";
            let remedy = "keep the default privileges on the server's information functions";
            return core.grace_period_finding(Some((cause, remedy)));
        };
        if !self.was_rejected.load(Ordering::Relaxed) && self.is_recorded(&found, deadline).await {
            return core.grace_period_finding(None);
        }
        let remedy = format!(
            "the first lock adds one, if the table `{}` exists or can be created, and the user may \
             read and write it",
            self.client.connector.table().watermarks()
        );
        core.grace_period_finding(Some(("the database has no record of this server", &remedy)))
    }

    async fn is_recorded(&self, found: &Found, deadline: Deadline) -> bool {
        if found.records == Records::Missing {
            return false;
        }
        let client = &self.client;
        let text = sightings::read(client.dialect, client.connector.table());
        let name = found.incarnation.sighting().name();
        let result = client.query(&text, deadline).await;
        result.is_ok_and(|result| decode(&result.rows).iter().any(|stored| stored.name() == name))
    }
}

/// Adds the time since `incarnation` was read `at`.
fn aged(incarnation: Incarnation, at: BootInstant) -> Incarnation {
    let elapsed = BootInstant::now().since(at);
    Incarnation {
        now: incarnation.now.saturating_add(elapsed),
        uptime: incarnation.uptime.saturating_add(elapsed),
        primary_for: incarnation.primary_for.saturating_add(elapsed),
        ..incarnation
    }
}

/// Skips the rows that are no sightings.
fn decode(rows: &[Row]) -> Vec<Sighting> {
    let decode = |row: &Row| {
        let value = row.int(1).ok()?.try_into().ok()?;
        let name = hex::decode(&*row.ascii(0).ok()?).ok()?;
        Sighting::parse(str::from_utf8(name.strip_prefix(sightings::PREFIX)?).ok()?, value)
    };
    rows.iter().filter_map(decode).collect()
}
