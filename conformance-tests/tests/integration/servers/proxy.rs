//! The fault-injecting proxy, tested in front of a Redis server.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use conformance_tests::servers::{
    Action, Data, Disconnect, Framing, Proxy, Redis, Reply, Resp, Rule, Toward, until,
};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Long enough for a forwarded response to arrive.
const SHORT_WAIT: Duration = Duration::from_millis(60);

struct Fixture {
    server: Redis,
    proxy: Proxy,
}

impl Fixture {
    fn new() -> Self {
        let server = Redis::start().unwrap();
        let proxy = Proxy::start(server.address()).unwrap();
        Self { server, proxy }
    }

    fn client(&self) -> Resp {
        let mut client = Resp::tcp(self.proxy.address()).unwrap();
        assert_eq!(client.call(&["PING"]).unwrap().text(), "PONG");
        client
    }

    /// Reads the key `k` directly from the server.
    fn value(&self) -> Reply {
        self.server.command(&["GET", "k"]).unwrap()
    }

    fn wait_for(&self, value: &str) {
        until("the value", TIMEOUT, || Ok(self.value().text() == value)).unwrap();
    }
}

/// Asserts that the connection stays open but receives nothing.
fn assert_no_response(client: &mut Resp) {
    client.set_timeout(SHORT_WAIT).unwrap();
    let start = Instant::now();
    client.read().unwrap_err();
    assert!(start.elapsed() >= SHORT_WAIT, "the connection closed before the read timed out");
    client.set_timeout(TIMEOUT).unwrap();
}

#[test]
fn forwards_all_traffic_by_default() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    let large = "x".repeat(3 << 20);
    assert_eq!(client.call(&["SET", "k", &large]).unwrap().text(), "OK");
    assert_eq!(client.call(&["GET", "k"]).unwrap().text(), large);
    for n in 0..100 {
        client.send(&["ECHO", &n.to_string()]).unwrap();
    }
    for n in 0..100 {
        assert_eq!(client.read().unwrap().text(), n.to_string());
    }
    assert_eq!((fixture.proxy.open(), fixture.proxy.total()), (1, 1));
    assert_eq!(fixture.proxy.frames(Toward::Server), 103);
    assert_eq!(fixture.proxy.frames(Toward::Both), 206);
    assert!(fixture.proxy.bytes(Toward::Server) > 3 << 20);
    assert!(fixture.proxy.bytes(Toward::Client) > 3 << 20);
    let _second = fixture.client();
    assert_eq!((fixture.proxy.open(), fixture.proxy.total()), (2, 2));
    drop(client);
    fixture.proxy.wait_until_open(1, TIMEOUT).unwrap();
    until("the server-side disconnect", TIMEOUT, || {
        // The count includes the admin connection.
        Ok(fixture.server.info("connected_clients")?.as_deref() == Some("2"))
    })
    .unwrap();
    assert!(fixture.proxy.wait_until_open(7, SHORT_WAIT).is_err());
}

#[test]
fn cut_closes_existing_connections_but_accepts_new_ones() {
    let fixture = Fixture::new();
    for (cut, kind) in
        [(Disconnect::Reset, Some(ErrorKind::ConnectionReset)), (Disconnect::Finish, None)]
    {
        let mut clients = [0; 3].map(|_| TcpStream::connect(fixture.proxy.address()).unwrap());
        for client in &mut clients {
            client.set_read_timeout(Some(TIMEOUT)).unwrap();
            client.write_all(b"PING\r\n").unwrap();
            client.read_exact(&mut [0; 7]).unwrap();
        }
        fixture.proxy.wait_until_open(3, TIMEOUT).unwrap();
        assert_eq!(fixture.proxy.disconnect(cut), 3);
        assert_eq!(fixture.proxy.open(), 0);
        for client in &mut clients {
            let end = client.read(&mut [0; 9]);
            assert_eq!(end.map_err(|e| e.kind()), kind.map_or(Ok(0), Err), "{cut:?}");
        }
        fixture.client();
    }
}

#[test]
fn refuse_rejects_new_connections_but_keeps_existing_ones() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    fixture.proxy.refuse();
    let refused = TcpStream::connect(fixture.proxy.address()).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    assert_eq!(client.call(&["PING"]).unwrap().text(), "PONG");
    fixture.proxy.accept().unwrap();
    fixture.proxy.accept().unwrap();
    fixture.client();
}

