//! Checks the version, clock and settings that each server reports.

use std::time::Duration;

use crate::{Reading, Server};

use super::{Finding, Severity};
use crate::cli::store::LockClient;

/// A larger offset means that the clocks are not synchronized.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(1);

/// Adds findings for each server, and returns the servers. Ignores errors, because locking can
/// work even if server information is denied or unavailable.
pub(super) async fn check(lock: &LockClient, findings: &mut Vec<Finding>) -> Vec<Server> {
    let minimum = lock.core().capabilities().least_version;
    let mut servers = lock.servers().await.unwrap_or_default();
    for server in &mut servers {
        let version = check_version(server, minimum).map(|version| {
            // The backend may know of a fault in a supported version.
            let faults = server.dangers.extract_if(.., |(check, _)| *check == "version");
            faults.fold(version, |(_, text), (_, fault)| (Severity::Warning, text + "; " + &fault))
        });
        let mut add_finding = |check, severity, text: String| {
            findings.push(Finding { check, severity, text: format!("{}: {text}", server.name) });
        };
        if let Some((severity, text)) = version {
            add_finding("version", severity, text);
        }
        if let Some((severity, text)) = server.clock.as_ref().map(check_clock) {
            add_finding("clock", severity, text);
        }
        for (severity, entries) in
            [(Severity::Ok, &server.facts), (Severity::Warning, &server.dangers)]
        {
            entries.iter().for_each(|(check, text)| add_finding(check, severity, text.clone()));
        }
    }
    servers
}

fn check_version(server: &Server, minimum: Option<&str>) -> Option<(Severity, String)> {
    let version = server.version.as_deref()?;
    let Some(minimum) = minimum.map(|minimum| minimum_for(version, minimum)) else {
        return Some((Severity::Ok, version.to_owned()));
    };
    let text = format!("{version}; the minimum supported version is {minimum}");
    let old = parse_version(version) < parse_version(minimum);
    Some((if old { Severity::Warning } else { Severity::Ok }, text))
}

/// Selects the minimum for this server's product from a list like `MySQL 8.0 or MariaDB 10.6`.
fn minimum_for<'a>(version: &str, minimum: &'a str) -> &'a str {
    let mut products =
        minimum.split(" or ").map(|product| product.rsplit_once(' ').unwrap_or(("", product)));
    let first = products.clone().next().map_or(minimum, |(_, number)| number);
    products.find(|(name, _)| !name.is_empty() && version.contains(name)).map_or(first, |(_, n)| n)
}

/// Parses `10.11.6-MariaDB` as `[10, 11, 6]`.
fn parse_version(version: &str) -> Vec<u32> {
    let end = version.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(version.len());
    version[..end].split('.').map_while(|part| part.parse().ok()).collect()
}

fn check_clock(reading: &Reading) -> (Severity, String) {
    let (offset, behind) = reading.difference();
    let millis = Duration::from_millis(u64::try_from(offset.as_millis()).unwrap_or(u64::MAX));
    let offset = humantime::format_duration(millis);
    let direction = if behind { "behind" } else { "ahead of" };
    if millis <= MAX_CLOCK_OFFSET + reading.within {
        let within = reading.within.as_millis() + 1;
        return (Severity::Ok, format!("matches the local clock (within {within} ms)"));
    }
    let text = format!(
        "{offset} {direction} the local clock; if the server's clock is wrong, stepping it \
         makes leases expire early or late"
    );
    (Severity::Warning, text)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    fn version_severity(reported: &str, minimum: &str) -> Severity {
        let mut server = Server::new("s");
        server.version = Some(reported.to_owned());
        check_version(&server, Some(minimum)).unwrap().0
    }

    #[test]
    fn versions_are_compared_as_numbers() {
        let both = "MySQL 8.0 or MariaDB 10.6";
        for (reported, minimum, expected) in [
            ("7.0.15", "5.0", Severity::Ok),
            ("9.1.0 (Valkey, compatible with Redis 7.2.4)", "5.0", Severity::Ok),
            ("4.0", "5.0", Severity::Warning),
            ("3.10.1", "3.4", Severity::Ok),
            ("16beta1", "14", Severity::Ok),
            ("10.11.6-MariaDB-0+deb12u1", both, Severity::Ok),
            ("10.5.1-MariaDB", both, Severity::Warning),
            ("8.0.36", both, Severity::Ok),
            ("5.7.44-log", both, Severity::Warning),
        ] {
            assert_eq!(version_severity(reported, minimum), expected, "{reported}");
        }
    }

    #[test]
    fn a_clock_offset_is_a_warning() {
        let (here, within) = (SystemTime::now(), Duration::from_millis(3));
        let check = |there| check_clock(&Reading { there, here, within });
        assert_eq!(check(here + within).0, Severity::Ok);
        let (severity, text) = check(here - Duration::from_secs(90));
        assert_eq!(severity, Severity::Warning);
        assert!(text.starts_with("1m 30s behind"), "{text}");
    }
}
