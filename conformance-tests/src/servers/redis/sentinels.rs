//! A Redis primary with replicas, monitored by three Sentinels.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{Redis, RedisBuilder, Reply, nodes};
use crate::servers::{Result, ServerError, eventually};

const SERVICE_NAME: &str = "mymaster";

/// The number of Sentinels. Two of them form a quorum.
const SENTINELS: usize = 3;

/// With Sentinel's default periods, demoting the old primary alone takes 10 s.
const BASE_FAILOVER_TIMEOUT: Duration = Duration::from_secs(40);

/// Shorter periods, in milliseconds. By default, Sentinel polls `INFO` every 10 s, publishes every
/// 2 s, and pings and queries its peers every second.
///
/// During a failover, the leading Sentinel polls the replicas' `INFO` once a second, whatever these
/// periods are. Three limits must exceed that second:
/// - After four publish periods, the other Sentinels undo a promotion that was not announced.
/// - A replica is not eligible if its `INFO` is older than three info periods, or than five ping
///   periods once the primary is down.
const SHORT_PERIODS: [&str; 8] =
    ["info-period", "400", "publish-period", "400", "ping-period", "300", "ask-period", "100"];

/// By default, a 2 s stall puts a Sentinel into TILT mode, in which it takes no action for 30 s.
/// Loaded test machines cause such stalls.
const RELAXED_TILT: [&str; 4] = ["tilt-trigger", "60000", "tilt-period", "1000"];

/// Configures [`Sentinels`]. The default is one replica, a `down_after` of 2 s and shortened
/// Sentinel polling periods.
#[derive(Debug, Clone)]
#[must_use]
pub struct SentinelsBuilder {
    server: RedisBuilder,
    replicas: usize,
    down_after: Duration,
    short_periods: bool,
}

impl SentinelsBuilder {
    /// Sets the configuration of the primary and its replicas. Passwords are supported, but TLS is
    /// not.
    pub fn server(mut self, server: RedisBuilder) -> Self {
        self.server = server;
        self
    }

    /// Sets the number of replicas.
    pub fn replicas(mut self, replicas: usize) -> Self {
        self.replicas = replicas;
        self
    }

    /// Sets the time after which an unresponsive primary counts as down. To rule out unplanned
    /// failovers, choose a time longer than any stall of a loaded machine.
    pub fn down_after(mut self, time: Duration) -> Self {
        self.down_after = time;
        self
    }

    /// Uses Sentinel's default polling periods. The old primary then accepts writes for about ten
    /// seconds after a failover, as in production, instead of about two.
    pub fn default_periods(mut self) -> Self {
        self.short_periods = false;
        self
    }

    /// Starts all processes and waits until the Sentinels have discovered the replicas and each
    /// other.
    ///
    /// # Errors
    /// If [`RedisBuilder::start`] fails, or discovery times out.
    pub fn start(&self) -> Result<Sentinels> {
        let primary = self.server.with_replication_auth().start_new()?;
        let replica = self.server.with_replication_auth().replica_of(&primary);
        let mut servers = vec![primary];
        for _ in 0..self.replicas {
            servers.push(replica.start_new()?);
        }
        // A Sentinel that misses a replica at startup only discovers it at its next `INFO` poll.
        for replica in &servers[1..] {
            replica.wait_until_replicating(&servers[0], BASE_FAILOVER_TIMEOUT)?;
        }
        let mut sentinel = Redis::sentinel()
            .set("sentinel monitor", format!("{SERVICE_NAME} 127.0.0.1 {} 2", servers[0].port()))
            .set(
                "sentinel down-after-milliseconds",
                format!("{SERVICE_NAME} {}", self.down_after.as_millis()),
            )
            // The minimum time between two failovers is twice this value.
            .set("sentinel failover-timeout", format!("{SERVICE_NAME} 3000"));
        if let Some((user, password)) = servers[0].peer_credentials() {
            sentinel = sentinel
                .set("sentinel auth-user", format!("{SERVICE_NAME} {user}"))
                .set("sentinel auth-pass", format!("{SERVICE_NAME} {password}"));
        }
        let sentinels = (0..SENTINELS).map(|_| sentinel.start_new()).collect::<Result<Vec<_>>>()?;
        for sentinel in &sentinels {
            // Redis before 7.0 has no `SENTINEL DEBUG`, and keeps the default periods.
            let debug = |periods: &[&str]| {
                let _ = sentinel.command(&[&["SENTINEL", "DEBUG"], periods].concat());
            };
            debug(&RELAXED_TILT);
            if self.short_periods {
                debug(&SHORT_PERIODS);
            }
        }
        let group = Sentinels {
            servers,
            sentinels,
            failover_timeout: BASE_FAILOVER_TIMEOUT + self.down_after,
        };
        group.wait_until_settled()?;
        group.servers.iter().try_for_each(Redis::outlast_grace_period)?;
        Ok(group)
    }
}

