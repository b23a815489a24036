//! The flags that select a store and state its required capabilities.

use std::path::PathBuf;

use crate::{Capability, Require};
use clap::Args;
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};

pub(crate) const HEADING: &str = "Store";

/// The flags that select a store.
#[derive(Debug, Default, Args)]
pub(crate) struct StoreArgs {
    /// The URL of the store, for example `redis://localhost`.
    ///
    /// A store must be selected. Without --url, --url-file, --lock or --local, lockkit checks
    /// LOCKKIT_URL_FILE, then LOCKKIT_URL, and then the same variables in --env-file. An empty value
    /// is an error, because it usually means that a secret is missing. So is `memory:`, which
    /// processes cannot share.
    #[arg(long, value_name = "URL", value_parser = NonEmptyStringValueParser::new())]
    #[arg(help_heading = HEADING)]
    pub(crate) url: Option<String>,

    /// Read the URL from a file, which keeps passwords out of the command line and environment.
    ///
    /// URL, env and configuration files can be UTF-8, or UTF-16 with a byte order mark, and can have
    /// up to 4 MiB.
    #[arg(long, value_name = "FILE", conflicts_with = "url")]
    #[arg(help_heading = HEADING)]
    pub(crate) url_file: Option<PathBuf>,

    /// Use the URL and requirements of this named lock in the configuration file.
    #[arg(long = "lock", value_name = "NAME", conflicts_with_all = ["url", "url_file"])]
    #[arg(help_heading = HEADING)]
    pub(crate) name: Option<String>,

    /// Use this user's SQLite file on this machine.
    ///
    /// Its locks exclude no other user or machine. The file is $XDG_STATE_HOME/lockkit/locks.db, or
    /// else ~/.local/state/lockkit/locks.db.
    #[arg(long, conflicts_with_all = ["url", "url_file", "name"])]
    #[arg(help_heading = HEADING)]
    pub(crate) local: bool,

    /// The configuration file, with a `[lock.NAME]` table for each lock [default: $LOCKKIT_CONFIG,
    /// or lockkit.toml].
    #[arg(long, value_name = "FILE", requires = "name")]
    #[arg(help_heading = HEADING)]
    pub(crate) config: Option<PathBuf>,

    /// Also hold each key in the store at this URL, while moving away from it (see `lockkit
    /// migrate`).
    ///
    /// If the new URL comes from the environment, so can this one: LOCKKIT_MIGRATE_FROM. The value
    /// `none` ignores that variable.
    #[arg(long, value_name = "URL", value_parser = NonEmptyStringValueParser::new())]
    #[arg(help_heading = HEADING)]
    pub(crate) migrate_from: Option<String>,

    /// Read variables such as LOCKKIT_URL from a file.
    ///
    /// Only lines of the form `[export] LOCKKIT_NAME=value` are read, so the file can be your
    /// application's. Quotes are optional, and the last assignment wins. Neither $NAME nor escape
    /// sequences are expanded, because passwords contain `$` and `\`. A LOCKKIT_ line is refused if
    /// it has another form, or may be part of the value above it: inside its quotes, or after a line
    /// that ends with ` \`.
    ///
    /// The process environment takes precedence. `lockkit run` does not pass the file's variables to
    /// its command.
    #[arg(long, value_name = "FILE")]
    #[arg(help_heading = HEADING)]
    pub(crate) env_file: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) requirements: Requirements,
}

impl StoreArgs {
    /// Whether a flag selects the store, which makes lockkit ignore `LOCKKIT_URL`.
    pub(crate) fn selects_store(&self) -> bool {
        self.local || self.name.is_some() || self.url_file.is_some() || self.url.is_some()
    }
}

/// The `--require` flag.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Requirements {
    /// Refuse a store that lacks one of these capabilities.
    ///
    /// `cp`: favours mutual exclusion over availability when servers fail; `fenced`: issues fencing
    /// tokens; `strictly-fenced`: fencing tokens increase as long as the store keeps its committed
    /// data; `fair`: first come, first served; `failover-safe`: a failover cannot lose a held lock,
    /// which rules out asynchronous replication; `detach`: a lock can be handed to another process;
    /// `distributed`: machines can share the store, which rules out SQLite; `push`: a release
    /// notifies waiters; `stored-reentrancy`: an owner can re-enter from another process.
    ///
    /// LOCKKIT_REQUIRE takes the same list, or `none`. The requirements of the flag, the variable
    /// and a named lock all apply.
    #[arg(long, value_name = "CAPABILITY", value_delimiter = ',', value_parser = capability_parser())]
    #[arg(help_heading = HEADING)]
    pub(crate) require: Vec<Capability>,
}

impl Requirements {
    pub(crate) fn all(&self) -> Require {
        self.require.iter().copied().fold(Require::nothing(), Require::and)
    }
}

fn capability_parser() -> impl TypedValueParser<Value = Capability> {
    PossibleValuesParser::new(Capability::all().map(Capability::name))
        .try_map(|name| name.parse::<Capability>())
}
