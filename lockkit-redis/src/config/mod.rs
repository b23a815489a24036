//! Parses a URL into server addresses, connection settings and lock options.

pub(crate) mod capabilities;
mod connect;
mod foreign;
pub(crate) mod options;
pub(crate) mod servers;
mod transport;

use lockkit_core::url::{ConnectUrl, Params};
use lockkit_core::{Error, Names, Prefix, Result, Settings};

pub(crate) use self::connect::ConnectOptions;
use self::options::{Layout, RedisOptions};
use self::servers::Location;
pub(crate) use self::servers::Servers;
pub(crate) use self::transport::Transport;

#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) servers: Servers,
    pub(crate) connect: ConnectOptions,
    pub(crate) settings: Settings,
    pub(crate) options: RedisOptions,
}

impl Config {
    /// Copies the connection settings of the application's `client`.
    pub(crate) fn from_client(
        client: &redis::Client,
        settings: Settings,
        options: RedisOptions,
    ) -> Self {
        let (address, connect) = ConnectOptions::of_client(client.get_connection_info());
        Self { servers: Servers::Single(address), connect, settings, options }
    }
}

/// Blocks while it reads the password files.
pub(crate) fn parse_url(url: &ConnectUrl) -> Result<Config> {
    let location = Location::of(url)?;
    let mut params = url.clone().into_params();
    params.screen(foreign::PARAMETERS)?;
    let settings = Settings::default().read(&mut params)?;
    let connect = ConnectOptions::parse(&mut params, &location)?;
    let options = parse_options(&mut params, &location.servers)?;
    params.finish(url.scheme())?;
    Ok(Config { servers: location.servers, connect, settings, options })
}

/// Validates a key prefix. Braces would form a hash tag and map a lock's keys to different cluster
/// slots.
pub(crate) fn parse_prefix(prefix: &str) -> Result<Prefix> {
    if prefix.contains(['{', '}']) {
        return Err(Error::configuration(
            "`prefix` must not contain `{` or `}`: braces select the cluster slot, and all keys \
             of a lock must share one slot",
        ));
    }
    Prefix::new(prefix)
}

fn parse_options(params: &mut Params, servers: &Servers) -> Result<RedisOptions> {
    let mut options = RedisOptions::default();
    if let Some(prefix) = params.text_or_empty("prefix") {
        parse_prefix(&prefix)?;
        options.prefix = prefix;
    }
    options.names = Names::read(params)?;
    if let Some(period) = params.duration("grace_period")? {
        options.grace_period = period;
    }
    if matches!(servers, Servers::Redlock(_)) {
        // The remaining options do not apply: the instances share neither a clock nor a queue.
        return Ok(options);
    }
    if let Some(fences) = params.flag("fences")? {
        options.fences = fences;
    }
    if let Some(fair) = params.flag("fair")? {
        options.fair = fair;
    }
    if let Some(stored) = params.flag("stored_reentrancy")? {
        options.stored_reentrancy = stored;
    }
    let layouts = [("string", Layout::String), ("hash", Layout::Hash)];
    if let Some(layout) = params.choice("layout", &layouts)? {
        options.layout = layout;
    }
    if let Some(replicas) = params.number("wait_replicas", 1..=99)? {
        options.wait_replicas = u32::try_from(replicas).unwrap_or(u32::MAX);
    }
    if let Some(timeout) = params.duration("wait_timeout")? {
        if options.wait_replicas == 0 {
            return Err(Error::configuration(
                "URL parameter `wait_timeout` requires `wait_replicas`, the number of replicas to \
                 wait for",
            ));
        }
        if timeout.is_zero() {
            return Err(Error::configuration(
                "URL parameter `wait_timeout` must be greater than zero",
            ));
        }
        options.wait_timeout = timeout;
    }
    Ok(options)
}

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
