//! The faults that the arguments select, and what a backend declares about each.

use std::time::Duration;

use crate::cli::commands::compare::args::CompareArgs;
use crate::cli::output::exit::Exit;
use crate::{Capabilities, Fencing, LeaseKind};

#[derive(Clone, PartialEq, Eq)]
pub(in super::super) enum Fault {
    Kill,
    Pause,
    Partition,
    Reset,
    Slow,
    Host,
    /// A `--fault`. The script may contain a secret.
    Command {
        name: String,
        script: String,
        timeout: Duration,
    },
}

/// The anomalies that do not contradict a backend's capabilities.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Declared {
    pub(super) overlap: bool,
    pub(super) fences_out_of_order: bool,
}

impl Fault {
    const BUILT_IN: [Self; 6] =
        [Self::Kill, Self::Pause, Self::Partition, Self::Reset, Self::Slow, Self::Host];

    /// Returns the selected faults, the built-in ones first. Errors never quote a command.
    pub(in super::super) fn selected(args: &CompareArgs) -> Result<Vec<Self>, Exit> {
        let mut faults = if args.faults { Self::BUILT_IN.to_vec() } else { Vec::new() };
        let is_name = |name: &str| {
            !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c))
        };
        for arg in &args.fault {
            let parts = arg.split_once('=');
            let Some((name, script)) = parts.filter(|(n, s)| is_name(n) && !s.trim().is_empty())
            else {
                return Err(Exit::usage(
                    "--fault takes NAME=COMMAND; a name consists of letters, digits, `-`, `_` and `.`",
                ));
            };
            if Self::BUILT_IN.iter().any(|fault| fault.name() == name) {
                return Err(Exit::usage(format!("`{name}` is the name of a built-in fault")));
            }
            if faults.iter().any(|fault| fault.name() == name) {
                return Err(Exit::usage(format!("two faults have the name `{name}`")));
            }
            let name = name.to_owned();
            let script = script.to_owned();
            faults.push(Self::Command { name, script, timeout: args.fault_timeout });
        }
        Ok(faults)
    }

    pub(super) fn name(&self) -> &str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Partition => "partition",
            Self::Reset => "reset",
            Self::Slow => "slow",
            Self::Host => "host",
            Self::Command { name, .. } => name,
        }
    }

    pub(super) fn is_command(&self) -> bool {
        matches!(self, Self::Command { .. })
    }

    /// Whether proxies inject the fault.
    pub(super) fn is_network(&self) -> bool {
        matches!(self, Self::Partition | Self::Reset | Self::Slow | Self::Host)
    }

    /// Whether the fault affects only the current holder, which must then lose its lock.
    pub(super) fn has_target(&self) -> bool {
        matches!(self, Self::Kill | Self::Pause | Self::Partition)
    }

    /// A command counts as a failover, so `failover_safe` matters only for commands.
    pub(super) fn declared(&self, capabilities: &Capabilities, failover_safe: bool) -> Declared {
        if self.is_command() {
            let strict = failover_safe && capabilities.fencing == Fencing::Strict;
            return Declared { overlap: !failover_safe, fences_out_of_order: !strict };
        }
        let overlap = self.is_network() && capabilities.lease == LeaseKind::Connection;
        Declared { overlap, fences_out_of_order: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Consistency;

    #[test]
    fn capabilities_decide_which_anomalies_are_declared() {
        use Fencing::{Strict, UnlessClockStepsBack};
        use LeaseKind::{Connection, Expires, Session};
        let name = Default::default();
        let script = Default::default();
        let command = Fault::Command { name, script, timeout: Duration::ZERO };
        for (fault, lease, fencing, failover_safe, overlap, fences_out_of_order) in [
            (&Fault::Partition, Expires, UnlessClockStepsBack, false, false, false),
            (&Fault::Reset, Session, Strict, true, false, false),
            (&Fault::Reset, Connection, Strict, false, true, false),
            (&Fault::Pause, Connection, Strict, false, false, false),
            (&command, Expires, Strict, true, false, false),
            (&command, Expires, UnlessClockStepsBack, true, false, true),
            (&command, Expires, Strict, false, true, true),
        ] {
            let mut capabilities = Capabilities::new("test", Consistency::Cp(""), lease);
            capabilities.fencing = fencing;
            assert_eq!(
                fault.declared(&capabilities, failover_safe),
                Declared { overlap, fences_out_of_order },
                "{} {lease:?} {fencing:?} {failover_safe}",
                fault.name()
            );
        }
    }
}
