//! libpq's password file (`.pgpass`).
//!
//! The driver reads it only while parsing a URL, and logs malformed lines with their passwords.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{MAX_FILE_MIB, Mutex, read_file};
use lockkit_core::url::{TlsCache, TlsFiles};
use lockkit_core::{Core, Result};
use sqlx::postgres::PgConnectOptions;

/// The lines of the password files, which are read again for each new connection.
pub(super) struct Passfile(TlsCache<Arc<str>>);

impl Passfile {
    /// Blocks while it reads the files for the first time.
    pub(super) fn new(paths: Vec<PathBuf>, core: &Core) -> Result<Self> {
        let texts = Mutex::new(vec![String::new(); paths.len()]);
        let core = core.clone();
        let reload = move |_| {
            let mut texts = texts.lock();
            for (path, text) in paths.iter().zip(texts.iter_mut()) {
                match read(path) {
                    // A file that is being rewritten in place is empty for a moment.
                    Ok(new) if new.is_empty() => {}
                    Ok(new) => *text = new,
                    // The path is omitted, because a user may have put the password in its place.
                    Err(error) => core.warn(format!(
                        "cannot use the password file (`passfile`, `PGPASSFILE` or `.pgpass`): \
                         {error}"
                    )),
                }
            }
            Arc::from(texts.join("\n"))
        };
        // Without TLS files, the cache only runs `reload` on a thread that may block.
        TlsCache::new(TlsFiles::default(), reload).map(Self)
    }

    /// The current password for the server, database and user of `options`.
    pub(super) async fn password(
        &self,
        options: &PgConnectOptions,
        timeout: Duration,
    ) -> Option<String> {
        find(&self.0.get(timeout).await, options)
    }
}

fn read(path: &Path) -> io::Result<String> {
    // The driver applies libpq's rule only on Linux.
    #[cfg(target_os = "linux")]
    if std::os::unix::fs::MetadataExt::mode(&path.metadata()?) & 0o077 != 0 {
        return Err(io::Error::other("other users have access to it; run `chmod 600` on it"));
    }
    let bytes = read_file(path, MAX_FILE_MIB)?;
    Ok(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').to_owned())
}

/// Returns the password of the first matching line, `host:port:database:user:password`.
fn find(text: &str, options: &PgConnectOptions) -> Option<String> {
    let host = options.get_host();
    let port = options.get_port();
    let user = options.get_username();
    let socket = options.get_socket().and_then(|path| path.to_str());
    // The second host and the second database are the driver's spellings.
    let accepted: [&[&str]; 4] = [
        &[host, &format!("[{host}]"), socket.unwrap_or(host)],
        &[&port.to_string()],
        &[options.get_database().unwrap_or(user), options.get_database().unwrap_or_default()],
        &[user],
    ];
    text.lines().filter(|line| !line.starts_with('#')).find_map(|line| {
        let mut fields = split(line);
        let password = (fields.len() == 5).then(|| fields.pop())??;
        let matches =
            |(field, values): (&String, &[&str])| field == "*" || values.contains(&field.as_str());
        fields.iter().zip(accepted).all(matches).then_some(password)
    })
}

/// Splits a line into at most five fields, and removes the backslashes that escape `:` and `\`.
fn split(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => field.extend(characters.next()),
            ':' if fields.len() < 4 => fields.push(std::mem::take(&mut field)),
            _ => field.push(character),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_whole_or_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(4 << 20).unwrap();
        assert_eq!(read(file.path()).unwrap().len(), 4 << 20);
        file.as_file().set_len((4 << 20) + 1).unwrap();
        let error = read(file.path()).unwrap_err();
        assert!(error.to_string().contains("limit of 4 MiB"), "{error}");
    }

    #[test]
    fn the_first_matching_line_supplies_the_password() {
        let options =
            PgConnectOptions::new_without_pgpass().host("::1").port(1).database("d").username("u");
        for (text, expected) in [
            ("*:*:*:*:a\n*:*:*:*:b", Some("a")),
            ("#*:*:*:*:a\nbroken\n*:2:*:*:b\r\n\\:\\:1:1:d:u:c\r\n", Some("c")),
            (r"*:*:*:u:a\:b\\c:d", Some(r"a:b\c:d")),
            ("other:*:*:*:a\n*:*:other:*:b\n*:*:*:other:c\n*:*:*:*", None),
        ] {
            assert_eq!(find(text, &options).as_deref(), expected, "{text}");
        }
        let socket = options.host("localhost").socket("/run/pg");
        for text in ["localhost:1:d:u:a", "/run/pg:1:d:u:a"] {
            assert_eq!(find(text, &socket).as_deref(), Some("a"), "{text}");
        }
    }
}
