//! The test runner. It runs each case on each backend as a separate test, in its own process.

mod backend_run;
mod case_process;
mod chaos;
mod claim_survival;
mod leaks;
pub(crate) mod plan;
pub(crate) mod runs_table;
mod scheduler;
mod selection;
mod verdict;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use libtest_mimic::{Arguments, Completion, Failed, Trial};
use lockkit_core::{Capabilities, LockExt};

use crate::cases::case::Case;
use crate::fixture::child;
use crate::fixture::context::Test;
use crate::fixture::namespace::Namespace;
use crate::fixture::simulated::{self, Simulated};
use crate::fixture::subject::{MidRunFault, Subject};
use crate::fixture::timing::{self, stretched};
use crate::runner::backend_run::BackendRun;
use crate::runner::leaks::ResourceCounts;
use crate::runner::plan::Plan;
use crate::runner::selection::{Filter, Selection};
use crate::runner::verdict::Verdict;
use crate::util::{parse_url, paused_runtime, runtime, stall};
use crate::{cases, histories};

/// The environment variable that makes this binary run a single case, given by its full name.
const CASE_VARIABLE: &str = "LOCKKIT_SUITE_CASE";

/// How long a case may take before it counts as hanging.
const CASE_LIMIT: Duration = Duration::from_secs(90);

/// The limit for a case's process. It exceeds [`CASE_LIMIT`] so that the case can report a hang.
const PROCESS_LIMIT: Duration = Duration::from_secs(105);

/// A single chaos test leaves the CPUs idle while faults block its processes, and more than two
/// overload the machine.
const CONCURRENT_CHAOS_TESTS: usize = 2;

/// The factor by which the repeat of a starved case lengthens its TTLs.
const STARVED_TTL_FACTOR: u32 = 3;

