//! A minimal ZooKeeper client, so that tests can check the server independently of the client under
//! test.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::servers::{Result, ServerError};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

// Request opcodes.
const CREATE: i32 = 1;
const DELETE: i32 = 2;
const GET_DATA: i32 = 4;
const SET_ACL: i32 = 7;
const GET_CHILDREN: i32 = 8;
const AUTH: i32 = 100;
const CLOSE: i32 = -11;

/// The reserved request ID (xid) of authentication packets.
const AUTH_XID: i32 = -4;

// Error codes.
const NO_NODE: i32 = -101;
const NODE_EXISTS: i32 = -110;

// ACL permission masks.
const ALL: i32 = 31;
const READ: i32 = 1;

/// A client with one session, which lasts until [`close`](Self::close) or the session timeout.
pub(super) struct Client {
    stream: TcpStream,
    xid: i32,
}

/// The access control list of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Acl {
    Open,
    /// Full access for the users that this session is authenticated as.
    Creator,
    /// Like `Creator`, plus read access for all clients.
    CreatorAndWorldRead,
}

impl Acl {
    fn encode(self, body: &mut Body) {
        let creator = (ALL, "auth", "");
        let entries: &[_] = match self {
            Self::Open => &[(ALL, "world", "anyone")],
            Self::Creator => &[creator],
            Self::CreatorAndWorldRead => &[creator, (READ, "world", "anyone")],
        };
        body.int(entries.len() as i32);
        for (permissions, scheme, identity) in entries {
            body.int(*permissions).text(scheme).text(identity);
        }
    }
}

impl Client {
    /// Opens a new session.
    pub(super) fn connect(address: SocketAddr) -> Result<Self> {
        Self::handshake(address, 0, &[0; 16])
    }

    /// Attaches to another client's session, which disconnects that client.
    pub(super) fn take_over(address: SocketAddr, session: i64) -> Result<Self> {
        Self::handshake(address, session, &password(session))
    }

    fn handshake(address: SocketAddr, session: i64, password: &[u8]) -> Result<Self> {
        let mut stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        let mut body = Body::default();
        let timeout = i32::try_from(SESSION_TIMEOUT.as_millis()).unwrap_or(i32::MAX);
        // Protocol version, last zxid seen, timeout, session ID, password, read-only flag.
        body.int(0).long(0).int(timeout).long(session).bytes(password).flag(false);
        body.send(&mut stream)?;
        let mut payload = Decoder::read(&mut stream)?;
        let _version = payload.int()?;
        let timeout = payload.int()?;
        if timeout <= 0 {
            return Err(ServerError::new(format!("there is no session {session:#x}")));
        }
        Ok(Self { stream, xid: 0 })
    }

    /// Adds `digest` credentials to the session.
    pub(super) fn add_auth(&mut self, name: &str, password: &str) -> Result<()> {
        let mut body = Body::default();
        let identity = format!("{name}:{password}");
        body.int(AUTH_XID).int(AUTH).int(0).text("digest").text(&identity);
        self.round_trip(&body, AUTH_XID).map(drop)
    }

    /// Creates a persistent node. Returns `false` if it already exists.
    pub(super) fn create(&mut self, path: &str, data: &[u8], acl: Acl) -> Result<bool> {
        let response = self.call(CREATE, |body| {
            acl.encode(body.text(path).bytes(data));
            body.int(0);
        })?;
        response.false_on(NODE_EXISTS, path)
    }

    pub(super) fn set_acl(&mut self, path: &str, acl: Acl) -> Result<()> {
        let response = self.call(SET_ACL, |body| {
            acl.encode(body.text(path));
            body.int(-1);
        })?;
        response.checked(path).map(drop)
    }

    /// Deletes a childless node and returns whether it existed.
    pub(super) fn delete(&mut self, path: &str) -> Result<bool> {
        let response = self.call(DELETE, |body| {
            body.text(path).int(-1);
        })?;
        response.false_on(NO_NODE, path)
    }

    /// Returns a node's data, or `None` if the node does not exist.
    pub(super) fn data(&mut self, path: &str) -> Result<Option<Vec<u8>>> {
        let response = self.call(GET_DATA, |body| {
            body.text(path).flag(false);
        })?;
        if response.code == NO_NODE {
            return Ok(None);
        }
        response.checked(path)?.bytes().map(Some)
    }

