//! Checks that the server accepts a connection without a password, before any request uses it.
//!
//! A server that requires a password closes such a connection at its first long command. The requests
//! in flight then fail with an I/O error, which does not name the cause.

use redis::aio::MultiplexedConnection;
use redis::{Cmd, RedisConnectionInfo, RedisError, RedisResult};

use crate::client::request::command;
use crate::client::task::join_few;

/// The commands that follow the handshake of the `redis` crate, if any are needed.
#[derive(Default)]
pub(super) struct Greeting(Vec<Cmd>);

impl Greeting {
    /// Returns the settings for the handshake of the `redis` crate, and the greeting that follows it.
    ///
    /// A handshake with `AUTH`, `HELLO` or `SELECT` fails without the right password, so it needs no
    /// greeting. Any other only sends `CLIENT SETINFO` and ignores the replies. The greeting then sends
    /// those commands instead, so that its `PING` needs no extra round trip.
    pub(super) fn split(login: &RedisConnectionInfo) -> (RedisConnectionInfo, Self) {
        if login.password().is_some() || login.protocol().supports_resp3() || login.db() != 0 {
            return (login.clone(), Self::default());
        }
        let mut commands = vec![command(&[b"PING"])];
        if !login.skip_set_lib_name()
            && let (Some(name), Some(version)) = (login.lib_name(), login.lib_ver())
        {
            commands.push(command(&[b"CLIENT", b"SETINFO", b"LIB-NAME", name.as_bytes()]));
            commands.push(command(&[b"CLIENT", b"SETINFO", b"LIB-VER", version.as_bytes()]));
        }
        (login.clone().set_skip_set_lib_name(), Self(commands))
    }

    /// Ignores error replies that do not ask for a password, because an ACL may deny these commands.
    pub(super) async fn send(&self, connection: &MultiplexedConnection) -> RedisResult<()> {
        // In a pipeline, the driver would report a TLS alert as "broken pipe".
        let requests = self.0.iter().map(|command| {
            let mut connection = connection.clone();
            async move { connection.send_packed_command(command).await }
        });
        for reply in join_few(requests.collect()).await {
            if let Err(error) = reply?.extract_error()
                && requires_password(&error)
            {
                return Err(error);
            }
        }
        Ok(())
    }
}

/// If `SELECT` fails, the `redis` crate keeps the server's text but not its error code.
pub(super) fn requires_password(error: &RedisError) -> bool {
    error.code() == Some("NOAUTH") || error.to_string().contains("Authentication required")
}
