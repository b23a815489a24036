//! Parses the `acl` URL parameter, which has the syntax of `zkCli.sh`.

use lockkit_core::{Error, Result};
use zookeeper_client::{Acl, AuthId, Permission};

/// Parses a comma-separated list of `scheme:id:permissions` entries.
pub(crate) fn parse(list: &str) -> Result<Vec<Acl>> {
    let entries: Option<Vec<Acl>> = list.split(',').map(parse_entry).collect();
    entries.ok_or_else(|| {
        Error::configuration(
            "invalid `acl` URL parameter: expected `world`, `creator`, or `scheme:id:permissions` \
             entries such as `world:anyone:cdrwa` (create, delete, read, write, admin)",
        )
    })
}

fn parse_entry(text: &str) -> Option<Acl> {
    let (scheme, rest) = text.split_once(':')?;
    // A `digest` id contains a colon.
    let (id, letters) = rest.rsplit_once(':')?;
    let mut permission = Permission::NONE;
    for letter in letters.chars() {
        let flag = match letter {
            'c' => Permission::CREATE,
            'd' => Permission::DELETE,
            'r' => Permission::READ,
            'w' => Permission::WRITE,
            'a' => Permission::ADMIN,
            _ => return None,
        };
        permission = permission | flag;
    }
    let is_valid = !scheme.is_empty() && permission != Permission::NONE;
    is_valid.then(|| Acl::new(permission, AuthId::new(scheme, id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_zkcli_syntax() {
        let acl = parse("world:anyone:r,digest:bob:x1+/=:cdrwa").unwrap();
        let anyone = Acl::new(Permission::READ, AuthId::anyone());
        let bob = Acl::new(Permission::ALL, AuthId::new("digest", "bob:x1+/="));
        assert_eq!(acl, [anyone, bob]);
    }

    #[test]
    fn rejects_malformed_entries() {
        for invalid in ["", "bob", "world:anyone", "world:anyone:", "world:anyone:x", ":a:r"] {
            assert!(super::parse(invalid).is_err(), "{invalid}");
        }
    }
}
