//! The etcd server fixture.

use std::time::Duration;

use conformance_tests::servers::{Data, Etcd, EtcdKey, Framing, Program, Proxy, Toward, until};

const TIMEOUT: Duration = Duration::from_secs(10);
const CLI: Program = Program { name: "etcdctl", package: "etcd-client" };

/// Runs `etcdctl` against the client port.
fn etcdctl(
    address: impl std::fmt::Display,
    args: &[&str],
) -> conformance_tests::servers::Result<String> {
    let endpoint = format!("--endpoints=http://{address}");
    CLI.run(&[&[endpoint.as_str(), "--dial-timeout=20s", "--command-timeout=20s"], args].concat())
}

/// Asserts that `etcdctl` fails, with a short timeout because it gets no response.
#[track_caller]
fn assert_no_response(address: impl std::fmt::Display, args: &[&str]) {
    let endpoint = format!("--endpoints=http://{address}");
    CLI.run(&[&[endpoint.as_str(), "--command-timeout=2s"], args].concat()).unwrap_err();
}

#[test]
fn serves_tcp_clients_and_the_admin_socket() {
    let server = Etcd::start().unwrap();
    let lease = server.grant(TIMEOUT).unwrap();
    assert_eq!(server.put("a/k", [0, 0xFF, b'v'], lease).unwrap(), 2);
    assert_eq!(etcdctl(server.address(), &["put", "a/j", "w"]).unwrap(), "OK\n");
    server.put("b", "", 0).unwrap();
    let keys = server.keys("a/").unwrap();
    let names: Vec<_> = keys.iter().map(EtcdKey::name).collect();
    assert_eq!(names, ["a/k", "a/j"]);
    let observed = (keys[0].value.as_slice(), keys[0].created, keys[0].lease);
    assert_eq!(observed, (&[0, 0xFF, b'v'][..], 2, lease));
    assert_eq!((keys[1].modified, keys[1].lease), (3, 0));
    assert_eq!((server.keys("").unwrap().len(), server.revision().unwrap()), (3, 4));
    assert!(server.delete("b").unwrap() && !server.delete("b").unwrap());
    let error = server.revoke(1).unwrap_err().to_string();
    assert!(error.contains("lease/revoke") && error.contains("not found"), "{error}");
}

#[test]
fn leases_can_be_inspected_and_revoked() {
    let server = Etcd::start().unwrap();
    let [first, second] = [(); 2].map(|()| server.grant(Duration::from_secs(60)).unwrap());
    server.put("k", "", first).unwrap();
    let mut leases = server.leases().unwrap();
    leases.sort_unstable();
    let mut granted = [first, second];
    granted.sort_unstable();
    assert_eq!(leases, granted);
    let observed = server.lease(first).unwrap().unwrap();
    assert_eq!((observed.granted, observed.keys), (Duration::from_secs(60), vec![b"k".to_vec()]));
    assert!(observed.left <= observed.granted && observed.left > Duration::from_secs(50));
    server.revoke(first).unwrap();
    assert_eq!((server.lease(first).unwrap(), server.leases().unwrap()), (None, vec![second]));
    assert_eq!(server.keys("").unwrap(), []);
    // One second is the minimum TTL.
    let short = server.grant(Duration::from_secs(1)).unwrap();
    assert_eq!(server.lease(short).unwrap().unwrap().granted, Duration::from_secs(1));
    until("lease expiry", TIMEOUT, || Ok(server.lease(short)?.is_none())).unwrap();
}

#[test]
fn watchers_and_messages_are_counted() {
    let server = Etcd::start().unwrap();
    let puts = server.messages("Put").unwrap();
    etcdctl(server.address(), &["put", "k", "v"]).unwrap();
    assert_eq!(server.messages("Put").unwrap(), puts + 1);
    assert_eq!(server.messages_by_method().unwrap().get("Put"), Some(&(puts + 1)));
    assert!(server.messages("NoSuch").is_err());
    assert_eq!(server.watchers().unwrap(), 0);
    let mut watch = std::process::Command::new(CLI.find().unwrap())
        .arg(format!("--endpoints=http://{}", server.address()))
        .args(["watch", "k"])
        .stdout(std::process::Stdio::null())
        .spawn()
        .unwrap();
    let observed = server.wait_until_watchers(1, TIMEOUT);
    watch.kill().unwrap();
    watch.wait().unwrap();
    observed.unwrap();
    server.wait_until_watchers(0, TIMEOUT).unwrap();
    let error = server.wait_until_watchers(7, Duration::ZERO).unwrap_err().to_string();
    assert!(error.contains("expected 7, found 0"), "{error}");
}

