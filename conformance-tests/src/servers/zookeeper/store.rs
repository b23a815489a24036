//! Inspects and modifies ZooKeeper's data directly, bypassing the client under test.

use std::net::SocketAddr;
use std::time::Duration;

use super::client::{Acl, Client};
use super::{ADMIN_USER, Zookeeper, four_letter};
use crate::servers::{Result, ServerError, until};

impl Zookeeper {
    /// Returns the paths of all descendants of `path`, parents first, excluding the `/zookeeper`
    /// subtree.
    ///
    /// # Errors
    /// If the server does not respond within 10 s.
    pub fn nodes(&self, path: &str) -> Result<Vec<String>> {
        let mut client = self.session()?;
        let mut found = Vec::new();
        let mut pending = vec![path.trim_end_matches('/').to_owned()];
        while let Some(parent) = pending.pop() {
            let parent_path = if parent.is_empty() { "/" } else { &parent };
            let mut names = client.children(parent_path)?;
            names.sort_unstable();
            let paths = names.iter().map(|name| format!("{parent}/{name}"));
            let paths: Vec<_> = paths.filter(|path| path != "/zookeeper").collect();
            pending.extend(paths.iter().cloned());
            found.extend(paths);
        }
        client.close()?;
        Ok(found)
    }

    /// Returns a node's data, or `None` if the node does not exist.
    ///
    /// # Errors
    /// If the server does not respond within 10 s.
    pub fn data(&self, path: &str) -> Result<Option<Vec<u8>>> {
        self.with_session(|client| client.data(path))
    }

    /// Creates a persistent node with an open ACL. Returns `false` if it already exists.
    ///
    /// # Errors
    /// If the parent does not exist, or the server does not respond within 10 s.
    pub fn create(&self, path: &str, data: impl AsRef<[u8]>) -> Result<bool> {
        self.with_session(|client| client.create(path, data.as_ref(), Acl::Open))
    }

    /// Deletes a node and returns whether it existed.
    ///
    /// # Errors
    /// If the node has children, or the server does not respond within 10 s.
    pub fn delete(&self, path: &str) -> Result<bool> {
        self.with_session(|client| client.delete(path))
    }

    /// Returns the paths of all ephemeral nodes, grouped by session ID.
    ///
    /// # Errors
    /// See [`ephemerals`].
    pub fn ephemerals(&self) -> Result<Vec<(i64, Vec<String>)>> {
        ephemerals(self.admin_address)
    }

    /// Expires a session. Its ephemeral nodes are gone when this returns, and its client sees the
    /// expiry when it reconnects.
    ///
    /// # Errors
    /// If the session does not exist, or the server does not respond within 10 s.
    pub fn expire(&self, session: i64) -> Result<()> {
        Client::take_over(self.admin_address, session)?.close()
    }

    /// Returns a metric from `mntr`, such as `zk_watch_count` or `zk_packets_received`.
    ///
    /// # Errors
    /// If the metric does not exist, or the server is not serving or does not respond within 10 s.
    pub fn metric(&self, name: &str) -> Result<u64> {
        let all = self.four_letter_command("mntr")?;
        let mut lines = all.lines().filter_map(|line| line.split_once('\t'));
        let value = lines.find(|(known, _)| *known == name).map(|(_, value)| value);
        value
            .and_then(|value| value.parse().ok())
            .ok_or_else(|| ServerError::new(format!("there is no metric `{name}`")))
    }

    /// Returns the number of packets received. Admin requests, including this one, also count.
    ///
    /// # Errors
    /// See [`metric`](Self::metric).
    pub fn packets(&self) -> Result<u64> {
        self.metric("zk_packets_received")
    }

    /// Waits until the number of watches equals `watches`.
    ///
    /// # Errors
    /// If `limit` elapses first.
    pub fn wait_until_watches(&self, watches: u64, limit: Duration) -> Result<()> {
        let mut last = 0;
        let result = until("watches", limit, || {
            last = self.metric("zk_watch_count")?;
            Ok(last == watches)
        });
        result.map_err(|_| {
            ServerError::new(format!("expected {watches} watches, found {last} after {limit:?}"))
        })
    }

    /// Opens an admin session that is authenticated as every configured user.
    fn session(&self) -> Result<Client> {
        let mut client = Client::connect(self.admin_address)?;
        if !self.users.is_empty() {
            client.add_auth(ADMIN_USER, ADMIN_USER)?;
        }
        for user in &self.users {
            client.add_auth(&user.name, &user.password)?;
        }
        Ok(client)
    }

    fn with_session<T>(&self, action: impl FnOnce(&mut Client) -> Result<T>) -> Result<T> {
        let mut client = self.session()?;
        let outcome = action(&mut client)?;
        client.close()?;
        Ok(outcome)
    }

    /// Creates each user's node, and makes the root read-only for clients.
    pub(super) fn add_users(&self) -> Result<()> {
        for user in &self.users {
            let mut client = Client::connect(self.admin_address)?;
            client.add_auth(&user.name, &user.password)?;
            client.create(&user.path, b"", Acl::Creator)?;
            client.close()?;
        }
        if self.users.is_empty() {
            return Ok(());
        }
        let mut client = Client::connect(self.admin_address)?;
        client.add_auth(ADMIN_USER, ADMIN_USER)?;
        client.set_acl("/", Acl::CreatorAndWorldRead)?;
        client.close()
    }
}

/// Returns the paths of all ephemeral nodes, grouped by session ID. `server` must accept plaintext
/// connections.
///
/// # Errors
/// If the server is not serving or does not respond within 10 s.
pub fn ephemerals(server: SocketAddr) -> Result<Vec<(i64, Vec<String>)>> {
    let dump = four_letter::query(server, "dump", four_letter::TIMEOUT)?;
    let mut found: Vec<(i64, Vec<String>)> = Vec::new();
    let lines = dump.lines().skip_while(|line| !line.starts_with("Sessions with Ephemerals"));
    for line in lines.skip(1).take_while(|line| !line.starts_with("Connections")) {
        if let Some(session) = line.strip_prefix("0x").and_then(|id| id.strip_suffix(':')) {
            let session = u64::from_str_radix(session, 16);
            let session = session.map_err(|error| ServerError::new(error.to_string()))?;
            found.push((session.cast_signed(), Vec::new()));
        } else if let Some((_, paths)) = found.last_mut() {
            paths.push(line.trim().to_owned());
        }
    }
    Ok(found)
}
