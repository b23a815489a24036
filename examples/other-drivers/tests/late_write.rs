//! A holder is paused until it has lost its lock, and then writes. The lock is in another store than
//! the data.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use conformance_tests::servers::{Cluster, PgBouncer, Postgres, Redis, until};
use lockkit::fencing::POSTGRES_TABLE;
use rustix::process::{Pid, Signal, kill_process};

/// The offset takes the tokens beyond 2^53, where neighbours are equal as floating-point numbers.
const LOCK_PARAMETERS: &str = "ttl=2s&timeout=60s&fence_offset=4000000000000000000";
const LIMIT: Duration = Duration::from_secs(60);

/// A program that holds the lock and is waiting for its input. It is killed when dropped.
struct Holder(Child);

impl Holder {
    fn start(program: &str, lock_url: &str, data_url: &str) -> Self {
        let mut command = Command::new(program);
        command.env("LOCK_URL", format!("{lock_url}?{LOCK_PARAMETERS}"));
        command.env("DATABASE_URL", data_url).env("REDIS_URL", data_url);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut holder = Self(command.spawn().unwrap());
        let mut prompt = String::new();
        BufReader::new(holder.0.stdout.as_mut().unwrap()).read_line(&mut prompt).unwrap();
        assert!(prompt.starts_with("How many"), "{:?}", holder.wait());
        holder
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    fn enter(&mut self, number: u32) {
        writeln!(self.0.stdin.as_mut().unwrap(), "{number}").unwrap();
    }

    /// Returns the program's error, if it fails.
    fn wait(mut self) -> Result<(), String> {
        let mut error = String::new();
        self.0.stderr.as_mut().unwrap().read_to_string(&mut error).unwrap();
        if self.0.wait().unwrap().success() { Ok(()) } else { Err(error) }
    }

    fn finish(mut self, number: u32) -> Result<(), String> {
        self.enter(number);
        self.wait()
    }

    fn assert_late_write_is_stale(self, number: u32) {
        self.signal(Signal::CONT);
        let error = self.finish(number).unwrap_err();
        assert!(error.contains("a later holder has written"), "{error}");
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn stock_database() -> Postgres {
    let data = Postgres::start().unwrap();
    data.sql(POSTGRES_TABLE).unwrap();
    data.sql("CREATE TABLE stock AS SELECT 7 AS article, 0 AS quantity").unwrap();
    data
}

#[test]
fn postgres_rejects_a_late_write_also_behind_a_pooler() {
    let locks = Redis::start().unwrap();
    let lock_url = format!("redis://{}", locks.address());
    let data = stock_database();
    let pooler = PgBouncer::start(&data, "default_pool_size = 1").unwrap();
    for (url, counted) in [(data.url(), 8), (pooler.url(), 9)] {
        let start = || Holder::start(env!("CARGO_BIN_EXE_count"), &lock_url, &url);
        let paused = start();
        paused.signal(Signal::STOP);
        start().finish(counted).unwrap();
        paused.assert_late_write_is_stale(100);
        assert_eq!(data.sql("SELECT quantity FROM stock").unwrap(), [counted.to_string()]);
    }
}

#[test]
fn postgres_ends_the_transaction_of_a_holder_that_is_paused_after_its_check() {
    let locks = Redis::start().unwrap();
    let lock_url = format!("redis://{}", locks.address());
    let data = stock_database();
    // Keeps the update waiting while a row of `gate` exists.
    data.sql(
        "CREATE TABLE gate AS SELECT 1; \
         CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN \
         WHILE EXISTS (SELECT FROM gate) LOOP PERFORM pg_sleep(0.01); END LOOP; RETURN NEW; END$$; \
         CREATE TRIGGER wait BEFORE UPDATE ON stock FOR EACH ROW EXECUTE FUNCTION wait()",
    )
    .unwrap();
    let start = || Holder::start(env!("CARGO_BIN_EXE_count"), &lock_url, &data.url());
    let mut paused = start();
    paused.enter(100);
    let waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    until("the update", LIMIT, || Ok(!data.sql(waiting)?.is_empty())).unwrap();
    paused.signal(Signal::STOP);
    data.sql("DELETE FROM gate").unwrap();

    let mut successor = start();
    successor.enter(9);
    until("the successor's write", LIMIT, || Ok(data.sql("SELECT quantity FROM stock")? == ["9"]))
        .unwrap();
    successor.wait().unwrap();
    paused.signal(Signal::CONT);
    paused.wait().unwrap_err();
    assert_eq!(data.sql("SELECT quantity FROM stock").unwrap(), ["9"]);
}

/// The successor has only read when the late write arrives.
fn assert_late_sale_is_rejected(url: &str, node: &Redis) {
    let locks = Postgres::start().unwrap();
    node.command(&["SET", "stock:7", "10"]).unwrap();
    let stock = || node.command(&["GET", "stock:7"]).unwrap().text();
    let start = || Holder::start(env!("CARGO_BIN_EXE_sell"), &locks.url(), url);
    let paused = start();
    paused.signal(Signal::STOP);
    let successor = start();
    paused.assert_late_write_is_stale(1);
    assert_eq!(stock(), "10");
    successor.finish(3).unwrap();
    assert_eq!(stock(), "7");
}

#[test]
fn redis_rejects_a_late_write() {
    let data = Redis::start().unwrap();
    assert_late_sale_is_rejected(&format!("redis://{}", data.address()), &data);
}

#[test]
fn a_redis_cluster_rejects_a_late_write() {
    let cluster = Cluster::start().unwrap();
    let owner = cluster.owner(cluster.slot("stock:7").unwrap()).unwrap();
    let url = format!("redis-cluster://{}", cluster.nodes()[0].address());
    assert_late_sale_is_rejected(&url, &cluster.nodes()[owner]);
}