/// Runs every case on each backend. Call it from the `main` of a test target without a harness.
pub fn main(subjects: &[&'static dyn Subject]) -> ExitCode {
    main_with_plan(subjects, Plan::everything(&names(subjects)))
}

/// Like [`main`], but by default runs only what `plan` selects.
pub fn main_with_plan(subjects: &[&'static dyn Subject], plan: Plan<'_>) -> ExitCode {
    main_with_filter(subjects, plan, &|_, _| true)
}

/// Like [`main_with_plan`], but omits the cases for which `filter` returns `false`. Use it to divide
/// the suite between runs. A backend that has no case left starts no servers, except for its chaos
/// test.
pub fn main_with_filter(
    subjects: &[&'static dyn Subject],
    plan: Plan<'_>,
    filter: &dyn Fn(&dyn Subject, &Case) -> bool,
) -> ExitCode {
    let was_worker = histories::run_if_worker(async |name, url| {
        let subject = subjects.iter().find(|subject| subject.name() == name);
        subject.unwrap_or_else(|| panic!("unknown backend `{name}`")).connect(url).await
    });
    if was_worker {
        return ExitCode::SUCCESS;
    }
    if std::env::args().nth(1).is_some_and(|argument| argument == chaos::SUBCOMMAND) {
        return chaos::main(subjects);
    }
    let Ok(name) = std::env::var(CASE_VARIABLE) else { return run_suite(subjects, plan, filter) };
    timing::record_failures();
    let parts = name.split_once("::");
    let found = parts.and_then(|(subject, case)| {
        let subject = subjects.iter().find(|known| known.name() == subject)?;
        let case = cases::all().into_iter().find(|known| known.name() == case)?;
        Some((*subject, case))
    });
    match (found, child::store_from_env()) {
        (None, _) => {
            eprintln!("unknown case `{name}`");
            ExitCode::from(101)
        }
        (Some((subject, _)), Some(store)) => {
            child::serve(subject, &store);
            ExitCode::SUCCESS
        }
        (Some((subject, case)), None) => run_case(subject, &case),
    }
}

/// Returns `backend::group::case`, followed by `/mode` if the case runs once per mode.
fn full_name(subject: &dyn Subject, case: &Case) -> String {
    format!("{}::{}", subject.name(), case.name())
}

fn names(subjects: &[&'static dyn Subject]) -> Vec<&'static str> {
    subjects.iter().map(|subject| subject.name()).collect()
}

fn run_suite(all: &[&'static dyn Subject], plan: Plan<'_>, filter: Filter<'_>) -> ExitCode {
    let args = Arguments::from_args();
    let names = names(all);
    let plan = if args.include_ignored || args.exact { Plan::everything(&names) } else { plan };
    let selection = Selection { args: &args, plan, filter, cases: cases::all() };
    let subjects: Vec<_> =
        all.iter().copied().filter(|subject| selection.has_tests(*subject)).collect();
    let Some(backends) = start_all(&subjects, |subject| selection.needs_servers(subject)) else {
        return ExitCode::from(101);
    };
    let concurrency: usize = subjects.iter().map(|subject| subject.concurrency()).sum();
    let threads = args.test_threads.unwrap_or(concurrency.max(1));
    let run = Arguments { test_threads: Some(threads), ..args.clone() };
    let conclusion = libtest_mimic::run(&run, trials(&backends, &selection));
    for backend in &backends {
        backend.print_summary();
    }
    let differences: Vec<_> =
        backends.iter().filter_map(|backend| backend.check(&selection).err()).collect();
    // Stop the servers.
    drop(backends);
    let chaos_failed = run_chaos_tests(all, plan, &args);
    if args.list {
        return ExitCode::SUCCESS;
    }
    if !differences.is_empty() {
        eprintln!("{}", differences.join("\n"));
    }
    if chaos_failed || !differences.is_empty() {
        ExitCode::from(101)
    } else {
        conclusion.exit_code()
    }
}

/// Runs the chaos tests, and returns whether any failed. They run after the cases, which they would
/// starve of CPU time.
fn run_chaos_tests(subjects: &[&'static dyn Subject], plan: Plan<'_>, args: &Arguments) -> bool {
    let mut with_faults = Vec::new();
    let mut with_latency = Vec::new();
    for subject in subjects.iter().filter(|subject| subject.has_chaos_test()) {
        let planned = plan.chaos.contains(&subject.name());
        with_faults.push(chaos::trial(*subject, planned, args.include_ignored));
        // A subject without a URL template starts servers, in front of which proxies can be placed.
        if subject.has_fixed_addresses() && subject.url().is_empty() {
            with_latency.push(chaos::slow_trial(*subject, planned));
        }
    }
    let fails = |mut trials: Vec<Trial>, max_threads| {
        trials.retain(|trial| !args.is_filtered_out(trial));
        let threads = args.test_threads.unwrap_or(usize::MAX).min(max_threads);
        let args = Arguments { test_threads: Some(threads), ..args.clone() };
        !trials.is_empty() && libtest_mimic::run(&args, trials).has_failed()
    };
    let faults_failed = fails(with_faults, CONCURRENT_CHAOS_TESTS);
    // The added latency is the most that must cost no lock. Servers that share their CPUs with another
    // chaos test respond later than that, without any stall of the workers.
    let latency_failed = fails(with_latency, 1);
    faults_failed || latency_failed
}

/// Starts the servers of all backends concurrently. Returns `None` if any backend is unavailable.
fn start_all(
    subjects: &[&'static dyn Subject],
    needs_servers: impl Fn(&dyn Subject) -> bool,
) -> Option<Vec<Arc<BackendRun>>> {
    let started: Vec<_> = std::thread::scope(|scope| {
        let spawn = |subject: &'static dyn Subject| {
            if needs_servers(subject) {
                scope.spawn(move || BackendRun::start(subject))
            } else {
                scope.spawn(move || Ok(BackendRun::unstarted(subject)))
            }
        };
        let threads: Vec<_> = subjects.iter().copied().map(spawn).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a backend panicked during start-up"))
            .collect()
    });
    let mut backends = Vec::new();
    for (subject, started) in subjects.iter().zip(started) {
        match started {
            Ok(backend) => backends.push(Arc::new(backend)),
            Err(reason) => eprintln!("backend `{}` is unavailable: {reason}", subject.name()),
        }
    }
    (backends.len() == subjects.len()).then_some(backends)
}

/// Interleaves the backends to spread the load on each. Every backend starts at a different case,
/// because copies of one case need the CPU at the same moments.
fn trials(backends: &[Arc<BackendRun>], selection: &Selection<'_>) -> Vec<Trial> {
    let cases = &selection.cases;
    let first = |backend: usize| backend * cases.len() / backends.len();
    let mut order: Vec<_> = (0..cases.len())
        .flat_map(|round| {
            backends.iter().enumerate().map(move |(index, backend)| (round, index, backend))
        })
        .map(|(round, index, backend)| (backend, &cases[(first(index) + round) % cases.len()]))
        .collect();
    // A heavy case waits until its backend is idle, so the heavy ones run at the end.
    order.sort_by_key(|(_, case)| case.is_heavy());
    let mut trials: Vec<_> = order
        .into_iter()
        .filter(|(backend, case)| selection.has_case(backend.subject, case))
        .map(|(backend, case)| trial(backend, case, selection.plan, selection.args.nocapture))
        .collect();
    let rest = trials.split_off(trials.len() / 2);
    for backend in backends {
        let midway = selection.mid_run_fault(backend.subject);
        trials.extend(midway.map(|midway| mid_run_trial(backend, midway)));
    }
    trials.extend(rest);
    trials
}

/// `scripts/test/summary.py` accepts only the first two reasons for a skip.
fn trial(backend: &Arc<BackendRun>, case: &Case, plan: Plan<'_>, show_output: bool) -> Trial {
    let planned = plan.includes(backend.subject, case);
    let backend = Arc::clone(backend);
    let case = case.clone();
    Trial::ignorable_test(full_name(backend.subject, &case), move || {
        let skipped = match backend.unmet(&case) {
            Some(unmet) => Some(format!("not applicable: {unmet}")),
            None if !planned => Some("full tier: conformance".to_owned()),
            None => case.missing_tool(),
        };
        match skipped {
            Some(reason) => Ok(Completion::ignored_with(reason)),
            None => {
                let result = run_trial(&backend, &case, show_output);
                backend.record_result(result.is_ok());
                result.map(|()| Completion::Completed)
            }
        }
    })
}

fn mid_run_name(subject: &dyn Subject, midway: MidRunFault) -> String {
    format!("{}::between::{}", subject.name(), midway.name)
}

/// Returns the test that injects a backend's mid-run fault.
fn mid_run_trial(backend: &Arc<BackendRun>, midway: MidRunFault) -> Trial {
    let backend = Arc::clone(backend);
    let name = mid_run_name(backend.subject, midway);
    Trial::ignorable_test(name, move || {
        Ok(match backend.inject(midway).inspect_err(|_| backend.record_result(false))? {
            true => Completion::Completed,
            false => Completion::ignored_with("not applicable: the servers are external"),
        })
    })
}

/// Runs a case, and repeats it once if the machine explains its failure.
fn run_trial(backend: &BackendRun, case: &Case, show_output: bool) -> Result<(), Failed> {
    let attempt = |ttl_factor| {
        let _reservation = backend.reserve(case);
        case_process::run(backend, case, ttl_factor, show_output)
    };
    let (mut verdict, mut output) = attempt(1)?;
    if matches!(verdict, Verdict::Late | Verdict::Starved) {
        backend.record_repeat(case, &output);
        (verdict, output) =
            attempt(if verdict == Verdict::Starved { STARVED_TTL_FACTOR } else { 1 })?;
    }
    if verdict == Verdict::Passed {
        return Ok(());
    }
    // The harness prints failures only at the end of the run. `scripts/test.sh` shows these lines.
    let report = format!("\n{} failed:\n{output}", full_name(backend.subject, case));
    eprint!("{}", report.replace('\n', "\n! ") + "\n");
    Err(output.into())
}

/// Runs one case in this process, followed by the leak check.
fn run_case(subject: &'static dyn Subject, case: &Case) -> ExitCode {
    stall::watch();
    let result = catch_unwind(AssertUnwindSafe(|| run_with_leak_check(subject, case)));
    Verdict::of_this_process(case, result.is_err()).exit_code()
}

fn run_with_leak_check(subject: &'static dyn Subject, case: &Case) {
    let runtime = if Simulated::is(subject) { paused_runtime() } else { runtime() };
    runtime.block_on(async {
        if Simulated::is(subject) {
            simulated::start();
        }
        let (test, client) = Test::connect(subject).await;
        let before = ResourceCounts::take(&test, client).await;
        let limit = stretched(CASE_LIMIT);
        let running = tokio::time::timeout(limit, case.run(test.clone()));
        running.await.unwrap_or_else(|_| panic!("the case timed out after {limit:?}"));
        before.assert_no_leaks(&test).await;
    });
    // A case may have left a thread of this runtime blocked on purpose.
    runtime.shutdown_background();
}

/// What a new client reports about a backend.
struct Description {
    capabilities: Capabilities,
    /// The version of the first server that reports one.
    version: Option<String>,
}

async fn describe(subject: &dyn Subject, template: &str) -> lockkit_core::Result<Description> {
    let namespace = Namespace::fresh(template);
    let client = subject.connect(&parse_url(namespace.url())).await?;
    let capabilities = client.core().capabilities().clone();
    // Diagnostics are optional.
    let servers = client.administer().servers().await.unwrap_or_default();
    let version = servers.into_iter().find_map(|server| server.version);
    Ok(Description { capabilities, version })
}