    /// Returns the names of a node's children. A missing node has none.
    pub(super) fn children(&mut self, path: &str) -> Result<Vec<String>> {
        let response = self.call(GET_CHILDREN, |body| {
            body.text(path).flag(false);
        })?;
        if response.code == NO_NODE {
            return Ok(Vec::new());
        }
        let mut payload = response.checked(path)?;
        let count = payload.int()?;
        (0..count).map(|_| Ok(String::from_utf8_lossy(&payload.bytes()?).into_owned())).collect()
    }

    /// Closes the session, which deletes its ephemeral nodes.
    pub(super) fn close(mut self) -> Result<()> {
        self.call(CLOSE, |_| ())?.checked("close").map(drop)
    }

    fn call(&mut self, opcode: i32, fill: impl FnOnce(&mut Body)) -> Result<Response> {
        self.xid += 1;
        let mut body = Body::default();
        fill(body.int(self.xid).int(opcode));
        self.round_trip(&body, self.xid)
    }

    fn round_trip(&mut self, body: &Body, xid: i32) -> Result<Response> {
        body.send(&mut self.stream)?;
        loop {
            let mut payload = Decoder::read(&mut self.stream)?;
            let response_xid = payload.int()?;
            let _zxid = payload.long()?;
            let code = payload.int()?;
            // Skip notifications, which have a different xid.
            if response_xid == xid {
                return Ok(Response { code, payload });
            }
        }
    }
}

/// Computes a session's password. ZooKeeper derives it from the session ID with `java.util.Random`,
/// so that every ensemble member can verify it.
fn password(session: i64) -> [u8; 16] {
    const SECRET: i64 = 0xB341_5C00;
    const FACTOR: i64 = 0x5_DEEC_E66D;
    const MASK: i64 = (1 << 48) - 1;
    let mut state = (session ^ SECRET ^ FACTOR) & MASK;
    let mut password = [0; 16];
    for chunk in password.as_chunks_mut().0 {
        state = state.wrapping_mul(FACTOR).wrapping_add(0xB) & MASK;
        *chunk = ((state >> 16) as i32).to_le_bytes();
    }
    password
}

struct Response {
    /// 0 for success.
    code: i32,
    payload: Decoder,
}

impl Response {
    fn checked(self, context: &str) -> Result<Decoder> {
        match self.code {
            0 => Ok(self.payload),
            code => {
                Err(ServerError::new(format!("{context}: ZooKeeper returned error code {code}")))
            }
        }
    }

    /// Returns `true` on success and `false` for the error code `expected`.
    fn false_on(self, expected: i32, context: &str) -> Result<bool> {
        if self.code == expected { Ok(false) } else { self.checked(context).map(|_| true) }
    }
}

/// A message to the server.
#[derive(Default)]
struct Body(Vec<u8>);

impl Body {
    fn int(&mut self, value: i32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    fn long(&mut self, value: i64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    fn flag(&mut self, value: bool) -> &mut Self {
        self.raw(&[value.into()])
    }

    fn text(&mut self, value: &str) -> &mut Self {
        self.bytes(value.as_bytes())
    }

    fn bytes(&mut self, value: &[u8]) -> &mut Self {
        self.int(value.len() as i32).raw(value)
    }

    fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn send(&self, stream: &mut TcpStream) -> Result<()> {
        let mut framed = Self::default();
        Ok(stream.write_all(&framed.bytes(&self.0).0)?)
    }
}

/// The unread bytes of a message from the server.
struct Decoder(std::vec::IntoIter<u8>);

impl Decoder {
    fn read(stream: &mut TcpStream) -> Result<Self> {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut bytes)?;
        Ok(Self(bytes.into_iter()))
    }

    fn int(&mut self) -> Result<i32> {
        self.array().map(i32::from_be_bytes)
    }

    fn long(&mut self) -> Result<i64> {
        self.array().map(i64::from_be_bytes)
    }

    fn bytes(&mut self) -> Result<Vec<u8>> {
        let length = usize::try_from(self.int()?).unwrap_or(0);
        Ok(self.0.by_ref().take(length).collect())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let bytes: Vec<_> = self.0.by_ref().take(N).collect();
        bytes.try_into().map_err(|_| ServerError::new("the ZooKeeper response is truncated"))
    }
}
