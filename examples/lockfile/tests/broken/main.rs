//! Tests of the conformance suite: it must fail broken variants of the TCP backend.
//!
//! There is a variant for each mistake of the `pitfalls` example, except for a release before the
//! commit, which only an application can make. Each test runs this executable again, as the suite.

#![cfg(test)] // Lets clippy treat helper functions as test code.

mod backend;
#[path = "../../src/remote/claim.rs"]
mod claim;
#[path = "../../src/remote/client.rs"]
mod client;
#[path = "../../src/remote/connection.rs"]
mod connection;
mod subject;

use std::process::{Command, ExitCode};

use libtest_mimic::{Arguments, Failed, Trial};

use crate::Verdict::{Fails, Passes, Skipped, Violation};
use crate::backend::Variant::{self, *};

/// Makes this executable run the suite on the variant with this name.
const VARIANT_VARIABLE: &str = "LOCKFILE_VARIANT";

/// The tests mostly wait for leases to expire.
const CONCURRENT_TESTS: usize = 8;

#[derive(Debug, Clone, Copy)]
enum Verdict {
    Passes,
    /// The case does not apply, for this reason.
    Skipped(&'static str),
    /// The case fails with this text, and reports no safety violation.
    Fails(&'static str),
    Violation,
}

const TESTS: &[(Variant, &str, Verdict)] = &[
    (NoExpiry, "contender::renewal_of_an_expired_claim_is_gone/exclusive", Violation),
    (
        DeleteWithoutCompare,
        "contender::stale_release_does_not_affect_the_successor/exclusive",
        Violation,
    ),
    (ExpiryTooShort, "lost::reported_before_a_rival_acquires", Violation),
    (Failover, "between::failover", Fails("granted the key again")),
    (TooCoarse, "names::names_that_differ_in_the_last_byte", Fails("should be free")),
    (
        UnboundedWait,
        "waiting::zero_timeout_and_try_return_immediately",
        Fails("should return `NotAcquired`"),
    ),
    (NestedAcquire, "contender::attempt_is_idempotent/exclusive", Fails("should be granted")),
    (GuardDropped, "exclusion::held_key_is_refused_and_free_after_release", Violation),
    (CheckThenAcquire, "delayed::acquire_does_not_affect_a_rival", Violation),
    (CheckThenReacquire, "delayed::repeated_acquire_does_not_affect_a_rival", Violation),
    (CheckThenOverwrite, "delayed::renewal_does_not_affect_a_rival", Violation),
    (CheckThenSetTtl, "delayed::renewal_does_not_affect_a_rival", Violation),
    (CheckThenDelete, "delayed::release_does_not_affect_a_rival", Violation),
    (CheckThenCompare, "delayed::acquire_does_not_affect_a_rival", Passes),
    (CheckThenCompare, "delayed::repeated_acquire_does_not_affect_a_rival", Passes),
    (CheckThenCompare, "delayed::renewal_does_not_affect_a_rival", Passes),
    (CheckThenCompare, "delayed::release_does_not_affect_a_rival", Passes),
    (NoLinger, "options::min_hold_outlasts_the_process", Skipped("no `linger`")),
    (NoLinger, "options::min_hold_outlasts_the_release/exclusive", Passes),
    (NoLinger, "options::min_hold_warns_if_it_cannot_outlive_the_process", Passes),
    (UndeclaredNoLinger, "options::min_hold_outlasts_the_process", Fails("`Capabilities::linger`")),
    (NoDisconnect, "exclusion::free_key_is_granted/exclusive", Fails("`disconnect`")),
];

fn main() -> ExitCode {
    if let Ok(name) = std::env::var(VARIANT_VARIABLE) {
        let mut variants = TESTS.iter().map(|(variant, ..)| variant);
        let variant = variants.find(|variant| format!("{variant:?}") == name).unwrap();
        return conformance_tests::main(&[variant]);
    }

    let trial = |&(variant, case, verdict): &(Variant, &'static str, Verdict)| {
        Trial::test(format!("{variant:?}::{case}"), move || check(variant, case, verdict))
    };
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(CONCURRENT_TESTS);
    libtest_mimic::run(&arguments, TESTS.iter().map(trial).collect()).exit_code()
}

fn check(variant: Variant, case: &str, expected: Verdict) -> Result<(), Failed> {
    let output = Command::new(std::env::current_exe()?)
        .args(["--color", "never", "--exact", &format!("remote::{case}")])
        .env(VARIANT_VARIABLE, format!("{variant:?}"))
        .env_remove("LOCKKIT_URL_REMOTE")
        .env_remove("LOCKKIT_UPDATE_RUNS")
        .output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;

    let has_failed = text.contains("0 passed; 1 failed");
    let is_violation = text.contains("! safety violation");
    let is_expected = match expected {
        Passes => text.contains("1 passed; 0 failed"),
        Skipped(reason) => text.contains(&format!("not applicable: {reason}")),
        Fails(message) => has_failed && !is_violation && text.contains(message),
        Violation => has_failed && is_violation,
    };
    if !is_expected {
        return Err(format!("expected {expected:?}, but the suite printed:\n{text}").into());
    }
    Ok(())
}
