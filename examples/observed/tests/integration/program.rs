//! Runs the example binary and scrapes its metrics endpoint.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use conformance_tests::servers::free_port;

/// Kills the process on drop, even if the test fails.
struct Shop(Child);

impl Drop for Shop {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn serves_metrics_until_interrupted() {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port().unwrap()));
    let shop = Command::new(env!("CARGO_BIN_EXE_observed"))
        .args(["memory:", "--listen", &address.to_string()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut shop = Shop(shop);
    let mut banner = String::new();
    BufReader::new(shop.0.stdout.take().unwrap()).read_line(&mut banner).unwrap();
    assert!(banner.contains(&format!("http://{address}/metrics")), "{banner}");
    let start = Instant::now();
    loop {
        let mut stream = TcpStream::connect(address).unwrap();
        let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).unwrap();
        let hold_count = page.lines().find_map(|l| l.strip_prefix("lockkit_hold_seconds_count{"));
        if hold_count.is_some_and(|line| !line.ends_with(" 0")) {
            break;
        }
        assert!(start.elapsed() < Duration::from_secs(20), "no hold time was recorded: {page}");
        std::thread::sleep(Duration::from_millis(20));
    }
    let pid = rustix::process::Pid::from_child(&shop.0);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    assert!(shop.0.wait().unwrap().success());
}
