//! Command counts from `INFO commandstats`.

use conformance_tests::servers::Redis;

use crate::helpers::single_server::run_command;

/// The commands executed since the last [`reset`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommandCounts {
    /// Script calls, mainly attempts and releases.
    pub(crate) scripts: usize,
    /// Notifications that the scripts published.
    pub(crate) messages: usize,
    /// All commands, including those that scripts issue.
    pub(crate) all: usize,
}

pub(crate) fn reset(server: &Redis) {
    run_command(server, &["CONFIG", "RESETSTAT"]);
}

pub(crate) fn read(server: &Redis) -> CommandCounts {
    let text = run_command(server, &["INFO", "commandstats"]).text();
    let mut sent = CommandCounts { scripts: 0, messages: 0, all: 0 };
    for line in text.lines() {
        let Some((name, rest)) = line.split_once(":calls=") else { continue };
        let calls: usize = rest.split(',').next().and_then(|n| n.parse().ok()).unwrap();
        match name {
            "cmdstat_evalsha" | "cmdstat_eval" => sent.scripts += calls,
            "cmdstat_publish" => sent.messages += calls,
            // Skip the test's own commands.
            "cmdstat_info" | "cmdstat_config|resetstat" | "cmdstat_auth" => continue,
            _ => {}
        }
        sent.all += calls;
    }
    sent
}
