//! The `torture` subcommand, which runs a chaos test on any backend, and its short form in the
//! suite.

use std::collections::BTreeSet;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::Parser;
use libtest_mimic::{Completion, Failed, Trial};
use lockkit_core::url::{ConnectUrl, Params};
use lockkit_core::{Capabilities, Consistency, LeaseKind, LockExt, Request};

use crate::fixture::namespace::{self, Namespace};
use crate::fixture::network;
use crate::fixture::subject::Subject;
use crate::histories::{ChaosReport, ChaosTest, Fault, LATENCY, Routes};
use crate::runner::describe;
use crate::servers::{self, Started};
use crate::util::{parse_url, runtime};

pub(crate) const SUBCOMMAND: &str = "torture";

/// Runs a chaos test: several processes acquire keys while servers, connections and clients fail.
/// Exits with an error if their combined history violates a guarantee.
#[derive(Debug, Parser)]
#[command(name = SUBCOMMAND)]
struct ChaosArgs {
    /// The name of the backend to test
    backend: String,
    /// The duration of the test, or `0s` to run until every fault has been injected
    #[arg(long = "for", value_name = "TIME", default_value = "3m", value_parser = parse_duration)]
    duration: Duration,
    /// Continue beyond the duration until this many acquires were granted
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    passes: usize,
    /// Inject only faults whose names contain one of these words
    #[arg(long, value_name = "WORD,...", value_delimiter = ',')]
    faults: Vec<String>,
    /// Inject no faults; any lost claim or unavailable server is then a violation
    #[arg(long, conflicts_with = "faults")]
    calm: bool,
    /// Repeat the random choices of the run that printed this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Use an external server; only client and connection faults are injected
    #[arg(long)]
    url: Option<String>,
    /// Add a parameter to the clients' URL, such as `grace_period=0s`; the checks stay the same
    #[arg(long = "param", value_name = "NAME=VALUE")]
    params: Vec<String>,
    /// The number of client processes
    #[arg(long, default_value_t = 4)]
    processes: usize,
    /// The TTL of all claims
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = parse_duration)]
    ttl: Duration,
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    Params::parse_duration("", text).map_err(|_| "expected a duration such as `30s`".to_owned())
}

/// Returns the suite's chaos test for `subject`, which is ignored unless `planned`. It injects
/// `every_fault`, or as many as fit into five seconds.
pub(crate) fn trial(subject: &'static dyn Subject, planned: bool, every_fault: bool) -> Trial {
    let duration = format!("--for={}s", if every_fault { 0 } else { 5 });
    subcommand_trial(subject, SUBCOMMAND, planned, vec![duration])
}

/// Returns the chaos test in which the network is only slow, so that nothing explains a failure.
pub(crate) fn slow_trial(subject: &'static dyn Subject, planned: bool) -> Trial {
    let args = vec!["--for=0s".to_owned(), format!("--faults={LATENCY}")];
    subcommand_trial(subject, &format!("{SUBCOMMAND}_{LATENCY}"), planned, args)
}

fn subcommand_trial(
    subject: &'static dyn Subject,
    name: &str,
    planned: bool,
    mut args: Vec<String>,
) -> Trial {
    // The short TTL limits how long a paused holder blocks the others.
    args.push(format!("--ttl={}ms", subject.chaos_ttl().as_millis()));
    let name = format!("{}::{name}", subject.name());
    Trial::ignorable_test(name, move || {
        if !planned {
            return Ok(Completion::ignored_with("full tier: chaos"));
        }
        let program = std::env::current_exe()?;
        let mut command = Command::new(program);
        let output = command.args([SUBCOMMAND, subject.name()]).args(args).output()?;
        if output.status.success() {
            return Ok(Completion::Completed);
        }
        let text = [output.stdout, output.stderr].concat();
        Err(Failed::from(String::from_utf8_lossy(&text)))
    })
}

/// The entry point of the subcommand.
pub(crate) fn main(subjects: &[&'static dyn Subject]) -> ExitCode {
    let args = ChaosArgs::parse_from(std::env::args_os().skip(1));
    let Some(subject) = subjects.iter().find(|subject| subject.name() == args.backend) else {
        let names: Vec<_> = subjects.iter().map(|subject| subject.name()).collect();
        eprintln!("unknown backend `{}`; choose one of: {}", args.backend, names.join(", "));
        return ExitCode::from(2);
    };
    match args.run(*subject) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(fault) => {
            eprintln!("{}: {fault}", subject.name());
            ExitCode::from(2)
        }
    }
}

