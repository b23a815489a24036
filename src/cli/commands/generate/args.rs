//! The arguments of `lockkit schema`, `completions` and `man`.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;

use crate::connect::registry;

/// Print what to create in a store: SQL tables or a Kubernetes Role.
///
/// On SQL, lockkit creates the lock table and the table of job records on first use. Use this
/// command if you manage the schema yourself and set `migrate=false` in the URL. It also prints
/// `lockkit_fences`, which lockkit never creates. The library's fencing checks and its locks inside a
/// transaction need that table, in the database of the protected data.
#[derive(Debug, Args)]
pub(crate) struct SchemaArgs {
    /// The backend. Only those that this program was built with are listed.
    #[arg(value_parser = backends_with_schema())]
    pub(crate) backend: String,

    /// The locking strategy, as in the URL's `strategy` parameter. The default is `table`.
    #[arg(long, value_name = "STRATEGY")]
    #[arg(value_parser = ["table", "version", "for-update", "advisory"])]
    pub(crate) strategy: Option<String>,

    /// Override the default table name.
    #[arg(long, value_name = "NAME")]
    pub(crate) table: Option<String>,
}

fn backends_with_schema() -> Vec<&'static str> {
    let backends = registry::all().into_iter().filter(|backend| backend.schema.is_some());
    backends.flat_map(|backend| backend.schemes).copied().collect()
}

/// Print a shell completion script.
///
/// For example: lockkit completions bash > ~/.local/share/bash-completion/completions/lockkit
#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// The shell to generate the script for.
    pub(crate) shell: Shell,
}

/// Write manual pages: lockkit.1, lockkit-run.1 and so on.
#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// The output directory, for example ~/.local/share/man/man1. It is created if necessary.
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
}
