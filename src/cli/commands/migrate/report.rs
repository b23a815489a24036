//! The output of `lockkit migrate`.

use crate::backend::Core;
use crate::migration::{Migration, Side, TokenSource};
use crate::{Capabilities, Capability, Failover, FenceOffset, LeaseKind};
use serde::Serialize;

use super::args::MigrateArgs;
use super::next_url::{masked, standalone};
use crate::cli::output::table::{Table, Width};

/// The JSON field names are stable.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    old: &'static str,
    new: &'static str,
    lost: Vec<&'static str>,
    gained: Vec<&'static str>,
    tokens_from: Option<&'static str>,
    fence_offset: Option<u64>,
    notes: Vec<String>,
    #[serde(skip)]
    next_step: NextStep,
}

#[derive(Debug)]
struct NextStep {
    instruction: String,
    /// The lines to copy, which are therefore never wrapped.
    configuration: Vec<String>,
}

impl Report {
    pub(super) fn new(
        migration: &Migration,
        urls: [&str; 2],
        tokens: Option<TokenSource>,
        args: &MigrateArgs,
    ) -> Self {
        let cores = [Side::Old, Side::New].map(|side| migration.store(side).core());
        let [old, new] = cores.map(Core::capabilities);
        let offsets = cores.map(|core| core.settings().fence_offset);
        Self {
            old: old.name,
            new: new.name,
            lost: only_in(old, new),
            gained: only_in(new, old),
            tokens_from: tokens.map(|tokens| if tokens.store == Side::Old { "old" } else { "new" }),
            fence_offset: tokens.map(|tokens| tokens.offset.get()),
            notes: notes(old, new),
            next_step: next_step(urls, offsets, tokens, args),
        }
    }

    pub(super) fn describe(&self, width: Width) -> String {
        let list =
            |names: &[&str]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        let tokens = match self.tokens_from.zip(self.fence_offset) {
            Some((store, offset)) => format!("the {store} store's, plus {offset}"),
            None => "none during the migration".to_owned(),
        };
        let mut rows = vec![
            ("stores", format!("{} to {}; both work", self.old, self.new)),
            ("capabilities lost", list(&self.lost)),
            ("gained afterwards", list(&self.gained)),
        ];
        rows.extend(self.notes.iter().map(|note| ("note", note.clone())));
        rows.push(("fencing tokens", tokens));

        let table = Table::new(rows.iter().map(|(name, value)| [*name, value])).render(width);
        let instruction = Table::paragraph(&self.next_step.instruction).render(width);
        format!("{table}\n\n{instruction}\n  {}", self.next_step.configuration.join("\n  "))
    }
}

fn only_in(store: &Capabilities, other: &Capabilities) -> Vec<&'static str> {
    let missing = |capability: &Capability| store.has(*capability) && !other.has(*capability);
    Capability::all().filter(missing).map(Capability::name).collect()
}

/// The changes that no capability name expresses.
fn notes(old: &Capabilities, new: &Capabilities) -> Vec<String> {
    let mut notes = Vec::new();
    if new.smallest_ttl > old.smallest_ttl {
        let [old, new] = [old, new].map(|store| humantime::format_duration(store.smallest_ttl));
        notes.push(format!("the minimum TTL rises from {old} to {new}"));
    }
    if old.lease == LeaseKind::Expires && new.lease != LeaseKind::Expires {
        notes.push("`min_hold` ends when the process exits".to_owned());
    }
    if old.lease != LeaseKind::Session && new.lease == LeaseKind::Session {
        notes.push("the server's maximum session timeout limits the TTL".to_owned());
    }
    if old.stored_reentrancy != new.stored_reentrancy {
        let effect = if new.stored_reentrancy { "both hold a key" } else { "exclude each other" };
        notes.push(format!("two processes with the same `owner` then {effect}"));
    }
    match (old.failover, new.failover) {
        (Failover::Safe, Failover::IfSynchronous) => {
            notes.push("locks survive a failover only if replication is synchronous".to_owned());
        }
        (Failover::IfSynchronous, Failover::Unsafe) => {
            notes.push(
                "locks do not survive a failover, even if replication is synchronous".to_owned(),
            );
        }
        _ => {}
    }
    notes
}

fn next_step(
    [old_url, new_url]: [&str; 2],
    [old_offset, new_offset]: [FenceOffset; 2],
    tokens: Option<TokenSource>,
    args: &MigrateArgs,
) -> NextStep {
    let roll_out = |introduction: &str, url, offset| NextStep {
        instruction: format!(
            "{introduction} give every instance this URL, without `migrate_from`:"
        ),
        configuration: vec![standalone(url, offset)],
    };
    // A check cannot tell whose record it has found.
    let next = if args.cut_over || args.roll_back {
        "Next,"
    } else {
        "If that was done for another application, stop here and add `migration_id=NAME` to the new \
         URL. Otherwise,"
    };
    match tokens {
        None if args.roll_back => roll_out("Next,", old_url, old_offset),
        None if args.cut_over => roll_out("Next,", new_url, new_offset),
        None => roll_out(
            "No cut-over is needed for fencing tokens. When every instance has `migrate_from`, run \
             `lockkit migrate --cut-over` if there are job records to copy, and",
            new_url,
            new_offset,
        ),
        Some(TokenSource { store: Side::New, offset, .. }) => {
            roll_out(&format!("The cut-over is recorded. {next}"), new_url, offset)
        }
        Some(TokenSource { offset, .. }) if offset != old_offset => {
            roll_out(&format!("The migration is rolled back. {next}"), old_url, offset)
        }
        Some(_) => NextStep {
            instruction: "The cut-over has not taken place. Give every instance this \
                          configuration, and then run `lockkit migrate --cut-over`:"
                .to_owned(),
            configuration: vec![
                format!("url = \"{}\"", masked(new_url)),
                format!("migrate_from = \"{}\"", masked(old_url)),
            ],
        },
    }
}
