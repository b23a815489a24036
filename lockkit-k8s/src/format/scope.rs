//! Maps keys to the names of Leases.

use lockkit_core::support::redact;
use lockkit_core::{Error, Key, Names, Prefix, Result, encoding};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{Record, SCOPE_LABEL};
use crate::config::is_dns_label;

/// The start of every encoded name. Raw names must not use it.
const RESERVED: &str = "lockkit.";
const KEY_ANNOTATION: &str = "lockkit/key";
const MAX_NAME_BYTES: usize = 253;
const MAX_SLUG_BYTES: usize = 48;

/// The locks or the watermarks with one prefix.
#[derive(Debug, Clone)]
pub(crate) struct Scope {
    kind: &'static str,
    prefix: Prefix,
    label: String,
}

impl Scope {
    pub(crate) fn locks(prefix: Prefix, names: Names) -> Self {
        Self::new(if names == Names::Raw { "raw" } else { "lock" }, prefix)
    }

    pub(crate) fn watermarks(prefix: Prefix) -> Self {
        Self::new("watermark", prefix)
    }

    fn new(kind: &'static str, prefix: Prefix) -> Self {
        let label = format!("{kind}-{:.16}", sha256(prefix.as_str()));
        Self { kind, prefix, label }
    }

    pub(crate) fn is_raw(&self) -> bool {
        self.kind == "raw"
    }

    /// Fails if a raw name is invalid.
    pub(crate) fn name(&self, key: &Key) -> Result<String> {
        let kind = self.kind;
        let prefix = self.prefix.as_str();
        let name = [prefix, key.as_str()].concat();
        if !self.is_raw() {
            // The length makes the input of the hash unambiguous.
            let hash = sha256(&format!("{kind}:{}:{name}", prefix.len()));
            return Ok(format!("{RESERVED}{}.{hash}", slug(&name)));
        }
        let is_valid = name.len() <= MAX_NAME_BYTES && name.split('.').all(is_dns_label);
        if is_valid && !name.starts_with(RESERVED) {
            return Ok(name);
        }
        Err(Error::configuration(format!(
            "with `names=raw`, `{}` must be a valid name for a Lease: at most {MAX_NAME_BYTES} \
             lower-case letters, digits, inner hyphens and dots, not starting with `{RESERVED}`",
            format!("{prefix}{}", redact(key.as_str())).escape_debug()
        )))
    }

    /// Returns the key whose Lease is `record`, if that is in this scope.
    pub(crate) fn key(&self, record: &Record) -> Option<Key> {
        let key = if self.is_raw() {
            Key::new(record.name().strip_prefix(self.prefix.as_str())?)
        } else {
            Key::new(encoding::decode(record.annotation(KEY_ANNOTATION)?)?)
        };
        key.ok().filter(|key| self.name(key).is_ok_and(|name| name == record.name()))
    }

    /// Returns a Lease without a holder for `key`, whose name is `name`.
    pub(crate) fn new_record(&self, key: &Key, name: &str) -> Record {
        Record::from_metadata(json!({
            "name": name,
            "labels": { SCOPE_LABEL: self.label },
            "annotations": { KEY_ANNOTATION: key.encoded() },
        }))
    }

    /// Returns the label selector for the Leases that lockkit has created in this scope.
    pub(crate) fn selector(&self) -> String {
        format!("{SCOPE_LABEL}={}", self.label)
    }
}

/// Returns the key that lockkit has written to `record`, encoded, or else an empty string.
pub(crate) fn annotated_key(record: &Record) -> &str {
    record.annotation(KEY_ANNOTATION).unwrap_or_default()
}

/// Returns `name`, the name of the Lease for `key`, for a message. If the key has a password, so has
/// the [`slug`], where it cannot be recognized. The hash still identifies the Lease.
pub(crate) fn redact_name(name: &str, key: &str) -> String {
    match name.rsplit_once('.') {
        Some((_, hash)) if redact(key) != key => format!("{RESERVED}***.{hash}"),
        _ => name.to_owned(),
    }
}

/// Makes a name recognizable in the output of `kubectl`. Only the hash makes it unique.
fn slug(name: &str) -> String {
    let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut slug = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    slug.truncate(MAX_SLUG_BYTES);
    if slug.is_empty() { "key" } else { slug.trim_end_matches('-') }.to_owned()
}

fn sha256(text: &str) -> String {
    let digits = Sha256::digest(text).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn scope(kind: usize, prefix: &str) -> Scope {
        let prefix = Prefix::new(prefix).unwrap();
        match kind {
            0 => Scope::locks(prefix, Names::Encoded),
            1 => Scope::watermarks(prefix),
            _ => Scope::locks(prefix, Names::Raw),
        }
    }

    fn name(kind: usize, prefix: &str, key: &str) -> Result<String> {
        scope(kind, prefix).name(&Key::new(key).unwrap())
    }

    #[test]
    fn golden() {
        for (kind, prefix, key, expected) in [
            (
                0,
                "",
                "order:lock:1001",
                "lockkit.order-lock-1001.026f39e51e95fee0815115749d896d066a10bed225625f6266fb9c8861a3ffe5",
            ),
            (
                0,
                "App/",
                "é B",
                "lockkit.app-b.97d0835e4e6cfe27995ef0e75e3dda753cd9d9490f6472b869136cc4fafebe05",
            ),
            (
                1,
                "",
                "🔒",
                "lockkit.key.a16f80f71c8f1e5c73b5d28947d59226d71283cd6f83bd1e64e6bcb6f35cc2ba",
            ),
            (2, "app-", "leader.v1", "app-leader.v1"),
        ] {
            assert_eq!(name(kind, prefix, key).unwrap(), expected);
        }
        assert_eq!(scope(0, "").selector(), "lockkit/scope=lock-e3b0c44298fc1c14");
    }

    #[test]
    fn invalid_raw_names_are_refused() {
        let encoded = name(0, "", "a").unwrap();
        for key in ["A", "a_b", "a:b", "-a", "a-", "a..b", "a/b", "a?b", &"a".repeat(254), &encoded]
        {
            assert!(name(2, "", key).is_err(), "{key}");
        }
    }

    proptest! {
        /// The small alphabet yields many pairs with the same slug or the same concatenation.
        #[test]
        fn encoded_names_are_injective(
            ids in prop::collection::hash_set((0..2_usize, "[aA:1]{0,2}", "[aA:1]{1,3}"), 2..100),
        ) {
            let names = ids.iter().map(|(kind, prefix, key)| name(*kind, prefix, key).unwrap());
            prop_assert_eq!(names.collect::<std::collections::HashSet<_>>().len(), ids.len());
        }

        #[test]
        fn every_key_has_a_valid_name_and_round_trips(
            prefix in ".{0,32}", key in "(?s).{1,128}|[a-]{40,512}",
        ) {
            let scope = scope(0, &prefix);
            let key = Key::new(key).unwrap();
            let name = scope.name(&key).unwrap();
            prop_assert!(name.len() <= MAX_NAME_BYTES && name.split('.').all(is_dns_label));
            prop_assert_eq!(scope.key(&scope.new_record(&key, &name)), Some(key));
        }
    }
}
