//! The ZooKeeper server fixture.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use conformance_tests::servers::{Data, Program, Result, Zookeeper, until};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The command-line client that ships in ZooKeeper's jar.
struct Cli(Child);

impl Cli {
    /// Starts a client that runs `commands` and stays connected until it is dropped.
    fn start(server: SocketAddr, commands: &str) -> Self {
        let java = Program { name: "java", package: "default-jre-headless" }.find().unwrap();
        let mut child = Command::new(java)
            .args(["-XX:TieredStopAtLevel=1", "-cp", "/usr/share/java/zookeeper.jar"])
            .args(["org.apache.zookeeper.ZooKeeperMain", "-timeout", "10000"])
            .args(["-server", &server.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        std::io::Write::write_all(child.stdin.as_mut().unwrap(), commands.as_bytes()).unwrap();
        Self(child)
    }
}

impl Drop for Cli {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn nodes_can_be_created_read_and_deleted() {
    let server = Zookeeper::start().unwrap();
    assert!(server.create("/a", "x").unwrap() && !server.create("/a", "y").unwrap());
    server.create("/c/d", "").unwrap_err();
    assert!(server.create("/a/b", [0, 0xFF]).unwrap());
    assert_eq!(server.nodes("/").unwrap(), ["/a", "/a/b"]);
    assert_eq!((server.nodes("/a").unwrap().len(), server.nodes("/c").unwrap().len()), (1, 0));
    assert_eq!(server.data("/a/b").unwrap(), Some(vec![0, 0xFF]));
    server.delete("/a").unwrap_err();
    assert!(server.delete("/a/b").unwrap() && !server.delete("/a/b").unwrap());
    assert_eq!(server.data("/a/b").unwrap(), None);
}

#[test]
fn sessions_can_be_inspected_and_expired() {
    let server = Zookeeper::start().unwrap();
    let packets = server.packets().unwrap();
    server.wait_until_watches(0, TIMEOUT).unwrap();
    let client = Cli::start(server.address(), "create -e /a\nget -w /a\n");
    server.wait_until_watches(1, TIMEOUT).unwrap();
    assert!(server.packets().unwrap() > packets + 2);
    let sessions = server.ephemerals().unwrap();
    let [(session, paths)] = &sessions[..] else { panic!("{sessions:?}") };
    assert_eq!(paths, &["/a"]);
    server.expire(*session).unwrap();
    assert_eq!(server.nodes("/").unwrap(), [""; 0]);
    let error = server.expire(*session).unwrap_err().to_string();
    assert!(error.contains("no session"), "{error}");
    drop(client);
    assert_eq!(server.ephemerals().unwrap(), []);
}

#[test]
fn writes_survive_a_restart_unless_the_data_is_cleared() {
    let server = Zookeeper::start().unwrap();
    server.create("/a", "x").unwrap();
    server.process().restart(Data::Kept).unwrap();
    assert_eq!(server.nodes("/").unwrap(), ["/a"]);
    server.process().stop().unwrap();
    server.process().resume().unwrap();
    assert_eq!(server.four_letter_command("ruok").unwrap(), "imok");
    server.process().restart(Data::Emptied).unwrap();
    assert_eq!(server.nodes("/").unwrap(), [""; 0]);
}

#[test]
fn unauthenticated_clients_cannot_create_nodes() {
    let server = Zookeeper::builder().user("app", "secret", "/app").start().unwrap();
    // The admin client is authenticated as every configured user.
    server.create("/app/a", "").unwrap();
    let run_client = |commands: &str| {
        let _client = Cli::start(server.address(), &format!("{commands}\ncreate -e /app/done\n"));
        until("the last command", TIMEOUT, || Ok(server.nodes("/app")?.len() == 2))
    };
    run_client("create /app/b\ncreate /b\naddauth digest app:secret").unwrap();
    until("session expiry", TIMEOUT, || Ok(server.ephemerals()?.is_empty())).unwrap();
    assert_eq!(server.nodes("/").unwrap(), ["/app", "/app/a"]);
}

#[test]
fn tls_requires_a_client_certificate() {
    const OPENSSL: Program = Program { name: "openssl", package: "openssl" };
    let server = Zookeeper::builder().tls().start().unwrap();
    server.create("/a", "").unwrap();
    let files = server.certificates().unwrap();
    let text = |path: std::path::PathBuf| path.to_str().unwrap().to_owned();
    let (certificate, key) = files.client();
    let address = server.address().to_string();
    let authority = text(files.authority());
    let query_over_tls = |client_cert_args: &[&str]| -> Result<String> {
        let common = ["s_client", "-quiet", "-verify_return_error", "-connect", &address];
        // The server closes the connection after `ruok`, which makes `openssl` exit.
        let args = [&common[..], &["-CAfile", &authority], client_cert_args].concat();
        let mut child = Command::new(OPENSSL.find()?)
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        // The write fails if the server has already rejected the client.
        let _ = std::io::Write::write_all(child.stdin.as_mut().unwrap(), b"ruok");
        Ok(String::from_utf8_lossy(&child.wait_with_output()?.stdout).into_owned())
    };
    assert_eq!(query_over_tls(&["-cert", &text(certificate), "-key", &text(key)]).unwrap(), "imok");
    assert_eq!(query_over_tls(&[]).unwrap(), "");
    Zookeeper::start().unwrap().certificates().unwrap_err();
}

#[test]
fn a_startup_error_includes_the_server_output() {
    let error = Zookeeper::builder().set("tickTime", "soon").start().unwrap_err().to_string();
    assert!(error.contains("soon"), "{error}");
}

/// A JVM whose timed waits return at once starves its own requests and the other tests.
#[test]
fn an_idle_server_with_a_fake_clock_does_not_spin() {
    let server = Zookeeper::builder().own_clock().start().unwrap();
    // User and system time, in units of 10 ms.
    let cpu_time = || -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", server.process().pid()));
        stat.unwrap().split(' ').skip(13).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum()
    };
    let before = cpu_time();
    std::thread::sleep(Duration::from_secs(2));
    let used = Duration::from_millis((cpu_time() - before) * 10);
    assert!(used < Duration::from_millis(500), "used {used:?} of CPU time in 2 s");
}
