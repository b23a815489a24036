//! The `for-update` and `advisory` strategies: a native database lock, held by a dedicated session.
//!
//! The server frees the lock when the session ends, and ends a session that is idle for one TTL. A
//! crashed holder therefore needs no cleanup, but a lock can be free for about a second before a
//! [`ping`] finds that out. Only the fencing token protects the resource then. It is generated under the
//! lock by a separately committed statement, because a write in the lock's transaction would be
//! rolled back on release.
//!
//! With `fences=false`, an advisory lock has no token, and needs no table.

mod advisory;
mod authority;
mod connection;
mod contender;
mod for_update;
mod ping;
mod pooled;
mod session_pooler;
mod statements;
mod sweep;
mod wait;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use lockkit_core::support::rejected;
use lockkit_core::{BootInstant, Claim, ClaimOps, Contender, Deadline, Error, Mode, Result};

use self::connection::{Session, SessionResponse};
use self::contender::SessionContender;
use self::ping::{PingedContender, Pinger};
use self::session_pooler::SessionPooler;
use self::statements::for_update::{LockOwner, postgres};
use self::statements::{LockStatements, LockTimeout};
use super::LockStrategy;
use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::server::client::{Client, RequestOrder};
use crate::server::config::options::SqlOptions;
use crate::server::error::{Code, SqlError, SqlErrorExt};
use crate::server::format::dialect::Dialect;
use crate::server::format::session::{SessionStatements, fence_args, variant};
use crate::server::format::statement::{Bindings, Statement, Value};
use crate::server::pool::{Limits, Pool, PooledConnection, Via};

/// How long a waiter waits for a free connection before it retries. It is short, so that the caller
/// sees a "pool exhausted" error rather than a response timeout.
const POOL_WAIT: Duration = Duration::from_millis(30);

/// The maximum number of tries in one acquire attempt. An attempt retries after a conflict or after
/// creating rows, which other clients can change again.
const MAX_ROUNDS: usize = 10;

/// A lock that the session has acquired.
#[derive(Debug)]
struct AcquiredLock {
    /// When the acquire request was sent.
    sent: BootInstant,
    /// The fencing token, if that request generated one.
    fence: Option<u64>,
    /// Lets another session verify that its fencing token is not stale. In PostgreSQL, the ID of
    /// the transaction that holds the lock; in MySQL, the previous token plus one. 0 if unknown.
    mark: i64,
    owner: LockOwner,
}

#[derive(Debug)]
struct GeneratedToken {
    fence: u64,
    /// Whether the lock is known to have been held when the token was generated. If not, the caller
    /// must check the lock, because the next holder could have a lower token.
    verified: bool,
}

pub(crate) struct SessionStrategy {
    client: Arc<Client>,
    /// The connections that hold locks, or wait for them.
    sessions: Pool,
    strategy: Strategy,
    has_tokens: bool,
    sql: LockStatements,
    statements: SessionStatements,
    warmed_up: AtomicBool,
    /// Whether a check has reached the session of its lock, so that renewals can work.
    checks_arrive: AtomicBool,
    /// Whether waits can catch their timeouts; see [`statements::quiet`].
    waits_quietly: OnceLock<bool>,
    pooler: SessionPooler,
    pinger: Pinger,
}

impl SessionStrategy {
    pub(crate) fn new(client: Arc<Client>, options: &SqlOptions, table: &TableName) -> Self {
        let strategy = options.strategy;
        let limits = Limits { shared: options.pool, reserved: 0, pins: true };
        let sessions = Pool::new(Arc::clone(&client.connector), limits);
        sessions.set_as_claim_pool();
        let sql = LockStatements::new(client.dialect, options, table.clone());
        let statements = SessionStatements::new(client.dialect, strategy, table, options.fences);
        Self {
            client,
            sessions,
            strategy,
            has_tokens: options.fences,
            sql,
            statements,
            warmed_up: AtomicBool::new(false),
            checks_arrive: AtomicBool::new(false),
            waits_quietly: OnceLock::new(),
            pooler: SessionPooler::new(options.session_pooler),
            pinger: Pinger::default(),
        }
    }

    /// Checks out a session that holds no locks, for an operation with this `deadline`.
    async fn session(&self, deadline: Deadline) -> Result<Session> {
        self.session_within(POOL_WAIT, deadline).await
    }

    /// Like [`session`](Self::session), but waits up to `pool_wait` for a free connection.
    async fn session_within(&self, pool_wait: Duration, deadline: Deadline) -> Result<Session> {
        let conn = self.sessions.acquire_via(Via::AnyConnection, pool_wait, deadline).await?;
        let Some(pinned) = conn.pin() else {
            return Err(Error::unavailable(
                "cannot start a database session for the lock: the connection was closed after an \
                 earlier error",
            ));
        };
        let mut session = Session::new(pinned, Arc::clone(&self.client.connector), deadline);
        if self.strategy == Strategy::Advisory && session.is_pooled() {
            // Boxed to keep the future small in the common case.
            Box::pin(self.reserve(&mut session)).await?;
        }
        Ok(session)
    }

