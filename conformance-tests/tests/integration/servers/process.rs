//! Server process control and port allocation.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use conformance_tests::servers::{
    Data, Launch, Process, Program, Redis, Result, ServerError, free_port, on_free_port, until,
};
use rustix::process::Signal;

const SHELL: Program = Program { name: "sh", package: "dash" };
const TIMEOUT: Duration = Duration::from_secs(10);

/// A shell that signals readiness by creating a file, then runs `script`.
fn shell(script: &str) -> Launch {
    let script = format!("echo started >> log; echo ready; touch ready; {script}");
    Launch::new(SHELL).unwrap().args(["-c".to_owned(), script])
}

fn start(launch: Launch) -> Result<Process> {
    let ready = launch.data().join("ready");
    // Remove the file, so that a restarted process has to create it again.
    Process::start(launch, move || Ok(std::fs::remove_file(&ready)?))
}

/// Returns the kernel's state letter, such as `S`, `T` or `Z`, or `None` if the process does not
/// exist.
fn state(pid: u32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
}

#[test]
fn a_missing_program_names_its_package() {
    let missing = Program { name: "no-such-server", package: "its-package" };
    let error = start(Launch::new(missing).unwrap()).unwrap_err().to_string();
    assert!(error.contains("no-such-server") && error.contains("its-package"), "{error}");
}

#[test]
fn a_failed_program_reports_its_output_but_not_its_arguments() {
    let args = ["-c", "echo the reason >&2; exit 3", "--password=s3cret"];
    let error = SHELL.run(&args).unwrap_err().to_string();
    assert!(!error.contains("s3cret"), "{error}");
    assert!(error.contains("`sh`") && error.contains("exit status: 3"), "{error}");
    assert!(error.contains("the reason"), "{error}");
}

#[test]
fn a_startup_error_includes_the_server_output() {
    let launch = Launch::new(SHELL).unwrap().args(["-c", "echo the reason >&2; exit 3"]);
    let error = start(launch).unwrap_err().to_string();
    assert!(error.contains("the reason") && error.contains("exit status: 3"), "{error}");
}

#[test]
fn a_restart_error_omits_the_output_of_earlier_starts() {
    let once = Launch::new(SHELL).unwrap();
    let script = "echo hello; [ -e once ] && exit 1; touch once; touch ready; exec sleep 60";
    let process = start(once.args(["-c", script])).unwrap();
    let error = process.restart(Data::Kept).unwrap_err().to_string();
    assert_eq!(error.matches("hello").count(), 1, "{error}");
    assert_eq!(process.output().matches("hello").count(), 2);
}

#[test]
fn a_process_can_be_paused_resumed_and_terminated() {
    let process = start(shell("exec sleep 60")).unwrap();
    process.stop().unwrap();
    assert_eq!(state(process.pid()), Some('T'));
    process.resume().unwrap();
    until("resumption", TIMEOUT, || Ok(state(process.pid()) == Some('S'))).unwrap();
    process.stop().unwrap();
    let status = process.terminate().unwrap();
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(15));
    assert!(!process.is_running().unwrap());
    assert!(process.signal(Signal::TERM).unwrap_err().to_string().contains("has exited"));
}

#[test]
fn a_restart_keeps_or_clears_the_data() {
    let process = start(shell("exec sleep 60").file("config", "original")).unwrap();
    let data = process.launch().data();
    let first = process.pid();
    std::fs::write(data.join("config"), "changed").unwrap();
    let text = |name: &str| std::fs::read_to_string(data.join(name)).unwrap();
    assert!(process.start_again(Data::Kept).unwrap_err().to_string().contains("still running"));
    process.restart(Data::Kept).unwrap();
    assert_ne!(process.pid(), first);
    assert_eq!((text("log").as_str(), text("config").as_str()), ("started\nstarted\n", "changed"));
    process.restart(Data::Emptied).unwrap();
    assert_eq!((text("log").as_str(), text("config").as_str()), ("started\n", "original"));
}

#[test]
fn drop_kills_the_process_and_removes_its_directory() {
    let process = start(shell("exec sleep 60")).unwrap();
    let pid = process.pid();
    let directory = process.launch().persistent_dir().to_owned();
    drop(process);
    assert_eq!(state(pid), None);
    assert!(!directory.exists());
}

#[test]
fn a_server_outlives_the_thread_that_started_it() {
    let started = std::thread::spawn(|| start(shell("exec sleep 60")).unwrap());
    let process = started.join().unwrap();
    // A parent-death signal would arrive within microseconds of the thread's exit.
    std::thread::sleep(Duration::from_millis(50));
    assert!(process.is_running().unwrap());
}

/// Runs `starts_and_waits_to_be_killed` in a child process, and kills the child.
#[test]
fn a_server_does_not_outlive_a_killed_test() {
    // The child's error would not be part of this test's output.
    Program { name: "redis-server", package: "redis-server" }.find().unwrap();
    let mut test = Command::new(std::env::current_exe().unwrap())
        .args([
            "servers::process::starts_and_waits_to_be_killed",
            "--exact",
            "--ignored",
            "--nocapture",
        ])
        .env("LOCKKIT_TEST_KILLED", "1")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(test.stdout.take().unwrap()).lines();
    let line = lines.find_map(|line| line.unwrap().strip_prefix("started ").map(str::to_owned));
    let (pid, directory) = line.as_deref().and_then(|line| line.split_once(' ')).unwrap();
    let pid: u32 = pid.parse().unwrap();
    assert!(state(pid).is_some());
    test.kill().unwrap();
    test.wait().unwrap();
    let gone = || Ok(matches!(state(pid), None | Some('Z')));
    until("server exit", TIMEOUT, gone).unwrap();

    // Creating a directory removes the killed test's directory, but not those of this process.
    let first = shell("");
    let second = shell("");
    let removed = || Ok(!std::fs::exists(directory)?);
    until("removal of the directory", TIMEOUT, removed).unwrap();
    assert!(first.data().exists() && second.data().exists());
}

#[test]
#[ignore = "not applicable: entry point of a child process"]
fn starts_and_waits_to_be_killed() {
    if std::env::var_os("LOCKKIT_TEST_KILLED").is_none() {
        return;
    }
    let server = Redis::start().unwrap();
    println!(
        "\nstarted {} {}",
        server.process().pid(),
        server.process().launch().persistent_dir().display()
    );
    std::thread::park_timeout(TIMEOUT);
}

#[test]
fn allocated_ports_are_free_and_unique() {
    let mut ports: Vec<u16> = (0..50).map(|_| free_port().unwrap()).collect();
    for &port in &ports {
        TcpListener::bind(("127.0.0.1", port)).unwrap();
    }
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 50);
}

#[test]
fn an_address_conflict_is_retried_on_another_port() {
    let mut taken = None;
    let mut tried = Vec::new();
    let port = on_free_port(|port| {
        tried.push(port);
        taken.get_or_insert_with(|| TcpListener::bind(("127.0.0.1", port)).unwrap());
        TcpListener::bind(("127.0.0.1", port))?;
        Ok(port)
    })
    .unwrap();
    assert_eq!((tried.len(), tried[1]), (2, port));
    let start = Instant::now();
    let other = on_free_port(|_| Err::<(), _>(ServerError::new("something else"))).unwrap_err();
    assert_eq!(other.to_string(), "something else");
    assert!(start.elapsed() < TIMEOUT);
}
