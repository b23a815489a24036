//! A fake backend for testing the suite's runner. It is the memory backend plus a Redis server,
//! which the runner starts and every client queries on connect.
//!
//! Events are appended to the file named by the environment variable `STARTED_LOG`. The environment
//! variable `STARTED_DOES` is a comma-separated list of failures to simulate and of cases to omit.

use std::collections::HashSet;
use std::io::Write;
use std::process::{Command, ExitCode, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use conformance_tests::faulty::{self, Faulty, Op};
use conformance_tests::servers::{Program, Redis, Resp, Result, ServerError, Started};
use conformance_tests::{Case, MidRunFault, Plan, Subject, async_trait};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Error, Memory, Stage};

/// Appends the process ID and `event` to the log.
fn log_event(event: &str) -> std::io::Result<()> {
    let path = std::env::var_os("STARTED_LOG").unwrap_or_default();
    let mut log = std::fs::File::options().create(true).append(true).open(path)?;
    log.write_all(format!("{} {event}\n", std::process::id()).as_bytes())
}

fn is_enabled(flag: &str) -> bool {
    std::env::var("STARTED_DOES").is_ok_and(|enabled| enabled.split(',').any(|entry| entry == flag))
}

/// Whether this process must simulate `fault`. `FAULT-always` enables it in every run of the case,
/// and `FAULT-once` only in the first. During the first run, the log contains exactly two process
/// IDs: the runner's and this process's.
fn has_fault(fault: &str) -> std::io::Result<bool> {
    let log = std::fs::read_to_string(std::env::var_os("STARTED_LOG").unwrap_or_default())?;
    let processes: HashSet<_> = log.lines().filter_map(|line| line.split(' ').next()).collect();
    let first_run = processes.len() == 2;
    Ok(is_enabled(&format!("{fault}-always")) || first_run && is_enabled(&format!("{fault}-once")))
}

/// Pauses this process for longer than the short TTL, but for less than that of a repeat.
async fn pause_at_the_first_renewal(client: Arc<Faulty>) -> std::io::Result<ExitStatus> {
    client.logged(|log| log.iter().any(|request| request.op == Op::Renew)).await;
    Command::new("sh").args(["-c", "kill -STOP $PPID; sleep 1; kill -CONT $PPID"]).status()
}

struct WithServer;

#[async_trait]
impl Subject for WithServer {
    fn name(&self) -> &'static str {
        "memory"
    }

    fn start(&self) -> Result<Option<Started>> {
        if is_enabled("miss-its-server") {
            Program { name: "no-such-server", package: "its-package" }.find()?;
        }
        let server = Redis::start()?;
        log_event(&format!("starts {}", server.process().pid()))?;
        Ok(Some(Started::new(format!("memory:{{space}}-{}", server.port()), server)))
    }

    fn midway(&self) -> Option<MidRunFault> {
        let act = |started: &Started| {
            log_event("midway")?;
            if is_enabled("fail-midway") {
                return Err(ServerError::new("simulated mid-run failure"));
            }
            let server = started.servers::<Redis>().ok_or_else(|| ServerError::new("no Redis"))?;
            server.command(&["SET", "midway", "1"]).map(drop)
        };
        Some(MidRunFault { name: "cancel::of_this_subject", act })
    }

    async fn connect(&self, url: &ConnectUrl) -> lockkit_core::Result<Arc<dyn DistributedLock>> {
        let read_marker = || -> Result<String> {
            let port = url.rest().rsplit('-').next().and_then(|port| port.parse().ok());
            let port: u16 = port.ok_or_else(|| ServerError::new("no port"))?;
            let mut server = Resp::tcp(([127, 0, 0, 1], port).into())?;
            Ok(server.call(&["EXISTS", "midway"])?.text())
        };
        let marker = read_marker().map_err(|fault| Error::unavailable(fault.to_string()))?;
        log_event(&format!("sees {marker}"))
            .map_err(|error| Error::unavailable(error.to_string()))?;
        let enabled =
            |fault| has_fault(fault).map_err(|error| Error::unavailable(error.to_string()));
        // `split` gives each client a private store, which grants keys that other clients hold.
        let store =
            Arc::new(if enabled("split")? { Memory::new() } else { Memory::from_url(url)? });
        let store = Faulty::new(store);
        if enabled("slow")? {
            let delay = faulty::Fault::Delay(Duration::from_millis(1500));
            store.next(Op::Attempt(Stage::Try), delay);
        }
        if enabled("stuck")? {
            store.every(Op::Attempt(Stage::Wait), faulty::Fault::Refuse);
        }
        if enabled("pause")? {
            tokio::spawn(pause_at_the_first_renewal(Arc::clone(&store)));
        }
        Ok(store)
    }

    async fn leftovers(&self, _url: &ConnectUrl) -> Vec<String> {
        Vec::from_iter(has_fault("leak").unwrap_or(true).then(|| "a leaked claim".to_owned()))
    }

    fn has_watermarks(&self) -> bool {
        true
    }

    fn processes(&self) -> std::result::Result<(), &'static str> {
        Err("the store lives in one process")
    }
}

fn main() -> ExitCode {
    let all_cases: &[_] = if is_enabled("plan-only-safety") { &[] } else { &["memory"] };
    let plan = Plan { all_cases, store_cases: &[], chaos: &[] };
    let filter =
        |_: &dyn Subject, case: &Case| !(case.is_safety() && is_enabled("omit-safety-cases"));
    conformance_tests::main_with_filter(&[&WithServer], plan, &filter)
}
