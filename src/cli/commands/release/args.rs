//! The arguments of `lockkit release`.

use crate::{Token, Which};
use clap::{ArgGroup, Args};

use crate::cli::commands::COMMON_EXIT_CODES;
use crate::cli::store::args::StoreArgs;

/// Force-release a lock that another process holds.
///
/// Use this for a holder that hangs. The holder detects the loss at its next renewal, within a
/// third of its TTL, and may run concurrently with the next holder until then. `lockkit run` kills
/// its command when it detects the loss.
///
/// On a terminal, lockkit shows the holder and prompts for confirmation. It releases nothing if the
/// holder changes before you confirm.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("holder").required(true))]
#[command(override_usage = "lockkit release [OPTIONS] <--fence <N>|--token <TOKEN>|--force> <KEY>")]
#[command(after_help = format!(
    "With --json, prints the state before the release in the format of `lockkit inspect --json`, \
     without the store and the last success, plus `released`: true or false.\n\n\
     Exit codes:\n    0  the lock was released\n    1  no holder \
     matched, or the prompt was declined\n{COMMON_EXIT_CODES}"
))]
pub(crate) struct ReleaseArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,

    /// Release only the holder with this fencing token (see `lockkit inspect`), never a later one.
    #[arg(long, value_name = "N", group = "holder")]
    pub(crate) fence: Option<u64>,

    /// Release only the holder with this claim token (see `lockkit inspect`), for stores without
    /// fencing tokens.
    #[arg(long, value_name = "TOKEN", group = "holder", value_parser = parse_token)]
    pub(crate) token: Option<Token>,

    /// Release all current holders.
    #[arg(long, group = "holder")]
    pub(crate) force: bool,

    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,

    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,

    /// The key to release.
    pub(crate) key: String,
}

impl ReleaseArgs {
    /// The holders to release.
    pub(crate) fn selector(&self) -> Which {
        match (self.fence, self.token) {
            (Some(fence), _) => Which::Fence(fence),
            (_, Some(token)) => Which::Token(token),
            _ => Which::Whoever,
        }
    }
}

fn parse_token(text: &str) -> Result<Token, String> {
    text.parse().map_err(|_| "expected 32 hexadecimal digits".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    #[derive(Parser)]
    enum Cli {
        Release(super::ReleaseArgs),
    }

    #[test]
    fn exactly_one_holder_selector_is_required() {
        let parses = |args: &str| {
            let args = ["lockkit", "release"].into_iter().chain(args.split_whitespace());
            Cli::try_parse_from(args).is_ok()
        };
        assert!(parses("k --fence 3") && parses("k --force --yes"));
        assert!(parses("k --token 0123456789abcdef0123456789abcdef"));
        for args in ["k", "k --yes", "k --fence 3 --force", "k --fence x", "k --token 12"] {
            assert!(!parses(args), "{args}");
        }
    }
}
