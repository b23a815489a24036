//! The result of a check of a deployment, from the backend that makes it to the reports that show it.

use std::fmt;

/// What can happen to a deployment that fails a [`Check`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consequence {
    /// Nothing by itself.
    Information,
    /// Locks or features are unavailable or slow.
    Unavailability,
    /// A job runs again or is skipped.
    LostJobRecords,
    /// A later holder gets a lower fencing token.
    TokensOutOfOrder,
    /// Two clients hold the same lock.
    TwoHolders,
}

macro_rules! checks {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $topic:literal, $consequence:ident;)*) => {
        /// What a [`Finding`] is about.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Check {
            $($(#[$doc])* $variant,)*
        }

        impl Check {
            /// Every check.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// **Frozen**, because URLs and reports contain it.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            const fn topic(self) -> &'static str {
                match self {
                    $(Self::$variant => $topic,)*
                }
            }

            /// What can happen if it fails.
            pub const fn consequence(self) -> Consequence {
                match self {
                    $(Self::$variant => Consequence::$consequence,)*
                }
            }
        }
    };
}

checks! {
    /// A replica that takes over has every grant.
    Replication = "replication", "role", TwoHolders;
    /// The server is not a replica.
    Replica = "replica", "role", TwoHolders;
    /// The URL leads to one store.
    SeparateStores = "separate-stores", "cluster", TwoHolders;
    /// Grants survive a restart of the server.
    Persistence = "persistence", "disk", TwoHolders;
    /// The server syncs its writes at all.
    NoFsync = "no-fsync", "disk", TwoHolders;
    /// It does so before it acknowledges them.
    FsyncInterval = "fsync-interval", "disk", TwoHolders;
    /// It evicts no lock.
    Eviction = "eviction", "backend", TwoHolders;
    /// Its version does not revoke live leases.
    LeaseRevocation = "lease-revocation", "version", TwoHolders;
    /// Its locks cover all nodes.
    LocalLocks = "local-locks", "cluster", TwoHolders;
    /// The lock table is transactional.
    TableEngine = "table-engine", "engine", TwoHolders;
    /// The lock table has the key and columns that the statements rely on.
    TableDefinition = "table-definition", "schema", TwoHolders;
    /// There is only one lock table.
    DuplicateTable = "duplicate-table", "schema", TwoHolders;
    /// The clocks that decide when locks expire agree with each other.
    ClockSkew = "clock-skew", "clock", TwoHolders;
    /// Every server responds, and its settings can be read.
    Settings = "settings", "rights", TwoHolders;
    /// A restart or failover that can have lost locks is detected, and starts a grace period.
    GracePeriod = "grace-period", "grace", Information;
    /// The client verifies the identity of a server on another machine.
    Tls = "tls", "tls", Information;
    /// Only the clients of the locks may change them.
    OpenAcl = "open-acl", "permissions", Information;
    /// The source of fencing tokens only increases.
    TokenSequence = "token-sequence", "fencing", TokensOutOfOrder;
    /// Job records can be written, and are kept.
    JobRecords = "job-records", "jobs", LostJobRecords;
    /// Distinct keys are distinct locks.
    Collation = "collation", "collation", Unavailability;
    /// A pooler or proxy leaves room for renewals.
    Proxy = "proxy", "proxy", Unavailability;
    /// The API server's responses have a `Date` header.
    DateHeader = "date-header", "clock", Unavailability;
    /// The user has every permission, and the store has room.
    Permissions = "permissions", "permissions", Unavailability;
    /// The server's version is supported.
    Version = "version", "version", Unavailability;
    /// The server is reachable and serves requests.
    Health = "health", "server", Unavailability;
    /// Its clock matches the local one.
    Clock = "clock", "clock", Information;
    /// A release notifies waiters.
    Notifications = "notifications", "wake-up", Unavailability;
    /// The store grants the requested TTL.
    Ttl = "ttl", "lock", Unavailability;
    /// The store keeps a lock for its `min_hold` after the process has exited.
    MinHold = "min-hold", "backend", Information;
    /// A detail, or a warning that has no check of its own.
    Other = "other", "backend", Information;
}