impl ChaosArgs {
    /// Runs the test and returns the number of violations.
    fn run(&self, subject: &'static dyn Subject) -> servers::Result<usize> {
        if let Err(why) = subject.processes() {
            return Err(servers::ServerError::new(format!(
                "a chaos test needs several processes: {why}"
            )));
        }
        let external = self.url.clone().or_else(|| namespace::external_url(subject));
        let started = if external.is_some() { None } else { subject.start()? };
        let template =
            external.or_else(|| started.as_ref().map(|started| started.url().to_owned()));
        let template = template.unwrap_or_else(|| subject.url().to_owned());
        let description = runtime().block_on(describe(subject, &template));
        let description =
            description.map_err(|error| servers::ServerError::new(error.to_string()))?;
        let capabilities = description.capabilities;
        let namespace = Namespace::fresh(&template);
        let mut params = self.params.clone();
        params.push(format!("ttl={}ms", self.ttl.as_millis()));
        let url = namespace.url_with(&params.join("&"));
        let addresses = subject.has_fixed_addresses().then(|| network::addresses(&url)).flatten();
        let routes = addresses.map(Routes::to).transpose()?;
        let urls = if let Some(routes) = &routes {
            let hosts = routes.hosts(self.processes);
            hosts.iter().map(|hosts| network::with_hosts(&url, hosts)).collect()
        } else {
            println!("connection faults are disabled: the servers cannot be proxied");
            vec![url; self.processes]
        };
        let summary =
            self.run_processes(subject, urls, &capabilities, started.as_ref(), routes.as_ref())?;
        // A grace period that is still running ends after the run's TTL, not the default one.
        let url = parse_url(&namespace.url_with(&params.join("&")));
        let leftovers = runtime().block_on(async {
            let stuck_keys = self.stuck_keys(subject, &url, summary.keys.clone()).await?;
            Ok::<_, lockkit_core::Error>([stuck_keys, self.leftovers(subject, &url).await].concat())
        });
        Ok(report(
            &summary,
            &leftovers.map_err(|error| servers::ServerError::new(error.to_string()))?,
        ))
    }

    /// Returns one line for each key that cannot be acquired after all processes have exited.
    async fn stuck_keys(
        &self,
        subject: &dyn Subject,
        url: &ConnectUrl,
        mut keys: BTreeSet<String>,
    ) -> lockkit_core::Result<Vec<String>> {
        let lock = subject.connect(url).await?;
        let start = Instant::now();
        while !keys.is_empty() && start.elapsed() < 4 * self.ttl + subject.granularity() {
            for key in keys.clone() {
                // Retry after errors too: unexpired permits reject an exclusive request.
                if let Ok(Some(guard)) = lock.try_acquire(Request::new(&key)).await {
                    guard.release().await?;
                    keys.remove(&key);
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        lock.close(4 * self.ttl).await;
        Ok(keys.into_iter().map(|key| format!("an orphaned claim on `{key}`")).collect())
    }

    /// Returns the data that does not expire. Waits several TTLs, because a leader change can
    /// restart the TTL of a killed process's claim.
    async fn leftovers(&self, subject: &dyn Subject, url: &ConnectUrl) -> Vec<String> {
        let start = Instant::now();
        loop {
            let leftovers = subject.leftovers(url).await;
            if leftovers.is_empty() || start.elapsed() > 4 * self.ttl {
                return leftovers;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn run_processes(
        &self,
        subject: &'static dyn Subject,
        urls: Vec<String>,
        capabilities: &Capabilities,
        started: Option<&Started>,
        routes: Option<&Routes>,
    ) -> servers::Result<ChaosReport> {
        let url = urls.first().map(|url| parse_url(url));
        let server_faults = started.zip(url).map(|(started, url)| subject.faults(started, &url));
        let server_faults = server_faults.unwrap_or_default();
        let held_by_connection = capabilities.lease == LeaseKind::Connection;
        let connection_faults = routes.into_iter().flat_map(Fault::of_connections);
        let connection_faults = connection_faults
            .map(|fault| if held_by_connection { fault.closing_sessions() } else { fault });
        let process_faults = [Fault::process_stopped(300..1_500), Fault::process_killed()];
        let latency = routes.map(Fault::latency);
        let client_faults = connection_faults.chain(latency).chain(process_faults).collect();
        let lists: [Vec<_>; 2] = [server_faults, client_faults];
        let names: Vec<_> = lists.iter().flatten().map(Fault::name).collect();
        if let Some(word) = self.faults.iter().find(|word| !names.iter().any(|n| n.contains(*word)))
        {
            let known = names.join("`, `");
            let text = format!("no fault name contains `{word}`; available faults: `{known}`");
            return Err(servers::ServerError::new(text));
        }
        let is_selected = |fault: &Fault<'_>| {
            !self.calm
                && (self.faults.is_empty()
                    || self.faults.iter().any(|word| fault.name().contains(word)))
        };
        let mut chaos_test = ChaosTest::new(urls, self.ttl)
            .on(subject.name())
            .lasting(self.duration)
            .passes(self.passes);
        if let Some(seed) = self.seed {
            chaos_test = chaos_test.seed(seed);
        }
        let is_ap = matches!(capabilities.consistency, Consistency::Ap(_));
        if held_by_connection || is_ap {
            chaos_test = chaos_test.volatile(|_| true);
        }
        if is_ap {
            chaos_test = chaos_test.with_short_grace_period();
        }
        for faults in lists {
            let faults: Vec<_> = faults.into_iter().filter(is_selected).collect();
            if !faults.is_empty() {
                chaos_test = chaos_test.faults(faults);
            }
        }
        Ok(chaos_test.run())
    }
}

fn report(summary: &ChaosReport, leftovers: &[String]) -> usize {
    for violation in &summary.broken {
        println!("VIOLATION: {violation}");
    }
    for leftover in leftovers {
        println!("VIOLATION: left in the store: {leftover}");
    }
    if summary.granted == 0 {
        println!("VIOLATION: no acquire was granted");
    }
    if let Some(picture) = &summary.picture {
        println!("timeline of the first violation: {}", picture.display());
    }
    let violations = summary.broken.len() + leftovers.len() + usize::from(summary.granted == 0);
    println!(
        "{} acquires ({} granted), {} faults, {violations} violations, {} declared overlaps; --seed {}",
        summary.passes, summary.granted, summary.faults, summary.declared, summary.seed
    );
    violations
}
