//! The arguments of `lockkit list`.

use std::num::NonZeroU32;

use clap::Args;

use crate::cli::commands::COMMON_EXIT_CODES;
use crate::cli::commands::parsers;
use crate::cli::store::args::StoreArgs;

/// List held keys and their holders.
///
/// Keys are fetched in pages of a few hundred, to limit the load on large stores. The list is not a
/// snapshot: keys that are acquired or released during the scan may or may not appear. On Redis, the
/// scan covers all keys. On ZooKeeper, all keys arrive in one response.
///
/// AGE is the time since the grant, or on etcd and ZooKeeper since the request. FREE IN is the maximum
/// time until the key is free, unless it is renewed. Both are rounded down. `lockkit inspect` and --json
/// show the exact times, and the tokens.
#[derive(Debug, Args)]
#[command(after_help = format!(
    "With --json, prints one line per key, in the format of `lockkit inspect --json`, without the \
     store and the job.\n\n\
     Exit codes:\n    0  success, even if no key is held\n{COMMON_EXIT_CODES}"
))]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,

    /// Print JSON, one line per key.
    #[arg(long)]
    pub(crate) json: bool,

    /// The maximum number of keys. A message on stderr reports that there may be more.
    #[arg(long, value_name = "N", value_parser = parsers::positive_integer, default_value = "1000")]
    pub(crate) limit: NonZeroU32,

    /// List only keys with this prefix, for example `deploy:`.
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
}
