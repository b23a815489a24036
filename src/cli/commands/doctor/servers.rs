//! Checks the version, clock and settings that each server reports.

use std::time::Duration;

use crate::backend::{ClockSample, Server};
use crate::{Error, LockExt};
use lockkit_core::support::{Check, Finding, Status};

use crate::cli::store::LockClient;

/// A larger offset means that the clocks are not synchronized.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(1);

/// Adds findings for each server, and returns the servers. An error is only a note, because locking can
/// work even if server information is denied or unavailable.
pub(super) async fn check(lock: &LockClient, findings: &mut Vec<Finding>) -> Vec<Server> {
    let minimum = lock.core().capabilities().min_version;
    let servers = match lock.administer().servers().await {
        Err(error) if !matches!(error, Error::Unsupported(_)) => {
            let cause = format!("the servers' settings could not be read ({})", error.reason());
            findings.push(Finding::new(Check::Settings, Status::NotChecked, cause));
            Vec::new()
        }
        servers => servers.unwrap_or_default(),
    };
    for server in &servers {
        let mut reported = server.findings.clone();
        reported.sort_by_key(Finding::is_warning);
        if let Some((status, text)) = check_version(server, minimum) {
            // A known fault of a supported version shares its line.
            let is_fault = |each: &Finding| each.check == Check::LeaseRevocation;
            match reported.iter().position(is_fault) {
                Some(index) if status == Status::Passed => {
                    let fault = reported.remove(index);
                    let version = server.version.as_deref().unwrap_or_default();
                    let cause = format!("the version is {version}, and {}", fault.cause);
                    findings.push(Finding { cause, ..fault });
                }
                _ => findings.push(Finding::new(Check::Version, status, text).on(&server.name)),
            }
        }
        if let Some((status, text)) = server.clock.as_ref().map(check_clock) {
            findings.push(Finding::new(Check::Clock, status, text).on(&server.name));
        }
        findings.append(&mut reported);
    }
    servers
}

fn check_version(server: &Server, minimum: Option<&str>) -> Option<(Status, String)> {
    let version = server.version.as_deref()?;
    let Some(minimum) = minimum.map(|minimum| minimum_for(version, minimum)) else {
        return Some((Status::Passed, version.to_owned()));
    };
    let text = format!("{version}; the minimum supported version is {minimum}");
    let old = parse_version(version) < parse_version(minimum);
    Some((if old { Status::Failed } else { Status::Passed }, text))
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

fn check_clock(reading: &ClockSample) -> (Status, String) {
    let (offset, behind) = reading.difference();
    let millis = Duration::from_millis(u64::try_from(offset.as_millis()).unwrap_or(u64::MAX));
    let offset = humantime::format_duration(millis);
    let direction = if behind { "behind" } else { "ahead of" };
    if millis <= MAX_CLOCK_OFFSET + reading.within {
        let within = reading.within.as_millis() + 1;
        return (Status::Passed, format!("matches the local clock (within {within} ms)"));
    }
    let text = format!(
        "{offset} {direction} the local clock; if the server's clock is wrong, stepping it \
         makes leases expire early or late"
    );
    (Status::Failed, text)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    fn version_status(reported: &str, minimum: &str) -> Status {
        let mut server = Server::new("s");
        server.version = Some(reported.to_owned());
        check_version(&server, Some(minimum)).unwrap().0
    }

    #[test]
    fn versions_are_compared_as_numbers() {
        let both = "MySQL 8.0 or MariaDB 10.6";
        for (reported, minimum, expected) in [
            ("7.0.15", "5.0", Status::Passed),
            ("9.1.0 (Valkey, compatible with Redis 7.2.4)", "5.0", Status::Passed),
            ("4.0", "5.0", Status::Failed),
            ("3.10.1", "3.4", Status::Passed),
            ("16beta1", "14", Status::Passed),
            ("10.11.6-MariaDB-0+deb12u1", both, Status::Passed),
            ("10.5.1-MariaDB", both, Status::Failed),
            ("8.0.36", both, Status::Passed),
            ("5.7.44-log", both, Status::Failed),
        ] {
            assert_eq!(version_status(reported, minimum), expected, "{reported}");
        }
    }

    #[test]
    fn a_clock_offset_is_a_warning() {
        let here = SystemTime::now();
        let within = Duration::from_millis(3);
        let check = |there| check_clock(&ClockSample { there, here, within });
        assert_eq!(check(here + within).0, Status::Passed);
        let (status, text) = check(here - Duration::from_secs(90));
        assert_eq!(status, Status::Failed);
        assert!(text.starts_with("1m 30s behind"), "{text}");
    }
}
