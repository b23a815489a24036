//! A minimal HTTP client for Unix sockets.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use super::{Result, ServerError};

#[derive(Debug, Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) method: &'a str,
    pub(super) path: &'a str,
    /// The value of the `Authorization` header.
    pub(super) authorization: Option<&'a str>,
    pub(super) body: &'a str,
}

#[derive(Debug, Clone)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) body: String,
}

impl Request<'_> {
    /// Sends the request on a new connection. `timeout` applies to each read and write.
    pub(super) fn send(&self, socket: &Path, timeout: Duration) -> Result<Response> {
        let mut stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        // With HTTP/1.0, the response is not chunked and ends when the connection closes.
        let mut text = format!("{} {} HTTP/1.0\r\nHost: lockkit\r\n", self.method, self.path);
        if let Some(token) = self.authorization {
            text.push_str(&format!("Authorization: {token}\r\n"));
        }
        text.push_str(&format!("Content-Length: {}\r\n\r\n{}", self.body.len(), self.body));
        stream.write_all(text.as_bytes())?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        parse(&String::from_utf8_lossy(&response))
    }
}

fn parse(text: &str) -> Result<Response> {
    let parts = text.split_once("\r\n\r\n").and_then(|(head, body)| {
        let status = head.split(' ').nth(1)?.parse().ok()?;
        Some(Response { status, body: body.to_owned() })
    });
    parts.ok_or_else(|| ServerError::new(format!("invalid HTTP response: {text:?}")))
}
