//! The clock for stored timestamps, and the machine's boot ID.
//!
//! SQLite has no server clock, but all processes that use the file run on one machine. Rows
//! therefore store that machine's boot clock, which cannot be set and includes suspend, together
//! with the boot ID. The clock restarts at a reboot, so rows with another boot ID count as expired:
//! their holders no longer exist.
//!
//! A process in a time namespace subtracts its offset. Platforms other than Linux store a constant
//! as the boot ID, and times in Unix nanoseconds.

use std::path::Path;
use std::time::Duration;

use lockkit_core::{BootInstant, Error, Result};

pub(crate) type BootId = [u8; 16];

/// One reading of the clock, just before a statement is sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockSample {
    /// The start of the lease.
    pub(crate) sent: BootInstant,
    /// Nanoseconds on the clock that all processes share. Never earlier than `sent`.
    pub(crate) timestamp: i64,
}

impl ClockSample {
    /// The timestamp `time` after this reading.
    pub(crate) fn after(self, time: Duration) -> i64 {
        self.timestamp.saturating_add(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX))
    }
}

/// Converts this process's clock to timestamps that all processes share.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BootClock {
    pub(crate) id: BootId,
    /// How far this process's clock is ahead of the machine's. Nonzero in a Linux time namespace.
    offset: i64,
}

impl BootClock {
    /// Reads the boot ID and the clock offset from the operating system.
    ///
    /// Some containers (LXC, systemd-nspawn) mount their own boot ID over the machine's, and would
    /// treat claims from outside as expired. They are rejected unless `allow_private_id` is set.
    pub(crate) fn read(allow_private_id: bool) -> Result<Self> {
        if !allow_private_id && super::file::is_mount_point(Path::new(platform::ID_PATH)) {
            return Err(Error::configuration(
                "cannot use SQLite locks: this container has its own boot ID (a mount on \
                 /proc/sys/kernel/random/boot_id), so it would treat locks held outside the \
                 container as expired; if only this container uses the database file, set \
                 `any_filesystem=true`",
            ));
        }
        let id = platform::id().map_err(|e| {
            Error::configuration(
                "cannot read the boot ID from the operating system; SQLite locks need it to \
                 detect reboots",
            )
            .with_source(e)
        })?;
        Ok(Self { id, offset: platform::offset() })
    }

    pub(crate) fn now(&self) -> ClockSample {
        let sent = BootInstant::now();
        ClockSample { sent, timestamp: platform::timestamp(sent).saturating_sub(self.offset) }
    }
}

#[cfg(all(target_os = "linux", not(lockkit_portable_clock)))]
mod platform {
    use std::io;

    use lockkit_core::BootInstant;

    use super::BootId;

    pub(crate) const ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

    pub(crate) fn id() -> io::Result<BootId> {
        super::parse_id(&std::fs::read_to_string(ID_PATH)?)
            .ok_or_else(|| io::Error::other(format!("`{ID_PATH}` does not contain a UUID")))
    }

    pub(crate) fn offset() -> i64 {
        let offsets = std::fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
        super::parse_offset(&offsets)
    }

    pub(crate) fn timestamp(sent: BootInstant) -> i64 {
        i64::try_from(sent.as_nanos()).unwrap_or(i64::MAX)
    }
}

/// Falls back to the wall clock where processes share no boot clock. A clock step then moves
/// expiries, and a reboot does not free locks early.
#[cfg(not(all(target_os = "linux", not(lockkit_portable_clock))))]
mod platform {
    use std::io;
    use std::time::SystemTime;

    use lockkit_core::BootInstant;

    use super::BootId;

    /// These platforms have no boot ID file.
    pub(crate) const ID_PATH: &str = "";

    pub(crate) fn id() -> io::Result<BootId> {
        // FROZEN: this 16-byte placeholder means "no boot ID". It is stored in the `boot` column,
        // so it must not change.
        Ok(*b"no id of the run")
    }

    pub(crate) fn offset() -> i64 {
        0
    }

    pub(crate) fn timestamp(_: BootInstant) -> i64 {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        i64::try_from(now.as_nanos()).unwrap_or(i64::MAX)
    }
}

#[allow(dead_code)] // used only with the Linux boot clock
fn parse_id(text: &str) -> Option<BootId> {
    hex::FromHex::from_hex(text.trim().replace('-', "")).ok()
}

/// Reads the line `boottime <seconds> <nanoseconds>`; kernels without time namespaces have none.
#[allow(dead_code)] // used only with the Linux boot clock
fn parse_offset(text: &str) -> i64 {
    let line = text.lines().find_map(|line| line.strip_prefix("boottime")).unwrap_or_default();
    let mut fields = line.split_whitespace().map(str::parse::<i64>);
    match (fields.next(), fields.next()) {
        (Some(Ok(seconds)), Some(Ok(nanos))) => {
            seconds.saturating_mul(1_000_000_000).saturating_add(nanos)
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_ids_are_parsed() {
        let id = parse_id("639033d4-818f-486b-8615-930004e2fd92\n").unwrap();
        assert_eq!(id[..4], [0x63, 0x90, 0x33, 0xd4]);
        assert_eq!(parse_id(""), None);
        assert_eq!(parse_id("639033d4-818f"), None);
    }

    #[test]
    fn time_namespace_offsets_are_parsed() {
        assert_eq!(
            parse_offset("monotonic           0         0\nboottime   1000  5\n"),
            1_000_000_000_005
        );
        assert_eq!(parse_offset("monotonic 0 0\nboottime -1 0\n"), -1_000_000_000);
        assert_eq!(parse_offset(""), 0);
    }

    #[test]
    fn timestamps_are_monotonic() {
        let boot = BootClock::read(false).unwrap();
        let a = boot.now();
        let b = boot.now();
        assert!(b.timestamp >= a.timestamp && b.sent >= a.sent);
    }
}