#[test]
fn buffered_traffic_is_delivered_when_forwarding_resumes() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    fixture.proxy.hold(Toward::Server);
    client.send(&["SET", "k", "1"]).unwrap();
    assert_no_response(&mut client);
    assert_eq!(fixture.value(), Reply::Nil);
    fixture.proxy.pass(Toward::Server);
    assert_eq!(client.read().unwrap().text(), "OK");

    fixture.proxy.hold(Toward::Client);
    client.send(&["SET", "k", "2"]).unwrap();
    fixture.wait_for("2");
    assert_no_response(&mut client);
    fixture.proxy.pass(Toward::Both);
    assert_eq!(client.read().unwrap().text(), "OK");

    // A buffered request is still delivered after its client has disconnected.
    fixture.proxy.hold(Toward::Both);
    client.send(&["SET", "k", "3"]).unwrap();
    drop(client);
    fixture.proxy.wait_until_open(0, TIMEOUT).unwrap();
    assert_eq!(fixture.value().text(), "2");
    fixture.proxy.pass(Toward::Both);
    fixture.wait_for("3");
}

#[test]
fn discarded_traffic_is_never_delivered() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    fixture.proxy.blackhole(Toward::Client);
    client.send(&["SET", "k", "1"]).unwrap();
    fixture.wait_for("1");
    fixture.proxy.blackhole(Toward::Both);
    client.send(&["SET", "k", "2"]).unwrap();
    let mut other = Resp::tcp(fixture.proxy.address()).unwrap();
    other.send(&["SET", "k", "3"]).unwrap();
    // `PING`, three `SET` commands, and the responses to `PING` and the first `SET`.
    until("the discarded frames", TIMEOUT, || Ok(fixture.proxy.frames(Toward::Both) == 6)).unwrap();
    assert_no_response(&mut client);
    assert_no_response(&mut other);
    fixture.proxy.pass(Toward::Both);
    assert_eq!(client.call(&["GET", "k"]).unwrap().text(), "1");
    assert_eq!(other.call(&["GET", "k"]).unwrap().text(), "1");
}

#[test]
fn discarding_also_drops_buffered_traffic() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    fixture.proxy.hold(Toward::Server);
    client.send(&["SET", "k", "1"]).unwrap();
    until("the request", TIMEOUT, || Ok(fixture.proxy.frames(Toward::Server) == 2)).unwrap();
    fixture.proxy.blackhole(Toward::Server);
    fixture.proxy.pass(Toward::Server);
    assert_eq!(client.call(&["GET", "k"]).unwrap(), Reply::Nil);
}

#[test]
fn delays_apply_in_each_direction_and_preserve_order() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    for toward in [Toward::Server, Toward::Client] {
        fixture.proxy.delay(toward, SHORT_WAIT);
        let start = Instant::now();
        client.send(&["SET", "k", "1"]).unwrap();
        client.send(&["GET", "k"]).unwrap();
        assert_eq!(client.read().unwrap().text(), "OK");
        assert_eq!(client.read().unwrap().text(), "1");
        assert!(start.elapsed() >= SHORT_WAIT);
        fixture.proxy.delay(toward, Duration::ZERO);
    }
    let rule = Rule::requests("late").act(Action::Delay(SHORT_WAIT));
    fixture.proxy.rule(rule);
    let start = Instant::now();
    client.send(&["ECHO", "late"]).unwrap();
    client.send(&["ECHO", "next"]).unwrap();
    assert_eq!(client.read().unwrap().text(), "late");
    assert!(start.elapsed() >= SHORT_WAIT);
    assert_eq!(client.read().unwrap().text(), "next");
}

#[test]
fn a_throttled_connection_delivers_one_byte_at_a_time() {
    let fixture = Fixture::new();
    let mut client = TcpStream::connect(fixture.proxy.address()).unwrap();
    // The pause toward the client is long enough for it to read each byte separately.
    for (toward, pause) in [(Toward::Server, SHORT_WAIT / 10), (Toward::Client, SHORT_WAIT * 3)] {
        fixture.proxy.throttle(toward, pause);
        let start = Instant::now();
        client.write_all(b"PING\r\n").unwrap();
        let mut response = Vec::new();
        let mut reads = 0;
        while response.len() < b"+PONG\r\n".len() {
            let mut part = [0; 16];
            let read = client.read(&mut part).unwrap();
            response.extend_from_slice(&part[..read]);
            reads += 1;
        }
        assert_eq!(response, b"+PONG\r\n");
        assert!(start.elapsed() >= pause * 5, "six bytes must take at least five pauses");
        assert!(toward == Toward::Server || reads > 1, "the response arrived in a single read");
        fixture.proxy.throttle(toward, Duration::ZERO);
    }
}

