//! Finds out whether a request without a response is lost, or whether the server is still running it.
//!
//! A *probe* lists the server's statements on a temporary connection. Session IDs would not work behind
//! a pooler, so a statement is recognized by the name of the table and by its age. A probe proves a
//! request lost only if it could have seen it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use lockkit_core::support::{Liveness, Outcome, step_by_step};
use lockkit_core::{BootInstant, Deadline, until_handed_off};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::connector::Connector;
use crate::server::driver::connection::Connection;
use crate::server::driver::probe::Queryable;
use crate::server::error::SqlError;
use crate::server::format::dialect::{Dialect, MAX_ROW_WAIT};

/// The minimum time for which a response is still awaited after a probe has missed its request.
const MIN_GRACE: Duration = Duration::from_millis(20);

/// MySQL counts the age of a statement in whole seconds.
const AGE_RESOLUTION: Duration = Duration::from_secs(1);

/// The time that a statement is always allowed from being sent until it starts on the server.
const START_DELAY: Duration = Duration::from_millis(250);

/// By how much PostgreSQL's age of a statement can exceed the client's, because it is rounded.
const AGE_ERROR: Duration = Duration::from_millis(20);

/// A request that no probe can see is given up after this long, or a connection that a firewall has
/// dropped would count against the pool for good.
const MAX_UNSEEN: Duration = Duration::from_secs(240);

/// Where and when a request was sent.
#[derive(Debug, Clone)]
pub(crate) struct SentRequest {
    pub(crate) at: BootInstant,
    login: Arc<str>,
    address: Arc<str>,
}

impl SentRequest {
    pub(crate) fn on(conn: &Connection) -> Self {
        let login = Arc::clone(&conn.login);
        Self { at: BootInstant::now(), login, address: Arc::clone(&conn.address) }
    }
}

/// The latest probe, which all requests of a client share. It is locked while a probe runs.
pub(super) type LastProbe = Arc<Mutex<Option<Probe>>>;

#[derive(Debug)]
pub(super) struct Probe {
    started: BootInstant,
    finished: BootInstant,
    /// `None` if the server did not respond.
    sessions: Option<Sessions>,
}

#[derive(Debug)]
struct Sessions {
    /// The ages of the statements on the client's tables, unless they wait for a lock's holder.
    running: Vec<Duration>,
    /// The ages of those that wait for a row in PostgreSQL.
    row_waits: Vec<Duration>,
    hidden: Hidden,
}

/// The sessions whose statements a probe cannot see.
#[derive(Debug)]
enum Hidden {
    /// PostgreSQL lists every session with its login.
    OfLogins(Vec<String>),
    /// MySQL lists only the sessions of the probe's own login.
    OfOtherLogins(SentRequest),
    /// The server has rejected the query.
    All,
}

impl Probe {
    /// Whether the server is not running `request`. A statement younger than `min_age` is another one.
    fn rules_out(&self, request: &SentRequest, min_age: Duration) -> bool {
        let Some(Sessions { running, row_waits, hidden }) = &self.sessions else { return false };
        let age = self.finished.since(request.at);
        let is_hidden = match hidden {
            Hidden::OfLogins(logins) => logins.iter().any(|login| **login == *request.login),
            Hidden::OfOtherLogins(own) => {
                own.login != request.login && own.address == request.address
            }
            Hidden::All => true,
        };
        let possible = min_age.min(self.started.since(request.at) / 2)..=age + AGE_RESOLUTION;
        let may_be_running = running.iter().any(|age| possible.contains(age));
        // A locked row can always have a waiter, so only a brief wait that began with the request counts.
        let same_start = self.started.since(request.at).saturating_sub(min_age.max(START_DELAY));
        let possible = same_start..=(age + AGE_ERROR).min(MAX_ROW_WAIT);
        let may_be_waiting = row_waits.iter().any(|age| possible.contains(age));
        !may_be_running && !may_be_waiting && (!is_hidden || age >= MAX_UNSEEN)
    }
}

