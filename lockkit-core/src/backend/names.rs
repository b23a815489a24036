//! How a backend derives stored names from lock names.

use std::borrow::Cow;

use super::url::Params;
use crate::types::{Result, encoding, listing};

/// How a lock name is written to the store. The URL parameter `names` selects it.
///
/// All clients of a lock must agree on this setting, unless the name needs no encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Names {
    /// The backend's own format, which can store every name. For Redis, etcd and ZooKeeper this is
    /// the percent [`encoding`].
    #[default]
    Encoded,
    /// The name is stored unchanged, as other lock libraries store it. A name that the store cannot
    /// keep apart from other names is rejected.
    Raw,
}

impl Names {
    /// Takes the URL parameter `names`.
    ///
    /// # Errors
    /// [`Error::Configuration`](crate::Error::Configuration) unless it is `encoded` or `raw`.
    pub fn read(params: &mut Params) -> Result<Option<Self>> {
        params.choice("names", &[("encoded", Self::Encoded), ("raw", Self::Raw)])
    }

    /// Returns whether this setting or an empty `prefix` suggests that another library shares the locks.
    pub fn suggests_sharing(self, prefix: &str) -> bool {
        self == Self::Raw || prefix.is_empty()
    }

    /// Returns the stored form of `name`.
    pub fn encode(self, name: &str) -> Cow<'_, str> {
        match self {
            Self::Encoded => encoding::encode(name),
            Self::Raw => name.into(),
        }
    }

    /// Returns the name whose stored form is `stored`, if there is one.
    pub fn decode(self, stored: &str) -> Option<String> {
        match self {
            Self::Encoded => encoding::decode(stored),
            Self::Raw => Some(stored.to_owned()),
        }
    }

    /// Returns a prefix common to the stored forms of all names that start with `prefix`.
    pub fn stored_prefix(self, prefix: &str) -> String {
        match self {
            Self::Encoded => listing::stored_prefix(prefix),
            Self::Raw => prefix.to_owned(),
        }
    }
}