#[test]
fn a_rule_can_disconnect_between_a_request_and_its_response() {
    let fixture = Fixture::new();
    for cut in [Disconnect::Reset, Disconnect::Finish] {
        let mut client = fixture.client();
        let mut other = fixture.client();
        let hits = fixture.proxy.rule(Rule::requests("SET").act(Action::CutAtAnswer(cut)).times(1));
        client.send(&["ECHO", "before"]).unwrap();
        client.send(&["SET", "k", "1"]).unwrap();
        assert_eq!(client.read().unwrap().text(), "before");
        let start = Instant::now();
        client.read().unwrap_err();
        assert!(start.elapsed() < TIMEOUT);
        assert_eq!(fixture.value().text(), "1");
        assert_eq!(hits.count(), 1);
        assert_eq!(other.call(&["SET", "k", "2"]).unwrap().text(), "OK");
        fixture.proxy.wait_until_open(1, TIMEOUT).unwrap();
    }
}

#[test]
fn a_rule_can_disconnect_before_a_request_is_delivered() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    fixture.proxy.rule(Rule::requests("SET").act(Action::Cut(Disconnect::Reset)));
    client.call(&["SET", "k", "1"]).unwrap_err();
    assert_eq!(fixture.value(), Reply::Nil);
    fixture.proxy.clear_rules();
    assert_eq!(fixture.client().call(&["SET", "k", "2"]).unwrap().text(), "OK");
}

#[test]
fn a_rule_can_drop_a_single_message() {
    let fixture = Fixture::new();
    let mut subscriber = fixture.client();
    subscriber.call(&["SUBSCRIBE", "c"]).unwrap();
    let hits = fixture.proxy.rule(Rule::responses("message").act(Action::Lose).times(1));
    fixture.server.command(&["PUBLISH", "c", "lost"]).unwrap();
    hits.wait(1, TIMEOUT).unwrap();
    fixture.server.command(&["PUBLISH", "c", "delivered"]).unwrap();
    assert_eq!(subscriber.read().unwrap().texts(), ["message", "c", "delivered"]);
}

#[test]
fn rules_count_their_matches() {
    let fixture = Fixture::new();
    let get = fixture.proxy.rule(Rule::requests("GET"));
    let all = fixture.proxy.rule(Rule::requests(""));
    let responses = fixture.proxy.rule(Rule::responses("x"));
    let mut client = fixture.client();
    client.call(&["SET", "k", "x"]).unwrap();
    for _ in 0..3 {
        client.call(&["GET", "k"]).unwrap();
    }
    get.wait(3, TIMEOUT).unwrap();
    assert_eq!((get.count(), all.count(), responses.count()), (3, 5, 3));
    let error = get.wait(4, SHORT_WAIT).unwrap_err().to_string();
    assert!(error.contains("expected 4 rule matches, found 3"), "{error}");
}

#[test]
fn raw_framing_forwards_partial_commands() {
    let server = Redis::start().unwrap();
    let proxy = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
    let mut client = TcpStream::connect(proxy.address()).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    for half in ["*1\r\n$4\r\nPI", "NG\r\n"] {
        client.write_all(half.as_bytes()).unwrap();
        let before = half.len() as u64;
        until("half", TIMEOUT, || Ok(proxy.bytes(Toward::Server) >= before)).unwrap();
    }
    let mut response = [0; 7];
    client.read_exact(&mut response).unwrap();
    assert_eq!(&response, b"+PONG\r\n");
    proxy.rule(Rule::requests("SET").act(Action::CutAtAnswer(Disconnect::Finish)));
    client.write_all(b"SET k v\r\n").unwrap();
    assert_eq!(client.read(&mut response).unwrap(), 0);
    assert_eq!(server.command(&["GET", "k"]).unwrap().text(), "v");
}

#[test]
fn a_server_crash_closes_connections_and_the_proxy_can_be_redirected() {
    let fixture = Fixture::new();
    let mut client = fixture.client();
    fixture.server.process().kill().unwrap();
    client.read().unwrap_err();
    Resp::tcp(fixture.proxy.address()).and_then(|mut early| early.call(&["PING"])).unwrap_err();
    let other = Redis::start().unwrap();
    fixture.proxy.set_server(other.address());
    other.command(&["SET", "k", "other"]).unwrap();
    assert_eq!(fixture.client().call(&["GET", "k"]).unwrap().text(), "other");
    fixture.server.process().start_again(Data::Kept).unwrap();
    fixture.proxy.set_server(fixture.server.address());
    assert_eq!(fixture.client().call(&["GET", "k"]).unwrap(), Reply::Nil);
}

#[test]
fn drop_closes_the_connections_and_the_listener() {
    let Fixture { server, proxy } = Fixture::new();
    let mut client = Resp::tcp(proxy.address()).unwrap();
    client.call(&["PING"]).unwrap();
    let address = proxy.address();
    drop(proxy);
    client.call(&["PING"]).unwrap_err();
    TcpStream::connect(address).unwrap_err();
    server.command(&["PING"]).unwrap();
}
