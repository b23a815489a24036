//! The `redis+sentinel:` configuration, with a failover halfway through the run.

use std::time::Duration;

use conformance_tests::MidRunFault;
use conformance_tests::servers::{Resp, Result, Sentinels, ServerError, Started};
use lockkit_core::url::ConnectUrl;

use super::{RedisBackend, tcp, with_defaults};
use crate::faults::redis as faults;

pub(crate) const SENTINEL: RedisBackend = RedisBackend {
    midway: Some(MidRunFault { name: "failover", act: failover }),
    find_leftovers,
    // Each new client queries all Sentinels, which costs more CPU than other configurations.
    concurrency: 6,
    faults: Some(faults::sentinels),
    ..with_defaults("redis-sentinel", start)
};

fn start() -> Result<Started> {
    // A long `down_after` prevents unplanned failovers when the machine stalls.
    let group = Sentinels::builder().down_after(Duration::from_secs(30)).start()?;
    let hosts = group.hosts();
    let name = group.name();
    let url = format!("redis+sentinel://{hosts}/{name}?prefix={{space}}:");
    Ok(Started::new(url, group))
}

fn failover(started: &Started) -> Result<()> {
    let group = started.servers::<Sentinels>();
    group.ok_or_else(no_primary)?.failover()
}

fn find_leftovers(url: &ConnectUrl) -> Result<Vec<String>> {
    let name = url.rest().rsplit('/').next().unwrap_or_default();
    let sentinels = tcp::hosts(url)?;
    let mut sentinel = Resp::tcp(*sentinels.first().ok_or_else(no_primary)?)?;
    let command = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name];
    let primary = sentinel.call(&command)?.checked()?.texts().join(":");
    tcp::find_leftovers_on(url, &[primary.parse().map_err(|_| no_primary())?])
}

fn no_primary() -> ServerError {
    ServerError::new("failed to find the primary through the Sentinels")
}