    /// Acquires the lock, or returns `None` if it is busy.
    ///
    /// # Cancel safety
    /// The request stays in flight on `session`.
    async fn acquire(
        &self,
        session: &mut Session,
        claim: &Claim,
        wait: LockTimeout,
    ) -> Result<Option<AcquiredLock>> {
        match &self.sql {
            LockStatements::ForUpdate(sql) => {
                self.acquire_row_lock(&**sql, session, claim, wait).await
            }
            LockStatements::Advisory(sql) => {
                self.acquire_advisory_lock(sql, session, claim, wait).await
            }
        }
    }

    /// Prepares for the first `for-update` claim in the background: opens the connection that
    /// generates fencing tokens, and creates the table if it is missing.
    fn warm_up(self: &Arc<Self>) {
        if self.strategy == Strategy::ForUpdate && !self.warmed_up.swap(true, Ordering::Relaxed) {
            let strategy = Arc::clone(self);
            // Requests are polled in the background runtime's context, so the task runs there.
            tokio::spawn(async move {
                // The claim's own requests report any error.
                let _ = strategy.probe(strategy.client.background_deadline()).await;
            });
        }
    }

    async fn probe(&self, deadline: Deadline) -> Result<()> {
        self.client.execute(&self.statements.probe, &[], deadline).await?;
        Ok(())
    }

    /// Generates and commits a fencing token for the lock that `session` holds. Returns `None` if
    /// the lock was lost.
    ///
    /// # Cancel safety
    /// The request stays in flight.
    async fn generate_token(
        self: &Arc<Self>,
        session: &mut Session,
        claim: &Claim,
        acquired: &AcquiredLock,
        order: &RequestOrder,
        deadline: Deadline,
    ) -> Result<Option<GeneratedToken>> {
        let is_row_lock = self.strategy == Strategy::ForUpdate;
        let mut mark = acquired.mark;
        loop {
            let args =
                fence_args(&claim.key, claim.mode == Mode::Shared, mark, acquired.owner.server);
            let number = self.commit_token(session, &args, order, deadline).await?.number();
            if number != 0 || mark == 0 {
                let verified = mark != 0 || !is_row_lock;
                return Ok(Some(GeneratedToken { fence: read_fence(number)?, verified }));
            }
            if self.client.dialect == Dialect::Postgres {
                return Ok(None);
            }
            // The previous holder or a new holder has generated a fencing token since `mark` was
            // read. Generate a token unconditionally, and let the caller check the lock.
            mark = 0;
        }
    }

    /// Releases the lock. The response shows whether the session held it.
    ///
    /// # Cancel safety
    /// The request stays in flight on `session`.
    async fn release(
        &self,
        session: &mut Session,
        claim: &Claim,
    ) -> Result<SessionResponse, SqlError> {
        match &self.sql {
            LockStatements::ForUpdate(_) if session.is_pooled() => {
                session.send(postgres::release_pooled(claim)).await
            }
            LockStatements::ForUpdate(_) => session.roll_back().await,
            LockStatements::Advisory(sql) => {
                let id = sql.id(claim);
                let release = variant(&self.statements.release, claim.mode, id);
                session.run(release, &[("number", Value::Int(id.number))]).await
            }
        }
    }

    /// Runs a statement on `session`, retrying after transient errors.
    async fn run(
        &self,
        session: &mut Session,
        statement: &Statement,
        args: Bindings<'_>,
        deadline: Deadline,
    ) -> Result<SessionResponse> {
        let retries = deadline.one_request();
        loop {
            let error = match session.run(statement, args).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            match error.code {
                _ if error.is_transient() && !retries.has_passed() => {}
                // The probe creates the table.
                Some(Code::MissingTable) => self.probe(deadline).await?,
                _ => return Err(error.into()),
            }
        }
    }
}

impl LockStrategy for SessionStrategy {
    fn contend(self: Arc<Self>, claim: Claim) -> Box<dyn Contender> {
        if let LockStatements::Advisory(sql) = &self.sql
            && let Err(error) = sql.check_key(&claim.key)
        {
            return rejected(claim, &error);
        }
        let pinger = self.pinger.clone();
        PingedContender::new(SessionContender::new(self, claim), pinger).into_contender()
    }

    fn connect(
        self: Arc<Self>,
        _: &Client,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<PooledConnection>> {
        Box::pin(async move {
            self.warm_up();
            Ok(self.sessions.acquire(deadline).await?)
        })
    }

    fn ping(&self, deadline: Deadline) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if self.strategy == Strategy::ForUpdate {
                // Opens both connections that the first claim needs, concurrently.
                let (session, probed) = join(self.session(deadline), self.probe(deadline)).await;
                session?.return_to_pool();
                return probed;
            }
            let mut session = self.session(deadline).await?;
            let mut probed = self.run(&mut session, &self.statements.probe, &[], deadline).await;
            if session.is_closed() {
                // The server may have closed the session while it was idle.
                session = self.session(deadline).await?;
                probed = self.run(&mut session, &self.statements.probe, &[], deadline).await;
            }
            session.return_to_pool();
            probed.map(drop)
        })
    }

    fn close(&self) {
        self.sessions.close();
    }
}

fn read_fence(number: i64) -> Result<u64> {
    match u64::try_from(number) {
        Ok(fence @ 1..) => Ok(fence),
        _ => Err(Error::configuration(format!(
            "cannot acquire the lock: the lock table returned an invalid fencing token \
             ({number}); expected a positive number"
        ))),
    }
}
