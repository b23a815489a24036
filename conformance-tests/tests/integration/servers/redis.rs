//! The Redis server fixture.

use std::time::Duration;

use conformance_tests::servers::{Data, Program, Redis, Reply, Resp, on_free_port, until};

const TIMEOUT: Duration = Duration::from_secs(10);

fn tcp(server: &Redis) -> Resp {
    Resp::tcp(server.address()).unwrap()
}

#[test]
fn serves_tcp_clients_and_the_admin_socket() {
    let server = Redis::start().unwrap();
    assert_eq!(tcp(&server).call(&["SET", "k", "a\r\nb"]).unwrap(), Reply::Status("OK".to_owned()));
    assert_eq!(server.command(&["GET", "k"]).unwrap(), Reply::Bytes(b"a\r\nb".to_vec()));
    assert_eq!(server.command(&["GET", "other"]).unwrap(), Reply::Nil);
    assert_eq!(server.command(&["EXISTS", "k"]).unwrap().number(), Some(1));
    let script = "return {1, {'x', false}, redis.error_reply('E no')}";
    let reply = server.command(&["EVAL", script, "0"]).unwrap();
    assert_eq!(format!("{reply:?}"), r#"[1, ["x", nil], error "E no"]"#);
    let error = server.command(&["NOSUCH"]).unwrap_err().to_string();
    assert!(error.contains("`NOSUCH`") && error.contains("unknown command"), "{error}");
    assert_eq!(server.role().unwrap(), "master");
    assert_eq!(server.info("tcp_port").unwrap(), Some(server.port().to_string()));
    let pid = server.info("process_id").unwrap();
    assert_eq!(pid, Some(server.process().pid().to_string()));
}

#[test]
fn subscribers_receive_messages() {
    let server = Redis::start().unwrap();
    let mut subscriber = tcp(&server);
    let subscribed = subscriber.call(&["SUBSCRIBE", "c"]).unwrap();
    assert_eq!(subscribed.texts(), ["subscribe", "c", "1"]);
    server.command(&["PUBLISH", "c", "m"]).unwrap();
    assert_eq!(subscriber.read().unwrap().texts(), ["message", "c", "m"]);
    subscriber.set_timeout(Duration::from_millis(20)).unwrap();
    subscriber.read().unwrap_err();
}

#[test]
fn a_restart_keeps_the_port_and_only_persisted_data() {
    let server = Redis::start().unwrap();
    let port = server.port();
    server.command(&["SET", "k", "v"]).unwrap();
    server.process().restart(Data::Kept).unwrap();
    assert_eq!(server.command(&["GET", "k"]).unwrap(), Reply::Nil);

    let persistent = Redis::builder().append_only().start().unwrap();
    persistent.command(&["SET", "k", "v"]).unwrap();
    persistent.process().restart(Data::Kept).unwrap();
    assert_eq!(persistent.command(&["GET", "k"]).unwrap().text(), "v");
    persistent.process().restart(Data::Emptied).unwrap();
    assert_eq!(persistent.command(&["GET", "k"]).unwrap(), Reply::Nil);

    server.process().terminate().unwrap();
    Resp::tcp(server.address()).unwrap_err();
    server.process().start_again(Data::Kept).unwrap();
    assert_eq!(server.info("tcp_port").unwrap(), Some(port.to_string()));
}

#[test]
fn a_paused_server_does_not_respond_until_resumed() {
    let server = Redis::start().unwrap();
    let mut connection = tcp(&server);
    connection.set_timeout(Duration::from_millis(100)).unwrap();
    server.process().stop().unwrap();
    connection.call(&["PING"]).unwrap_err();
    server.process().resume().unwrap();
    connection.set_timeout(TIMEOUT).unwrap();
    assert_eq!(connection.read().unwrap().text(), "PONG");
}

#[test]
fn a_startup_error_includes_the_server_output() {
    let error = Redis::builder().set("nonsense", "yes").start().unwrap_err().to_string();
    assert!(error.contains("Bad directive or wrong number of arguments"), "{error}");
}

#[test]
fn an_address_conflict_is_retried_on_another_port() {
    let server = Redis::start().unwrap();
    let mut tried = Vec::new();
    let other = on_free_port(|port| {
        tried.push(port);
        let taken = if tried.len() == 1 { server.port() } else { port };
        Redis::builder().set("port", taken).start()
    });
    // The retries inside `start` all fail, because the `port` setting overrides their port. The
    // outer `on_free_port` must then recognize the conflict.
    assert!(other.is_ok(), "{other:?}");
    assert_eq!(tried.len(), 2);
}

#[test]
fn passwords_and_acls_are_enforced() {
    let server = Redis::builder()
        .password("open")
        .user("app on >secret ~app:* &app:* +@all")
        .start()
        .unwrap();
    let mut connection = tcp(&server);
    let mut call = |command: &[&str]| connection.call(command).unwrap();
    assert!(call(&["GET", "app:k"]).text().starts_with("NOAUTH"));
    assert!(call(&["AUTH", "app", "wrong"]).text().starts_with("WRONGPASS"));
    assert_eq!(call(&["AUTH", "app", "secret"]).text(), "OK");
    assert_eq!(call(&["SET", "app:k", "v"]).text(), "OK");
    assert!(call(&["SET", "k", "v"]).text().starts_with("NOPERM"));
    assert!(call(&["PUBLISH", "k", "v"]).text().starts_with("NOPERM"));
    assert_eq!(call(&["AUTH", "open"]).text(), "OK");
    assert_eq!(call(&["SET", "k", "v"]).text(), "OK");
    assert_eq!(server.command(&["GET", "app:k"]).unwrap().text(), "v");
}

#[test]
fn tls_requires_a_client_certificate() {
    let server = Redis::builder().tls().start().unwrap();
    let files = server.certificates().unwrap();
    let (certificate, key) = files.client();
    let text = |path: std::path::PathBuf| path.to_str().unwrap().to_owned();
    let port = server.port().to_string();
    let authority = text(files.authority());
    let cli = Program { name: "redis-cli", package: "redis-tools" };
    let with_tls = ["-h", "127.0.0.1", "-p", &port, "--tls", "--cacert", &authority];
    let certificate = text(certificate);
    let key = text(key);
    let client_cert_args = ["--cert", &certificate, "--key", &key];
    let pong = cli.run(&[&with_tls[..], &client_cert_args, &["PING"]].concat()).unwrap();
    assert_eq!(pong, "PONG\n");
    assert!(!cli.run(&[&with_tls[..], &["PING"]].concat()).is_ok_and(|output| output == pong));
    tcp(&server).call(&["PING"]).unwrap_err();
    assert_eq!(server.command(&["PING"]).unwrap().text(), "PONG");
    Redis::start().unwrap().certificates().unwrap_err();
}

#[test]
fn a_replica_follows_its_primary() {
    for builder in [Redis::builder(), Redis::builder().password("secret")] {
        let primary = builder.start().unwrap();
        let replica = Redis::builder().replica_of(&primary).start().unwrap();
        until("replication", TIMEOUT, || {
            Ok(replica.info("master_link_status")?.as_deref() == Some("up"))
        })
        .unwrap();
        // Use one connection, because `WAIT` only covers writes made on its own connection.
        let mut connection = primary.connect().unwrap();
        connection.call(&["SET", "k", "v"]).unwrap();
        assert_eq!(connection.call(&["WAIT", "1", "5000"]).unwrap().number(), Some(1));
        assert_eq!(replica.command(&["GET", "k"]).unwrap().text(), "v");
        assert_eq!(replica.role().unwrap(), "slave");
        let refused = replica.command(&["SET", "k", "v"]).unwrap_err().to_string();
        assert!(refused.contains("READONLY"), "{refused}");
    }
}

#[test]
fn memory_is_limited() {
    let server = Redis::builder().max_memory(1, "noeviction").start().unwrap();
    assert!(server.command(&["SET", "k", "v"]).unwrap_err().to_string().contains("OOM"));
    let policy = server.command(&["CONFIG", "GET", "maxmemory-policy"]).unwrap().texts();
    assert_eq!(policy, ["maxmemory-policy", "noeviction"]);
    let with_args = Redis::builder().arg("--maxclients").arg("77").start().unwrap();
    assert_eq!(with_args.command(&["CONFIG", "GET", "maxclients"]).unwrap().texts()[1], "77");
}
