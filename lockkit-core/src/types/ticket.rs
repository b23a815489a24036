//! The text with which another process resumes a detached lock.
//!
//! **Frozen**, because tickets outlive a deploy: `lockkit1/BACKEND/MODE/TTL/TOKENS/KEY`. The mode is
//! `x`, `s` or the number of permits, the TTL is in milliseconds, the claim tokens are separated by
//! dots, and the backend's name and the key are [encoded](super::encoding).

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::{Error, Key, Mode, Result, Token, encoding};

const VERSION: &str = "lockkit1";

/// In bytes. An encoded key takes at most 1,536, and a token 33.
const MAX_LENGTH: usize = 4096;

/// In bytes. Error messages quote the name.
const MAX_BACKEND_LENGTH: usize = 128;

/// Identifies a detached claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub(crate) backend: String,
    pub(crate) key: Key,
    pub(crate) mode: Mode,
    pub(crate) ttl: Duration,
    /// The claim's token in each store.
    pub(crate) tokens: Vec<Token>,
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = match self.mode {
            Mode::Exclusive => "x".to_owned(),
            Mode::Shared => "s".to_owned(),
            Mode::Permit { limit } => limit.to_string(),
        };
        let tokens = self.tokens.iter().map(Token::to_string).collect::<Vec<_>>().join(".");
        let backend = encoding::encode(&self.backend);
        let ttl = self.ttl.as_millis();
        write!(f, "{VERSION}/{backend}/{mode}/{ttl}/{tokens}/{}", self.key.encoded())
    }
}

impl FromStr for Ticket {
    type Err = Error;

    /// The error does not quote `text`, which may be a secret that was passed by mistake.
    fn from_str(text: &str) -> Result<Self> {
        (text.len() <= MAX_LENGTH).then(|| parse(text.trim())).flatten().ok_or_else(|| {
            Error::configuration("invalid ticket: expected the unchanged result of `Guard::detach`")
        })
    }
}

fn parse(text: &str) -> Option<Ticket> {
    let fields: Vec<&str> = text.split('/').collect();
    let [VERSION, backend, mode, ttl, tokens, key] = fields[..] else { return None };
    Some(Ticket {
        backend: encoding::decode(backend).filter(|name| name.len() <= MAX_BACKEND_LENGTH)?,
        key: Key::new(encoding::decode(key)?).ok()?,
        mode: match mode {
            "x" => Mode::Exclusive,
            "s" => Mode::Shared,
            limit => Mode::Permit { limit: limit.parse().ok()? },
        },
        ttl: Duration::from_millis(ttl.parse().ok()?),
        tokens: tokens.split('.').map(|token| token.parse().ok()).collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "000102030405060708090a0b0c0d0e0f";

    #[test]
    fn golden() {
        let permit = Mode::Permit { limit: 3.try_into().unwrap() };
        for (mode, letter) in [(Mode::Exclusive, "x"), (Mode::Shared, "s"), (permit, "3")] {
            let ticket = Ticket {
                backend: "migration".to_owned(),
                key: Key::new("export/7 é").unwrap(),
                mode,
                ttl: Duration::from_secs(30),
                tokens: vec![TOKEN.parse().unwrap(); 2],
            };
            let text =
                format!("lockkit1/migration/{letter}/30000/{TOKEN}.{TOKEN}/export%2F7%20%C3%A9");
            assert_eq!(ticket.to_string(), text);
            assert_eq!(format!("{text}\r\n").parse::<Ticket>().unwrap(), ticket);
        }
    }

    #[test]
    fn oversized_tickets_are_rejected() {
        let ticket = |backend: &str, tokens| {
            let tokens = vec![TOKEN; tokens].join(".");
            let key = "%20".repeat(512);
            format!("lockkit1/{backend}/x/1000/{tokens}/{key}").parse::<Ticket>()
        };
        assert!(ticket("migration", 2).is_ok());
        assert!(ticket("migration", 1000).is_err());
        assert!(ticket(&"a".repeat(1000), 1).is_err());
    }

    #[test]
    fn malformed_tickets_are_rejected_without_being_quoted() {
        let valid = format!("lockkit1/redis/x/1000/{TOKEN}/k");
        assert!(valid.parse::<Ticket>().is_ok());
        let edits =
            [("1/", "2/"), ("/x", "/0"), ("1000", "-1"), (TOKEN, ""), ("/k", "/"), ("/k", "/a/b")];
        for text in edits.map(|(from, to)| valid.replacen(from, to, 1)) {
            let error = text.parse::<Ticket>().unwrap_err();
            assert!(
                matches!(error, Error::Configuration(_)) && !error.to_string().contains("redis")
            );
        }
    }
}
