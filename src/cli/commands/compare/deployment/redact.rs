//! Removes addresses and passwords from texts, because reports are published.

use std::net::IpAddr;

use lockkit_core::support::may_be_secret;

use crate::backend::url::{Address, Authority, ConnectUrl, decode};
use crate::migration::url::stores;

const SECRET: &str = "***";
const ADDRESS: &str = "[address]";

/// A shorter password is replaced only as a whole word, because it also occurs in other words.
const MIN_EMBEDDED_SECRET_LEN: usize = 6;

/// Replaces the known servers of one store by their numbers, its passwords by `***`, and
/// any other address, URL or absolute path by `[address]`.
pub(super) struct Redactor {
    /// Pairs of a text and its replacement.
    replacements: Vec<(String, String)>,
    servers: usize,
}

impl Redactor {
    pub(super) fn new(url: &str) -> Self {
        let mut redactor = Self { replacements: Vec::new(), servers: 0 };
        for url in stores(url).into_iter().filter_map(|url| ConnectUrl::parse(url).ok()) {
            match Authority::with_folders(&url) {
                Ok(authority) => {
                    let addresses = authority.addresses(1).unwrap_or_default();
                    addresses.iter().for_each(|address| redactor.add_host(&address.host));
                }
                Err(_) => redactor.add_host(url.rest()),
            }
            let user_info = url.rest().rsplit_once('@').map(|(user_info, _)| user_info);
            if let Some((_, password)) = user_info.and_then(|text| text.split_once(':')) {
                redactor.replace(password, SECRET);
                redactor.replace(&decode("a password", password).unwrap_or_default(), SECRET);
            }
            for (_, value) in url.into_params().take_for_driver(may_be_secret) {
                // Only some backends decode `+` as a space.
                redactor.replace(&value.replace(' ', "+"), SECRET);
                redactor.replace(&value, SECRET);
            }
        }
        redactor
    }

    /// Registers the addresses of the next server, and returns its name.
    pub(super) fn add_server(&mut self, addresses: &[String]) -> String {
        self.servers += 1;
        let name = format!("server {}", self.servers);
        for address in addresses {
            self.replace(address, &name);
            if let Some(address) = Address::parse(address, 1) {
                self.add_host(&address.host);
            }
        }
        name
    }

    /// Returns the name of the server that has `address`.
    pub(super) fn server_name(&self, address: &str) -> Option<&str> {
        let mut known = self.replacements.iter();
        known.find(|(from, to)| from == address && to.starts_with("server ")).map(|(_, to)| &**to)
    }

    /// A host without a port may belong to several servers. One that is a plain word is kept: hosts
    /// are often named `redis` or `etcd`, and the texts mention those products.
    fn add_host(&mut self, host: &str) {
        if !host.chars().all(char::is_alphabetic) {
            self.replace(host, ADDRESS);
        }
    }

    pub(super) fn replace(&mut self, from: &str, to: &str) {
        if !from.is_empty() {
            self.replacements.push((from.to_owned(), to.to_owned()));
        }
    }

    pub(super) fn apply(&self, text: &str) -> String {
        // URLs go first, because a replacement inside one would split it into several words.
        let text = mask_words(text, |word| word.contains("://"));
        mask_words(&self.replace_known(&text), is_address)
    }

    /// Replaces the longest match at each position. The result is not searched again.
    fn replace_known(&self, text: &str) -> String {
        let mut result = String::new();
        let mut rest = text;
        loop {
            let in_word = result.ends_with(char::is_alphanumeric);
            let matches = self.replacements.iter().filter_map(|(from, to)| {
                let after = rest.strip_prefix(from)?;
                let is_word = !in_word && !after.starts_with(char::is_alphanumeric);
                let is_secret = to == SECRET && from.len() >= MIN_EMBEDDED_SECRET_LEN;
                (is_word || is_secret).then_some((to, after))
            });
            if let Some((to, after)) = matches.min_by_key(|(_, after)| after.len()) {
                result += to;
                rest = after;
            } else {
                let mut chars = rest.chars();
                let Some(next) = chars.next() else { return result };
                result.push(next);
                rest = chars.as_str();
            }
        }
    }
}

/// Replaces the words for which `hide` returns true, and keeps the punctuation around them.
fn mask_words(text: &str, hide: impl Fn(&str) -> bool) -> String {
    let is_separator = |c: char| c.is_whitespace() || "`'\"()".contains(c);
    let mask = |piece: &str| {
        let word = piece.trim_end_matches(|c| is_separator(c) || ".,:;".contains(c));
        if hide(word) { piece.replacen(word, ADDRESS, 1) } else { piece.to_owned() }
    };
    text.split_inclusive(is_separator).map(mask).collect()
}

/// Whether `word` is an IP address, `host:port` or an absolute path.
fn is_address(word: &str) -> bool {
    let has_port = word.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    has_port || word.parse::<IpAddr>().is_ok() || (word.starts_with('/') && word.len() > 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_become_names_or_placeholders() {
        let mut redactor = Redactor::new("etcd://etcd:1,db.example.com:12");
        for address in ["etcd:1", "db.example.com:12", "[::1]:1"] {
            redactor.add_server(&[address.to_owned()]);
        }
        for (text, expected) in [
            ("etcd:1, db.example.com:12: [::1]:1", "server 1, server 2: server 3"),
            ("etcd before 3.5.13", "etcd before 3.5.13"),
            ("etcd:12 (10.0.0.7), other:2379.", "[address] ([address]), [address]."),
            ("not valid for \"db.example.com\"", "not valid for \"[address]\""),
            ("cannot read `/home/a/.pgpass`", "cannot read `[address]`"),
            ("etcd://user:unknown@etcd:1/x failed", "[address] failed"),
        ] {
            assert_eq!(redactor.apply(text), expected);
        }
        assert_eq!(Redactor::new("sqlite:locks.db").apply("locks.db: full"), "[address]: full");
    }

    #[test]
    fn passwords_are_removed() {
        let url = "migrate:redis://:s3%40cret@a?sentinel_password=hunter22|etcd://u:on@b";
        let text = Redactor::new(url).apply("s3%40cret s3@cret -phunter22 on only");
        assert_eq!(text, "*** *** -p*** *** only");
    }
}