#[test]
fn writes_survive_a_restart_unless_the_data_is_cleared() {
    let server = Etcd::start().unwrap();
    let port = server.port();
    etcdctl(server.address(), &["put", "k", "v"]).unwrap();
    server.process().restart(Data::Kept).unwrap();
    assert_eq!((server.port(), server.keys("k").unwrap().len()), (port, 1));
    assert_eq!(etcdctl(server.address(), &["get", "k", "--print-value-only"]).unwrap(), "v\n");
    server.process().terminate().unwrap();
    assert_no_response(server.address(), &["get", "k"]);
    server.process().start_again(Data::Emptied).unwrap();
    assert_eq!(server.keys("").unwrap(), []);
}

#[test]
fn a_paused_server_does_not_respond_until_resumed() {
    let server = Etcd::start().unwrap();
    server.process().stop().unwrap();
    assert_no_response(server.address(), &["get", "k"]);
    server.process().resume().unwrap();
    etcdctl(server.address(), &["put", "k", "v"]).unwrap();
}

#[test]
fn a_proxy_can_discard_client_requests() {
    let server = Etcd::start().unwrap();
    let proxy = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
    etcdctl(proxy.address(), &["put", "k", "v"]).unwrap();
    proxy.blackhole(Toward::Server);
    assert_no_response(proxy.address(), &["put", "k", "w"]);
    assert_eq!(server.keys("k").unwrap()[0].value, b"v");
}

#[test]
fn compaction_removes_old_revisions() {
    let server = Etcd::start().unwrap();
    for value in ["a", "b", "c"] {
        server.put("k", value, 0).unwrap();
    }
    let get = |revision: &str| etcdctl(server.address(), &["get", "k", "--rev", revision]);
    get("3").unwrap();
    assert_eq!(server.compact().unwrap(), 4);
    let error = get("3").unwrap_err().to_string();
    assert!(error.contains("compacted"), "{error}");
    get("4").unwrap();
}

#[test]
fn users_are_restricted_to_their_prefix() {
    let ttl = Duration::from_secs(1);
    let server = Etcd::builder().user("app", "secret", "app:").token_ttl(ttl).start().unwrap();
    let run_as =
        |user: &str, args: &[&str]| etcdctl(server.address(), &[&["--user", user], args].concat());
    assert!(etcdctl(server.address(), &["put", "app:k", "v"]).is_err());
    run_as("app:wrong", &["put", "app:k", "v"]).unwrap_err();
    run_as("app:secret", &["put", "app:k", "v"]).unwrap();
    run_as("app:secret", &["get", "app:", "--prefix"]).unwrap();
    let error = run_as("app:secret", &["put", "b", "v"]).unwrap_err().to_string();
    assert!(error.contains("permission denied"), "{error}");
    run_as(&format!("{}:{}", server.root().0, server.root().1), &["put", "b", "v"]).unwrap();
    // The admin client must authenticate again after a restart and after its token expires.
    assert_eq!(server.keys("").unwrap().len(), 2);
    server.process().restart(Data::Kept).unwrap();
    assert_eq!(server.keys("").unwrap().len(), 2);
    std::thread::sleep(3 * ttl);
    assert_eq!(server.keys("").unwrap().len(), 2);
    let output = server.process().output();
    assert!(output.contains("invalid auth token"), "{output}");
}

#[test]
fn tls_requires_a_client_certificate() {
    let server = Etcd::builder().tls().start().unwrap();
    let files = server.certificates().unwrap();
    let text = |path: std::path::PathBuf| path.to_str().unwrap().to_owned();
    let (certificate, key) = files.client();
    let endpoint = format!("--endpoints=https://{}", server.address());
    let authority = text(files.authority());
    let certificate = text(certificate);
    let key = text(key);
    let ca_args = [&endpoint, "--cacert", &authority];
    let client_cert_args = ["--cert", &certificate, "--key", &key];
    CLI.run(&[&ca_args[..], &client_cert_args, &["put", "k", "v"]].concat()).unwrap();
    CLI.run(&[&ca_args[..], &["--command-timeout=2s", "put", "k", "v"]].concat()).unwrap_err();
    assert_no_response(server.address(), &["put", "k", "v"]);
    assert_eq!(server.keys("k").unwrap()[0].modified, 2);
    Etcd::start().unwrap().certificates().unwrap_err();
}

#[test]
fn a_startup_error_includes_the_server_output() {
    let error = Etcd::builder().arg("--nonsense").start().unwrap_err().to_string();
    assert!(error.contains("flag provided but not defined: -nonsense"), "{error}");
}