impl Connector {
    /// Awaits the `response` to a `request`. Fails if its connection proves dead.
    pub(crate) async fn unless_dead<T>(
        self: &Arc<Self>,
        request: &SentRequest,
        deadline: Deadline,
        mut response: impl Future<Output = T> + Unpin,
    ) -> Result<T, SqlError> {
        // Most statements complete in the caller's task, and then need no timer.
        if let Some(response) = until_handed_off(&mut response).await {
            return Ok(response);
        }
        let delay = deadline.hedge_delay();
        // A request of several short statements is idle on the server, but keeps receiving responses.
        let received = Liveness::default();
        let response = step_by_step(response, deadline.timeout() + delay, || received.confirm());
        let dead = async {
            sleep(delay).await;
            loop {
                let asked = BootInstant::now();
                let silent_since = asked - delay / 2;
                let is_silent = || received.confirmed_at() < silent_since;
                if is_silent() && self.is_lost(request, silent_since, deadline).await && is_silent()
                {
                    return;
                }
                sleep(deadline.op_timeout().saturating_sub(BootInstant::now().since(asked))).await;
            }
        };
        if let Either::Left((Some(response), _)) = select(Box::pin(response), Box::pin(dead)).await
        {
            return Ok(response);
        }
        Err(SqlError::unknown(format!(
            "a connection to {} stopped responding, although the server responds on a new connection",
            self.address()
        )))
    }

    /// Whether a probe proves that the server is not running `request`. It starts one unless the last
    /// began after `since`.
    ///
    /// # Cancel safety
    /// The probe continues, because MySQL blocks a client host that keeps abandoning handshakes.
    pub(crate) async fn is_lost(
        self: &Arc<Self>,
        request: &SentRequest,
        since: BootInstant,
        deadline: Deadline,
    ) -> bool {
        let mut last = Arc::clone(&self.last_probe).lock_owned().await;
        if last.as_ref().is_none_or(|probe| probe.started <= since.max(request.at)) {
            let connector = Arc::clone(self);
            let probe = tokio::spawn(async move {
                let started = BootInstant::now();
                let sessions = connector.read_sessions().await;
                *last = Some(Probe { started, finished: BootInstant::now(), sessions });
                last
            });
            let Ok(updated) = probe.await else { return false };
            last = updated;
        }
        let min_age = deadline.hedge_delay() / 2;
        let Some(probe) = last.as_ref().filter(|probe| probe.rules_out(request, min_age)) else {
            return false;
        };
        // The response may be on its way, and a server that has just resumed may serve its
        // connections in any order.
        let grace = probe.finished.since(probe.started).min(deadline.op_timeout()).max(MIN_GRACE);
        drop(last);
        sleep(grace).await;
        true
    }

    async fn read_sessions(self: &Arc<Self>) -> Option<Sessions> {
        let mut conn = self.open_unchecked().await.ok()?;
        let query = query(self.dialect, self.table().as_str());
        let limit = self.connect_timeout().max(self.core.silence_limit());
        let rows = match timeout(limit, conn.query(&query)).await.ok()? {
            Ok(result) => result.rows,
            Err(error) if error.outcome == Outcome::Rejected => {
                return Some(Sessions {
                    running: Vec::new(),
                    row_waits: Vec::new(),
                    hidden: Hidden::All,
                });
            }
            Err(_) => return None,
        };
        let mut running = Vec::new();
        let mut row_waits = Vec::new();
        let mut logins = Vec::new();
        for row in rows {
            match u64::try_from(row.int(0).ok()?) {
                Ok(millis) if matches!(row.int(2), Ok(1)) => {
                    row_waits.push(Duration::from_millis(millis));
                }
                Ok(millis) => running.push(Duration::from_millis(millis)),
                Err(_) => logins.push(row.ascii(1).ok()?),
            }
        }
        let hidden = match self.dialect {
            Dialect::Postgres => Hidden::OfLogins(logins),
            Dialect::MySql => Hidden::OfOtherLogins(SentRequest::on(&conn)),
        };
        Some(Sessions { running, row_waits, hidden })
    }
}