impl Check {
    /// Whether an unchanged deployment can pass it at one moment and fail it at the next.
    pub const fn is_momentary(self) -> bool {
        matches!(self, Self::Health | Self::Clock | Self::Notifications | Self::Ttl)
    }

    pub(crate) const fn bit(self) -> u64 {
        1 << self as u32
    }
}

/// The result of a [`Check`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The deployment is as it should be.
    Passed,
    /// It is not.
    Failed,
    /// The check could not be made.
    NotChecked,
}

/// How prominently a [`Finding`] is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Only `doctor` shows it.
    Note,
    /// Like `Note`, but it fails `failover-safe`.
    Unverified,
    /// Only `doctor` shows it, as a warning.
    Danger,
    /// A client warns about it too.
    Warning,
    /// Like `Warning`, but it fails `failover-safe`.
    FailoverRisk,
}

/// The result of one check of a deployment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Finding {
    /// What was checked.
    pub check: Check,
    /// The field `check` in the output of `doctor`, which scripts match on.
    pub topic: &'static str,
    /// The result.
    pub status: Status,
    /// How it is reported.
    pub level: Level,
    /// Whether a client grants no lock because of it, unless the URL acknowledges the check.
    pub refuses: bool,
    /// The server that it is about, unless it is about the whole deployment.
    pub server: Option<String>,
    /// What was found, and its consequence. Clients keep each distinct one, so it has no counters.
    pub cause: String,
    /// What to do about it.
    pub remedy: Option<String>,
}

impl Finding {
    /// Creates a finding that only `doctor` shows, as a warning if the check has failed.
    pub fn new(check: Check, status: Status, cause: impl Into<String>) -> Self {
        let level = if status == Status::Failed { Level::Danger } else { Level::Note };
        let cause = cause.into();
        let topic = check.topic();
        Self { check, topic, status, level, refuses: false, server: None, cause, remedy: None }
    }

    /// Creates a failure that a client warns about.
    pub fn warning(check: Check, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(check, Status::Failed, cause).remedy(remedy).level(Level::Warning)
    }

    /// Like [`warning`](Self::warning), for a deployment that admits two holders without any failure.
    /// The backend must pass it to `Core::check_refusals` before each attempt.
    pub fn refusal(check: Check, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { refuses: true, ..Self::warning(check, cause, remedy) }
    }

    /// Describes whether a server syncs its log, which `setting` turns off. Few clients can read the
    /// `evidence`, so an unknown result is only a note.
    pub fn log_sync(is_synced: Option<bool>, setting: &str, evidence: &str) -> Self {
        match is_synced {
            Some(true) => Self::new(Check::NoFsync, Status::Passed, "the log is synced to disk"),
            Some(false) => {
                let cause = format!(
                    "the server does not sync its log (`{setting}`): after a power failure, two \
                     clients can hold the same lock"
                );
                Self::warning(Check::NoFsync, cause, "remove that setting")
            }
            None => {
                let cause = format!("a client sees `{setting}` only in {evidence}");
                let finding = Self::new(Check::Other, Status::NotChecked, cause).topic("disk");
                finding.remedy("check that it is not set")
            }
        }
    }

    /// Sets the remedy.
    pub fn remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: Some(remedy.into()), ..self }
    }

    /// Sets the level.
    pub fn level(self, level: Level) -> Self {
        Self { level, ..self }
    }

    /// Replaces the check's usual topic with the one that a release has used.
    pub fn topic(self, topic: &'static str) -> Self {
        Self { topic, ..self }
    }

    /// Sets the server.
    pub fn on(self, server: impl fmt::Display) -> Self {
        Self { server: Some(server.to_string()), ..self }
    }

    /// Whether `doctor` shows it as a warning.
    pub fn is_warning(&self) -> bool {
        self.level >= Level::Danger
    }

    /// The cause and the remedy, without the server.
    pub fn text(&self) -> String {
        match &self.remedy {
            Some(remedy) => format!("{}; {remedy}", self.cause),
            None => self.cause.clone(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(server) = &self.server {
            write!(f, "{server}: ")?;
        }
        f.write_str(&self.text())
    }
}
