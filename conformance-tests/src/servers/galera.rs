//! A Galera cluster of MariaDB servers, each of which accepts writes.

use std::time::Duration;

use super::{MariaDb, MariaDbBuilder, Result, free_port, until};

/// How long a node may take to join the cluster, or to notice that another has left.
const TIMEOUT: Duration = Duration::from_secs(60);

impl MariaDbBuilder {
    /// Starts a Galera cluster of `size` nodes, and waits until all are synchronized.
    ///
    /// # Errors
    /// If MariaDB or Galera is missing, or a node does not join.
    pub fn start_galera(&self, size: usize) -> Result<Vec<MariaDb>> {
        // Nodes that start from the same data need no state transfer script.
        let original = self.galera_node(free_port()?, "")?.start()?;
        original.process().terminate()?;

        let first = free_port()?;
        let mut nodes = vec![self.galera_node(first, "")?.start_copy_of(&original)?];
        for _ in 1..size {
            let node = self.galera_node(free_port()?, &format!("127.0.0.1:{first}"))?;
            nodes.push(node.start_copy_of(&original)?);
        }
        for node in &nodes {
            node.wait_for_status("wsrep_local_state_comment", "Synced")?;
        }
        Ok(nodes)
    }

    /// Configures a node that listens for its peers on `port`, and joins `cluster`.
    fn galera_node(&self, port: u16, cluster: &str) -> Result<Self> {
        let options = format!(
            "gmcast.listen_addr=tcp://127.0.0.1:{port};ist.recv_addr=127.0.0.1:{};gcache.size=4M",
            free_port()?
        );
        Ok(self
            .clone()
            .set("binlog-format", "ROW")
            .set("wsrep-on", "ON")
            .set("wsrep-provider", "/usr/lib/galera/libgalera_smm.so")
            .set("wsrep-provider-options", options)
            .set("wsrep-cluster-address", format!("gcomm://{cluster}"))
            .set("wsrep-node-address", format!("127.0.0.1:{port}"))
            .set("wsrep-sst-receive-address", format!("127.0.0.1:{}", free_port()?)))
    }
}

impl MariaDb {
    /// Waits until the global status variable `name` has this `value`.
    ///
    /// # Errors
    /// If that takes more than a minute.
    pub fn wait_for_status(&self, name: &str, value: &str) -> Result<()> {
        let query = format!("SHOW GLOBAL STATUS LIKE '{name}'");
        until(name, TIMEOUT, || Ok(self.sql(&query)? == [format!("{name}\t{value}")]))
    }
}
