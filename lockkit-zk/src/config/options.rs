//! Public options of the ZooKeeper backend.

use lockkit_core::{Names, Prefix};
use zookeeper_client::Acl;

/// ZooKeeper-specific options. Each field has a URL parameter of the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZkOptions {
    /// The prefix of every key, at most 128 bytes. Each slash adds a level of parent nodes. Leave
    /// it empty to share locks with other libraries. Default: `lockkit:`.
    pub prefix: String,
    /// How names are stored. With [`Names::Raw`] and an empty prefix, a name such as
    /// `/locks/orders/42` is the path that Curator and kazoo take. The default, `None`, encodes
    /// names, and warns if that changes one while the prefix is empty.
    ///
    /// The prefix is always encoded. Raw names have these limits:
    ///
    /// - Invalid paths are refused, including those with control characters or most emoji. So are
    ///   `/zookeeper`, and segments that look like a claim, start with `lockkit-probe` or end with
    ///   `%watermark`.
    /// - A leading slash is optional if the prefix is empty or ends with a slash, so `a` and `/a` are one
    ///   lock. Re-entrant requests must use the same spelling.
    /// - Nested names are independent locks. Curator's mutex, however, waits for a nested node whose name
    ///   sorts before a sequence number, such as `0`.
    /// - `connect` checks the permissions at the URL's path, and a listing walks every readable node below
    ///   it.
    /// - A reused kazoo `Lock` raises `NoNodeError` after the server has deleted lockkit's empty lock node.
    /// - While Curator's `LeaderLatch` or semaphores use a path, lockkit refuses to acquire it or to report
    ///   it as free. It does not detect kazoo's `Semaphore`.
    pub names: Option<Names>,
    /// The naming scheme of claim nodes. Default: [`Layout::Lock`].
    pub layout: Layout,
    /// The ACL of the nodes that this client creates. If it is empty, which is the default, a node
    /// below a private parent gets that parent's ACL, and any other `world:anyone:cdrwa`.
    ///
    /// A parent is private if only some users may create children. Each of them also gets `d` and `r` on
    /// the new node, which a lock needs. An ACL that you set must grant this client `cdr`.
    pub acl: Vec<Acl>,
}

impl Default for ZkOptions {
    fn default() -> Self {
        let acl = Vec::new();
        Self { prefix: Prefix::DEFAULT.to_owned(), names: None, layout: Layout::default(), acl }
    }
}

/// The naming scheme of claim nodes. lockkit recognizes both schemes, so the choice matters only
/// when locks are shared with another library.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Layout {
    /// Compatible with Curator's `InterProcessMutex`, and with kazoo's `Lock` if that is given
    /// `extra_lock_patterns=["-lock-"]`.
    #[default]
    Lock,
    /// Compatible with Curator's `InterProcessReadWriteLock`.
    ReadWrite,
}
