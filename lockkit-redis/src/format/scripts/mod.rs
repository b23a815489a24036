//! The Lua scripts and their arguments. The server runs each script atomically.
//!
//! Their behaviour is **frozen**. Any edit, even to a comment, requires updating `digests.txt`.

use std::sync::LazyLock;
use std::time::Duration;

use lockkit_core::{Claim, Mode, Token, Which};

use super::keys::Keys;
use super::redisson::Redisson;
use super::value::millis;
use crate::config::options::Layout;

/// A script and its SHA-1 digest for `EVALSHA`.
#[derive(Debug)]
pub(crate) struct Script {
    pub(crate) text: &'static str,
    pub(crate) sha: String,
}

impl Script {
    pub(crate) fn new(text: &'static str) -> Self {
        Self { text, sha: sha1_smol::Sha1::from(text).digest().to_string() }
    }
}

macro_rules! scripts {
    ($($(#[$doc:meta])* $name:ident = $($part:literal)+;)*) => {
        $($(#[$doc])* pub(crate) static $name: LazyLock<Script> =
            LazyLock::new(|| Script::new(concat!($(include_str!($part)),+)));)*

        #[cfg(test)]
        fn all() -> Vec<(&'static str, &'static Script)> {
            vec![$((stringify!($name), &*$name)),*]
        }
    };
}

scripts! {
    /// Attempts to acquire a claim.
    ACQUIRE = "acquire_unused.lua" "common.lua" "request_notification.lua" "join_chain.lua" "acquire.lua";
    /// Extends the lease of a claim.
    RENEW = "common.lua" "renew.lua";
    /// Extends the leases of many exclusive claims on one server.
    RENEW_BATCH = "renew_batch.lua";
    /// Releases a claim that is stored as a string and has no helper keys.
    RELEASE_PLAIN = "release_plain.lua";
    /// Releases many plain claims for which nobody waits.
    RELEASE_BATCH = "release_batch.lua";
    /// Releases any claim, including its queue entry and writer-intent marker.
    RELEASE = "release_unqueued.lua" "common.lua" "redisson.lua" "release.lua";
    /// Sets the expiry of a claim that is detached or kept for `min_hold`.
    LINGER = "common.lua" "redisson.lua" "earlier_expiry.lua" "linger.lua";
    /// Moves a claim to a new claim token.
    RESUME = "common.lua" "earlier_expiry.lua" "resume.lua";
    /// Describes the holder of a key.
    INSPECT = "common.lua" "inspect.lua";
    /// Describes the holder of a key, and requests a notification of its release.
    WATCH = "common.lua" "request_notification.lua" "watch.lua";
    /// Removes claims regardless of which client holds them.
    FORCE_RELEASE = "common.lua" "redisson.lua" "force_release.lua";
    /// Adds the fencing token to a claim that was created with `SET`.
    RECORD_FENCE = "record_fence.lua";
    /// Not run alone: [`Recording`](super::records::Recording) wraps other scripts in it.
    RECORDS = "records.lua";
    /// Reads a watermark.
    READ_WATERMARK = "read_watermark.lua";
    /// Reads a watermark without write access.
    PEEK_WATERMARK = "peek_watermark.lua";
    /// Raises a watermark.
    RAISE_WATERMARK = "raise_watermark.lua";
    /// Deletes a watermark.
    REMOVE_WATERMARK = "remove_watermark.lua";
    /// Records an incarnation of the server, and returns all that are known.
    RECORD_SERVER = "record_server.lua";
}

/// The arguments of [`ACQUIRE`].
pub(crate) struct AcquireArgs<'a> {
    pub(crate) token: Token,
    pub(crate) mode: Mode,
    pub(crate) ttl: Duration,
    /// Whether to register as a waiter if the lock is busy, for example with a queue entry or a
    /// writer-intent marker.
    pub(crate) waits: bool,
    pub(crate) fair: bool,
    pub(crate) layout: Layout,
    /// Empty if the claim has no owner.
    pub(crate) owner: &'a str,
    pub(crate) label: &'a str,
}

impl AcquireArgs<'_> {
    pub(crate) fn encode(&self, keys: &Keys) -> Vec<Vec<u8>> {
        let layout = match self.layout {
            Layout::Hash => "hash",
            Layout::String => "string",
        };
        self.encode_as(layout, self.owner, keys)
    }

    /// For a plain claim that joins the chain whose owner is `chain`.
    pub(crate) fn encode_in_chain(&self, keys: &Keys, chain: Token) -> Vec<Vec<u8>> {
        self.encode_as("chain", &chain.to_string(), keys)
    }

    fn encode_as(&self, layout: &str, owner: &str, keys: &Keys) -> Vec<Vec<u8>> {
        vec![
            keys.channel(),
            self.token.digits().into(),
            encode_mode(self.mode),
            millis(self.ttl).to_string().into(),
            if self.waits { "wait" } else { "try" }.into(),
            encode_flag(self.fair),
            layout.into(),
            owner.into(),
            self.label.into(),
        ]
    }
}

/// The arguments of [`RELEASE`].
pub(crate) fn release_args(
    keys: &Keys,
    token: Token,
    mode: Mode,
    fair: bool,
    redisson: Redisson,
) -> Vec<Vec<u8>> {
    let token = token.digits().into();
    let [channel, sharded] = redisson.script_args(keys);
    vec![keys.channel(), token, encode_flag(fair), channel, encode_mode(mode), sharded]
}

/// The arguments of [`LINGER`].
pub(crate) fn linger_args(
    keys: &Keys,
    token: Token,
    remaining: Duration,
    redisson: Redisson,
    fence: Option<u64>,
    chain: Option<Token>,
) -> Vec<Vec<u8>> {
    let [channel, sharded] = redisson.script_args(keys);
    let fence = fence.map_or_default(|fence| fence.to_string());
    let remaining = millis(remaining).to_string();
    let chain = chain.map_or_default(|owner| owner.to_string());
    vec![
        token.to_string().into(),
        remaining.into(),
        channel,
        sharded,
        fence.into(),
        keys.channel(),
        chain.into(),
    ]
}

/// The arguments of [`RESUME`], which moves the claim `from` to the token `to`. The mode, TTL and
/// label are those of `claim`.
pub(crate) fn resume_args(keys: &Keys, from: Token, to: Token, claim: &Claim) -> Vec<Vec<u8>> {
    vec![
        from.to_string().into(),
        to.to_string().into(),
        encode_mode(claim.mode),
        millis(claim.ttl).to_string().into(),
        claim.label.as_deref().unwrap_or_default().into(),
        keys.channel(),
    ]
}

/// The arguments of [`FORCE_RELEASE`]. A raw name can be any key of the application, so with
/// `is_raw` the script keeps a foreign key that has no expiry.
pub(crate) fn force_release_args(
    keys: &Keys,
    which: Which,
    redisson: Redisson,
    is_raw: bool,
) -> Vec<Vec<u8>> {
    let (selector, value) = match which {
        Which::Fence(fence) => ("fence", fence.to_string()),
        Which::Token(token) => ("token", token.to_string()),
        _ => ("any", String::new()),
    };
    let [channel, sharded] = redisson.script_args(keys);
    vec![keys.channel(), selector.into(), value.into(), channel, sharded, encode_flag(is_raw)]
}

fn encode_mode(mode: Mode) -> Vec<u8> {
    match mode {
        Mode::Shared => "s".into(),
        Mode::Permit { limit } => format!("p{limit}").into(),
        _ => "x".into(),
    }
}

fn encode_flag(flag: bool) -> Vec<u8> {
    if flag { "1" } else { "0" }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// FROZEN: before updating a digest, verify that the script stays compatible with other lockkit
    /// versions.
    #[test]
    fn golden_digests() {
        let digests: Vec<_> = all().iter().map(|(name, s)| format!("{name} {}", s.sha)).collect();
        assert_eq!(digests.join("\n"), include_str!("digests.txt").trim_end());
    }
}
