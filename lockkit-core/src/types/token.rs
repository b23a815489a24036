//! The identity of one claim.
//!
//! Each token comes straight from the operating system. A generator or buffer in the process would save a
//! system call, but a restored snapshot of the machine would repeat its tokens.

use std::fmt;

use uuid::Uuid;

/// A random UUID that identifies one claim. It is unrelated to the [fencing
/// token](crate::Guard::fence).
///
/// Each claim gets a new token from the operating system's random source before it sends a request,
/// so threads, forked processes and restored snapshots do not generate duplicates.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token(Uuid);

impl Token {
    /// Identifies no claim. See [`Contender::stored_tokens`](crate::Contender::stored_tokens).
    pub const UNRESUMABLE: Self = Self(Uuid::nil());

    /// Generates a random token.
    #[allow(clippy::new_without_default)] // A random `Default` would be misleading.
    pub fn new() -> Self {
        // Use `new_v4` only if the system call fails. Any crate can enable `uuid/fast-rng`, which
        // makes `new_v4` use a generator whose state is copied by a fork.
        let mut bytes = [0; 16];
        Self(match getrandom::fill(&mut bytes) {
            Ok(()) => uuid::Builder::from_random_bytes(bytes).into_uuid(),
            Err(_) => Uuid::new_v4(),
        })
    }

    /// Returns the token as 32 lowercase hexadecimal ASCII digits.
    pub fn digits(&self) -> [u8; 32] {
        let mut digits = [0; 32];
        self.0.as_simple().encode_lower(&mut digits);
        digits
    }

    /// The 16 bytes, for stores with binary columns.
    pub fn as_bytes(&self) -> &[u8; 16] {
        self.0.as_bytes()
    }

    /// Creates a token from its bytes. Returns `None` unless there are exactly 16.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        Uuid::from_slice(bytes).ok().map(Self)
    }
}

impl fmt::Display for Token {
    /// 32 lower-case hexadecimal digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.0.as_simple(), f)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::str::FromStr for Token {
    type Err = crate::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Uuid::try_parse(text).map(Self).map_err(|_| {
            crate::Error::configuration("invalid token: expected 32 hexadecimal digits")
        })
    }
}
