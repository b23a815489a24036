//! A minimal Redis client, so that tests can check the server independently of the client under
//! test.

use std::fmt;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use crate::servers::{Result, ServerError};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// A RESP2 reply.
#[derive(Clone, PartialEq, Eq)]
pub enum Reply {
    /// A simple string, such as `OK`.
    Status(String),
    /// An error, such as `READONLY You can't write against a read only replica.`
    Error(String),
    /// An integer.
    Int(i64),
    /// A bulk string.
    Bytes(Vec<u8>),
    /// A null bulk string or array.
    Nil,
    /// An array.
    Array(Vec<Reply>),
}

impl Reply {
    /// Returns a string, error or integer as text. Other replies yield an empty string.
    pub fn text(&self) -> String {
        match self {
            Self::Status(text) | Self::Error(text) => text.clone(),
            Self::Int(number) => number.to_string(),
            Self::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::Nil | Self::Array(_) => String::new(),
        }
    }

    /// Returns the bytes of a string or error. Other replies yield an empty slice.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Status(text) | Self::Error(text) => text.as_bytes(),
            Self::Bytes(bytes) => bytes,
            Self::Int(_) | Self::Nil | Self::Array(_) => &[],
        }
    }

    /// Returns the value of an integer or a numeric string.
    pub fn number(&self) -> Option<i64> {
        self.text().parse().ok()
    }

    /// Returns the elements of an array. Other replies yield an empty slice.
    pub fn members(&self) -> &[Reply] {
        if let Self::Array(members) = self { members } else { &[] }
    }

    /// Returns the [text](Self::text) of each array element.
    pub fn texts(&self) -> Vec<String> {
        self.members().iter().map(Self::text).collect()
    }

    /// Converts an error reply into `Err`.
    ///
    /// # Errors
    /// If the reply is a [`Reply::Error`].
    pub fn checked(self) -> Result<Self> {
        if let Self::Error(text) = self { Err(ServerError::new(text)) } else { Ok(self) }
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(text) => f.write_str(text),
            Self::Error(text) => write!(f, "error {text:?}"),
            Self::Int(number) => write!(f, "{number}"),
            Self::Bytes(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::Nil => f.write_str("nil"),
            Self::Array(members) => f.debug_list().entries(members).finish(),
        }
    }
}

trait Stream: Read + Write + Send {
    fn set_limit(&self, limit: Duration) -> std::io::Result<()>;
}

impl Stream for TcpStream {
    fn set_limit(&self, limit: Duration) -> std::io::Result<()> {
        self.set_read_timeout(Some(limit))?;
        self.set_write_timeout(Some(limit))
    }
}

impl Stream for UnixStream {
    fn set_limit(&self, limit: Duration) -> std::io::Result<()> {
        self.set_read_timeout(Some(limit))?;
        self.set_write_timeout(Some(limit))
    }
}

/// A blocking Redis connection, with a default timeout of 10 s.
pub struct Resp {
    stream: BufReader<Box<dyn Stream>>,
}

impl Resp {
    /// Connects over TCP, without TLS.
    ///
    /// # Errors
    /// If the connection fails.
    pub fn tcp(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&address, DEFAULT_TIMEOUT)?;
        stream.set_nodelay(true)?;
        Self::new(Box::new(stream))
    }

    /// Connects to a Unix socket.
    ///
    /// # Errors
    /// If the connection fails.
    pub fn unix(path: &Path) -> Result<Self> {
        Self::new(Box::new(UnixStream::connect(path)?))
    }

    fn new(stream: Box<dyn Stream>) -> Result<Self> {
        stream.set_limit(DEFAULT_TIMEOUT)?;
        Ok(Self { stream: BufReader::new(stream) })
    }

    /// Sets the read and write timeout.
    ///
    /// # Errors
    /// If `limit` is zero.
    pub fn set_timeout(&mut self, limit: Duration) -> Result<()> {
        Ok(self.stream.get_ref().set_limit(limit)?)
    }

    /// Sends a command and reads one reply. A server error is returned as [`Reply::Error`].
    ///
    /// # Errors
    /// If the connection closes, the read times out or the reply is not valid RESP2. The connection
    /// should not be reused afterwards.
    pub fn call<A: AsRef<[u8]>>(&mut self, command: &[A]) -> Result<Reply> {
        self.send(command)?;
        self.read()
    }

    /// Sends a command without reading its reply.
    ///
    /// # Errors
    /// If the write fails.
    pub fn send<A: AsRef<[u8]>>(&mut self, command: &[A]) -> Result<()> {
        let mut bytes = format!("*{}\r\n", command.len()).into_bytes();
        for arg in command {
            let arg = arg.as_ref();
            bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            bytes.extend_from_slice(arg);
            bytes.extend_from_slice(b"\r\n");
        }
        Ok(self.stream.get_mut().write_all(&bytes)?)
    }

    /// Reads the next reply or pub/sub message.
    ///
    /// # Errors
    /// See [`call`](Self::call).
    pub fn read(&mut self) -> Result<Reply> {
        let line = self.line()?;
        let (kind, rest) = line
            .split_at_checked(1)
            .ok_or_else(|| ServerError::new("invalid RESP2: empty line"))?;
        let number =
            || rest.parse().map_err(|_| ServerError::new(format!("invalid RESP2: {line:?}")));
        Ok(match kind {
            "+" => Reply::Status(rest.to_owned()),
            "-" => Reply::Error(rest.to_owned()),
            ":" => Reply::Int(number()?),
            "$" | "*" if rest == "-1" => Reply::Nil,
            "$" => {
                let mut bytes = vec![0; usize::try_from(number()?).unwrap_or(0) + 2];
                self.stream.read_exact(&mut bytes)?;
                bytes.truncate(bytes.len() - 2);
                Reply::Bytes(bytes)
            }
            "*" => Reply::Array((0..number()?).map(|_| self.read()).collect::<Result<_>>()?),
            _ => return Err(ServerError::new(format!("invalid RESP2: {line:?}"))),
        })
    }

    fn line(&mut self) -> Result<String> {
        let mut line = Vec::new();
        self.stream.read_until(b'\n', &mut line)?;
        let line = line
            .strip_suffix(b"\r\n")
            .ok_or_else(|| ServerError::new("Redis closed the connection"))?;
        Ok(String::from_utf8_lossy(line).into_owned())
    }
}

impl fmt::Debug for Resp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resp").finish_non_exhaustive()
    }
}