/// Returns the age of each statement in milliseconds. For a hidden session, PostgreSQL returns -1 and
/// the login. A login can see its own sessions there only if it has not set another role. Its third
/// column is 1 for a statement that waits for a row.
fn query(dialect: Dialect, table: &str) -> String {
    match dialect {
        Dialect::Postgres => format!(
            "SET LOCAL ROLE NONE; SELECT DISTINCT CASE WHEN state = 'active' THEN greatest(0, \
             date_part('epoch', clock_timestamp() - query_start) * 1000) ELSE -1 END::bigint, \
             coalesce(usename::text, ''), \
             coalesce(wait_event IN ('transactionid', 'tuple'), false)::int::bigint FROM pg_stat_activity \
             WHERE pid <> pg_backend_pid() AND datname = current_database() \
             AND (query = '<insufficient privilege>' OR state = 'disabled' \
             OR state = 'active' AND strpos(query, '{table}') > 0 \
             AND coalesce(wait_event, '') !~* '^(advisory|Client)')"
        ),
        Dialect::MySql => format!(
            "SELECT DISTINCT CAST(GREATEST(0, (time * 1000 + 999) /*M! * 0 + time_ms */) AS SIGNED) \
             FROM information_schema.processlist WHERE LOCATE('{table}', info) > 0 \
             AND id <> CONNECTION_ID() AND (LOWER(state) REGEXP 'commit|query end|^waiting' \
             OR info NOT REGEXP 'GET_LOCK|SLEEP|FOR UPDATE|FOR SHARE|IN SHARE MODE')"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const SENT: BootInstant = BootInstant::from_nanos(0);

    fn request(login: &str, address: &str) -> SentRequest {
        SentRequest { at: SENT, login: login.into(), address: address.into() }
    }

    /// Whether a probe after `seconds` proves that a request of `app` to `db` is lost.
    fn is_lost(seconds: u32, running: &[u32], hidden: Hidden) -> bool {
        let running = running.iter().map(|age| SECOND * *age).collect();
        let started = SENT + SECOND * seconds;
        let sessions = Some(Sessions { running, row_waits: Vec::new(), hidden });
        let probe = Probe { started, finished: started, sessions };
        probe.rules_out(&request("app", "db"), SECOND)
    }

    #[test]
    fn only_a_statement_of_a_fitting_age_can_be_the_request() {
        let lost = |running| is_lost(10, running, Hidden::OfLogins(Vec::new()));
        assert!(lost(&[]) && lost(&[0]) && lost(&[3600]));
        assert!(!lost(&[10]) && !lost(&[0, 2, 3600]));
    }

    #[test]
    fn only_a_brief_wait_for_a_row_that_began_with_the_request_can_be_it() {
        let lost = |age: Duration, wait: Duration| {
            let hidden = Hidden::OfLogins(Vec::new());
            let sessions = Some(Sessions { running: Vec::new(), row_waits: vec![wait], hidden });
            let probe = Probe { started: SENT + age, finished: SENT + age, sessions };
            probe.rules_out(&request("app", "db"), START_DELAY)
        };
        assert!(!lost(SECOND, SECOND) && !lost(SECOND, SECOND + Duration::from_millis(1)));
        assert!(lost(SECOND, SECOND / 2) && lost(SECOND / 2, SECOND));
        assert!(lost(SECOND * 10, SECOND * 10));
    }

    #[test]
    fn a_probe_proves_nothing_about_a_session_that_it_cannot_see() {
        let lost = |hidden| is_lost(10, &[], hidden);
        assert!(!lost(Hidden::All));
        assert!(!lost(Hidden::OfLogins(vec!["app".into()])));
        assert!(!lost(Hidden::OfOtherLogins(request("rotated", "db"))));
        assert!(lost(Hidden::OfLogins(vec!["other".into()])));
        assert!(lost(Hidden::OfOtherLogins(request("app", "db"))));
        assert!(lost(Hidden::OfOtherLogins(request("rotated", "new-primary"))));
        assert!(is_lost(240, &[], Hidden::All));
    }
}
