//! Finds leftover keys and subscriptions on a TLS server, using the credentials in the URL.

use conformance_tests::servers::{Program, Result, ServerError};
use lockkit_core::url::ConnectUrl;

use super::prefix;

const CLI: Program = Program { name: "redis-cli", package: "redis-tools" };

/// Lists the keys and subscribed channels under the URL's prefix.
pub(crate) fn find_leftovers(url: &ConnectUrl) -> Result<Vec<String>> {
    let connection_args = connection_args(url)?;
    let pattern = format!("{}*", prefix(url)?);
    let mut leftovers = redis_cli(&connection_args, &["--scan", "--pattern", &pattern])?;
    let channels = redis_cli(&connection_args, &["PUBSUB", "CHANNELS", &pattern])?;
    leftovers.extend(channels.iter().map(|channel| format!("a subscriber of {channel}")));
    Ok(leftovers)
}

/// Converts `url` into `redis-cli` arguments.
fn connection_args(url: &ConnectUrl) -> Result<Vec<String>> {
    let mut params = url.clone().into_params();
    let mut file = |name| params.text(name).ok().flatten();
    let files = (file("tls_ca"), file("tls_cert"), file("tls_key"));
    let (Some(authority), Some(certificate), Some(key)) = files else {
        return Err(ServerError::new("the URL needs `tls_ca`, `tls_cert` and `tls_key`"));
    };
    let rest = url.rest().trim_start_matches('/').split('/').next().unwrap_or_default();
    let parts = rest.split_once('@').and_then(|(user, host)| {
        let (user, password) = user.split_once(':')?;
        let (host, port) = host.split_once(':')?;
        Some((user, password, host, port))
    });
    let (user, password, host, port) =
        parts.ok_or_else(|| ServerError::new("the URL must contain `user:password@host:port`"))?;
    let args = [
        ["--no-auth-warning", "--tls"],
        ["-h", host],
        ["-p", port],
        ["--user", user],
        ["--pass", password],
        ["--cacert", &authority],
        ["--cert", &certificate],
        ["--key", &key],
    ];
    Ok(args.concat().into_iter().map(str::to_owned).collect())
}

/// Runs `redis-cli` and returns its non-empty output lines.
fn redis_cli(connection_args: &[String], command: &[&str]) -> Result<Vec<String>> {
    let connection_args = connection_args.iter().map(String::as_str);
    let output = CLI.run(&connection_args.chain(command.iter().copied()).collect::<Vec<_>>())?;
    Ok(output.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect())
}