/// A primary, its replicas, and three Sentinels with a quorum of two. All are killed on drop.
#[derive(Debug)]
pub struct Sentinels {
    servers: Vec<Redis>,
    sentinels: Vec<Redis>,
    /// How long to wait for a failover. This includes `down_after`: if a stall aborts a failover
    /// halfway, the Sentinels may monitor a server that has become a replica, and they only retry
    /// once they consider that server down.
    failover_timeout: Duration,
}

impl Sentinels {
    /// Starts a primary, one replica and three Sentinels with shortened polling periods.
    ///
    /// # Errors
    /// See [`SentinelsBuilder::start`].
    pub fn start() -> Result<Self> {
        Self::builder().start()
    }

    /// Returns a builder for custom settings.
    pub fn builder() -> SentinelsBuilder {
        let down_after = Duration::from_secs(2);
        SentinelsBuilder { server: Redis::builder(), replicas: 1, down_after, short_periods: true }
    }

    /// The service name of the monitored primary: `mymaster`.
    pub fn name(&self) -> &'static str {
        SERVICE_NAME
    }

    /// The addresses of the Sentinels, as a URL host list: `host:port,host:port`.
    pub fn hosts(&self) -> String {
        nodes::hosts(&self.sentinels)
    }

    /// The Sentinels.
    pub fn sentinels(&self) -> &[Redis] {
        &self.sentinels
    }

    /// The primary and its replicas; the first one was the primary at the start.
    pub fn servers(&self) -> &[Redis] {
        &self.servers
    }

    /// Returns the primary, according to the first Sentinel that responds.
    ///
    /// # Errors
    /// If no Sentinel responds.
    pub fn primary(&self) -> Result<&Redis> {
        let responses = self.sentinels.iter().map(|sentinel| self.primary_of(sentinel));
        responses.reduce(Result::or).unwrap_or_else(|| Err(ServerError::new("no Sentinels")))
    }

    /// Forces a failover and [waits until the deployment has converged](Self::wait_until_settled).
    ///
    /// # Errors
    /// If either step takes longer than 40 s plus [`down_after`](SentinelsBuilder::down_after).
    pub fn failover(&self) -> Result<()> {
        self.begin_failover()?;
        self.wait_until_settled()
    }

    /// Forces a failover, and waits only until all Sentinels report the new primary. The old
    /// primary still accepts writes, which will be lost, for about two seconds (ten with the
    /// [default periods](SentinelsBuilder::default_periods)).
    ///
    /// # Errors
    /// If the failover takes longer than 40 s plus [`down_after`](SentinelsBuilder::down_after).
    pub fn begin_failover(&self) -> Result<()> {
        let old = self.primary()?.port();
        eventually("a failover", self.failover_timeout, || {
            // A Sentinel aborts a forced failover if the replica stalls for 3 s. It does not retry,
            // because the primary is not down, so request the failover again.
            if self.is_idle_with_primary(old)? {
                // Shortly after another failover, this fails because no replica is eligible yet.
                self.sentinels[0].command(&["SENTINEL", "FAILOVER", SERVICE_NAME])?;
            }
            self.check_other_primary(old)
        })
    }

    /// Kills the primary and returns it, without waiting for the Sentinels to notice.
    ///
    /// # Errors
    /// If no Sentinel responds, or the kill fails.
    pub fn kill_primary(&self) -> Result<&Redis> {
        let primary = self.primary()?;
        primary.process().kill()?;
        Ok(primary)
    }

    /// Waits until all running Sentinels report a live primary whose port is not `old`.
    ///
    /// # Errors
    /// If that takes longer than 40 s plus [`down_after`](SentinelsBuilder::down_after).
    pub fn wait_for_other_primary(&self, old: u16) -> Result<()> {
        let mut last_forced = Instant::now();
        eventually("another primary", self.failover_timeout, || {
            let result = self.check_other_primary(old);
            // Sentinel elections can fail repeatedly under load. A forced failover needs no
            // election.
            if result.is_err() && last_forced.elapsed() > self.failover_timeout / 4 {
                last_forced = Instant::now();
                let _ = self.sentinels[0].command(&["SENTINEL", "FAILOVER", SERVICE_NAME]);
            }
            result
        })
    }

    fn check_other_primary(&self, old: u16) -> Result<()> {
        for sentinel in self.running(&self.sentinels)? {
            let primary = self.primary_of(sentinel)?;
            if primary.port() == old || primary.role()? != "master" {
                return Err(ServerError::new("a Sentinel does not report a new primary yet"));
            }
        }
        Ok(())
    }

    /// Whether the first Sentinel, which runs forced failovers, reports a healthy primary on port
    /// `old` and has no failover in progress.
    fn is_idle_with_primary(&self, old: u16) -> Result<bool> {
        let state = fields(&self.sentinels[0].command(&["SENTINEL", "MASTER", SERVICE_NAME])?);
        let field_is = |name: &str, value: &str| state.get(name).is_some_and(|text| text == value);
        Ok(field_is("port", &old.to_string()) && field_is("flags", "master"))
    }

    /// Waits until the running processes have converged: the Sentinels agree on a primary and know
    /// all replicas and each other, and every other server replicates from that primary.
    ///
    /// # Errors
    /// If that takes longer than 40 s plus [`down_after`](SentinelsBuilder::down_after). The error
    /// describes the unmet condition.
    pub fn wait_until_settled(&self) -> Result<()> {
        eventually("Sentinel convergence", self.failover_timeout, || self.check_settled())
    }

    fn check_settled(&self) -> Result<()> {
        let primary = self.primary()?;
        if primary.role()? != "master" {
            return Err(ServerError::new("the reported primary does not have the role `master`"));
        }
        let servers = self.running(&self.servers)?;
        for replica in servers.iter().filter(|server| server.port() != primary.port()) {
            replica.check_replicates(primary)?;
        }
        let sentinels = self.running(&self.sentinels)?;
        for sentinel in &sentinels {
            let state = fields(&sentinel.command(&["SENTINEL", "MASTER", SERVICE_NAME])?);
            let field = |name: &str| state.get(name).cloned().unwrap_or_default();
            let actual = (field("port"), field("flags"), field("num-other-sentinels"));
            let others = (self.sentinels.len() - 1).to_string();
            if actual != (primary.port().to_string(), "master".to_owned(), others) {
                return Err(ServerError::new(format!(
                    "unexpected port, flags or peer count from a Sentinel: {actual:?}"
                )));
            }
            let replicas = sentinel.command(&["SENTINEL", "REPLICAS", SERVICE_NAME])?;
            let healthy = replicas.members().iter().map(fields).filter(|replica| {
                replica.get("flags").is_some_and(|flags| flags == "slave")
                    && replica.get("master-link-status").is_some_and(|status| status == "ok")
            });
            let healthy = healthy.count();
            if healthy != servers.len() - 1 {
                return Err(ServerError::new(format!(
                    "a Sentinel reports {healthy} healthy replicas"
                )));
            }
        }
        Ok(())
    }

    fn running<'a>(&self, servers: &'a [Redis]) -> Result<Vec<&'a Redis>> {
        let mut running = Vec::new();
        for server in servers {
            if server.process().is_running()? {
                running.push(server);
            }
        }
        Ok(running)
    }

    fn primary_of(&self, sentinel: &Redis) -> Result<&Redis> {
        let address = sentinel.command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE_NAME])?;
        let port = address.members().get(1).and_then(Reply::number);
        let mut servers = self.servers.iter();
        let found = servers.find(|server| port == Some(i64::from(server.port())));
        found.ok_or_else(|| {
            ServerError::new(format!("a Sentinel reports an unknown primary: {address:?}"))
        })
    }
}

/// Converts a flat list of alternating names and values into a map.
fn fields(reply: &Reply) -> BTreeMap<String, String> {
    let texts = reply.texts();
    let (pairs, _) = texts.as_chunks();
    pairs.iter().map(|[name, value]| (name.clone(), value.clone())).collect()
}
