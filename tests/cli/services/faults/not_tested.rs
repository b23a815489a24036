//! A fault that cannot be injected is reported as not tested, with the reason.

use std::process::Command;

use conformance_tests::servers::{Program, Redis, Sentinels, on_free_port};

use super::Run;
use crate::sandbox::Sandbox;

/// These tests do not depend on a holder keeping its lock.
const TTL: &str = "1s";

fn assert_no_network_faults(code: i32, flags: &[&str], url: &str, reason: &str) {
    let run = Run::expect(code, TTL, &[flags, &["--faults", url]].concat());
    let stderr = &run.output.stderr;
    assert_eq!(stderr.contains("no network fault was tested"), code == 1, "{stderr}");

    let is_file = url.starts_with("sqlite:");
    for fault in ["partition", "reset", "slow"] {
        run.assert_not_tested(0, fault, reason);
        assert_eq!(run.trial(0, fault)["not_applicable"] == true, is_file, "{fault}");
    }
    assert_eq!(run.trial(0, "host")["result"], "not_tested");
    // The faults that need no proxy still run. A stall of the machine can spoil one of them.
    let tested = ["kill", "pause"].iter().any(|fault| run.trial(0, fault)["result"] == "tested");
    assert!(tested, "{}", run.output.stdout);
}

#[test]
fn sqlite_has_no_network() {
    assert_no_network_faults(0, &["--strict"], "sqlite:locks.db", "a local file");
}

#[test]
fn sentinel_clients_bypass_the_proxy() {
    let group = Sentinels::builder().replicas(1).start().unwrap();
    let url = format!("redis+sentinel://{}/{}", group.hosts(), group.name());
    assert_no_network_faults(0, &[], &url, "bypasses the proxy");
}

#[test]
fn a_certificate_does_not_name_the_proxy() {
    // Another loopback address stands in for a remote host.
    const HOST: &str = "127.0.0.2";
    let files = Sandbox::new();
    let [key, certificate] = ["key.pem", "cert.pem"].map(|n| files.path(n).display().to_string());
    let openssl = Program { name: "openssl", package: "openssl" };
    let openssl = Command::new(openssl.find().unwrap())
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"])
        .args(["-nodes", "-subj", "/CN=server", "-keyout", &key, "-out", &certificate])
        .args(["-addext", &format!("subjectAltName=IP:{HOST}")])
        .args(["-addext", "basicConstraints=critical,CA:FALSE"])
        .output()
        .unwrap();
    assert!(openssl.status.success(), "{openssl:?}");
    let (_server, port) = on_free_port(|port| {
        let builder = Redis::builder().set("bind", HOST).set("tls-port", port);
        let builder = builder.set("tls-cert-file", &certificate).set("tls-key-file", &key);
        let builder = builder.set("tls-auth-clients", "no").set("protected-mode", "no");
        Ok((builder.start()?, port))
    })
    .unwrap();
    let url = format!("rediss://{HOST}:{port}?tls_ca={certificate}");
    assert_no_network_faults(1, &["--strict"], &url, "certificate");
}
