//! The arguments of `lockkit doctor`.

use clap::Args;
use clap::builder::Resettable;

use crate::cli::store::args::StoreArgs;

const DETAILS: &str = "\
lockkit connects, checks that each server is reachable, acquires and releases the key `lockkit:doctor`, \
and passes a second key between two clients to test release notifications. On SQL \
databases, it also reports a table that scheduled jobs or fencing checks cannot use. That is only a \
NOTE, with the severity \"ok\", because locks do not need those tables.

The report starts with its findings. A WARNING makes the exit code 1, and a NOTE does not affect it. \
It ends with the verdict, as in `lockkit compare`. It is \"unknown\" if lockkit cannot connect or log in.

lockkit checks every host of the URL and their peers, such as replicas. A healthy peer is reported as \
unreachable if it advertises an address that works only inside its container.

A warning ends with its name. To accept its risk, add the name to the URL parameter `acknowledge`. A \
warning without a name cannot be acknowledged.
  Two clients can hold one lock:
    replication, replica, separate-stores, persistence, no-fsync,
    fsync-interval, eviction, lease-revocation, local-locks, table-engine,
    table-definition, duplicate-table, clock-skew, and settings, which means
    that a server's settings could not be read
  Fencing tokens can be out of order: token-sequence
  Job records can be lost: job-records
  Locks can be unavailable or slow:
    collation, proxy, date-header, permissions, version, health, notifications,
    and ttl, which means that the store grants another TTL than requested
  No consequence by itself:
    clock         a server's clock differs from the local one
    min-hold      the store frees a key at exit, despite its minimum hold time
    grace-period  whether grants pause after a restart or failover
    open-acl      anyone may change nodes below a private ZooKeeper parent
    tls           the client does not verify both the certificate and the name
                  of a server on another machine; only a NOTE, because plain
                  TCP is ordinary in a private network

With --all, or with --config alone, lockkit checks every lock of the configuration file, and prints a \
line for each. The exit code is the highest of theirs.

With --json, prints one object for each store or lock:
  lock          the lock's name, if the whole file is checked
  backend       the name of the backend
  store         the URL, without credentials and tuning parameters
  severity      the worst finding: \"ok\", \"warning\" or \"error\"
  findings      objects with `check`, `severity`, `text`, and:
    name          the name for the URL parameter `acknowledge`
    status        \"passed\", \"failed\" or \"not_checked\"
    consequence   of a failure: \"two_holders\", \"tokens_out_of_order\",
                  \"lost_job_records\", \"unavailability\" or \"information\"
    server, remedy, acknowledged
  capabilities, verdict  as in the report of `lockkit compare`
A lock whose client cannot be created has only `lock`, `severity` and `error`.

Exit codes:
    0  no problems found, or only those that --allow-acknowledged allows
    1  locking works, but there are warnings
   64  usage or configuration error
   69  the store is unavailable
   70  internal or operating system error
   75  a concurrent or recently killed `lockkit doctor` holds the test keys
   77  permission denied by the store or the file system";

/// Check a store, and report its capabilities and risky settings.
#[derive(Debug, Args)]
#[command(after_help = DETAILS, mut_arg("config", |arg| arg.requires(Resettable::Reset)))]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,

    /// Check every lock of the configuration file.
    #[arg(long, conflicts_with_all = ["url", "url_file", "name", "local", "service"])]
    pub(crate) all: bool,

    /// Exit with 0 if the URL parameter `acknowledge` names every warning.
    ///
    /// The report and the verdict are unchanged. A migration uses the parameter of its new URL.
    #[arg(long)]
    pub(crate) allow_acknowledged: bool,

    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,

    /// The store, as an alternative to --url or LOCKKIT_URL.
    #[arg(value_name = "URL", conflicts_with_all = ["url", "url_file", "name", "local", "migrate_from"])]
    pub(crate) service: Option<String>,
}

impl DoctorArgs {
    pub(super) fn checks_whole_file(&self) -> bool {
        let selects_one = self.store.selects_store() || self.service.is_some();
        self.all || (self.store.config.is_some() && !selects_one)
    }
}
