//! A server with the scripts loaded, and typed wrappers that call them.
//!
//! Tests identify a claim by a small number `n`, which [`token`] expands. Times are in milliseconds
//! unless a name says otherwise.

use std::cell::RefCell;
use std::collections::HashMap;

use conformance_tests::servers::{Redis, Reply, Resp};

macro_rules! with_common {
    ($($name:literal),+) => {
        concat!(
            include_str!("../../../src/format/scripts/common.lua"),
            $(include_str!(concat!("../../../src/format/scripts/", $name, ".lua"))),+
        )
    };
}

pub(crate) const SCRIPTS: [(&str, &str); 9] = [
    ("acquire", with_common!("request_notification", "join_chain", "acquire")),
    ("renew", with_common!("renew")),
    ("release_plain", include_str!("../../../src/format/scripts/release_plain.lua")),
    ("release", with_common!("redisson", "release")),
    ("linger", with_common!("redisson", "earlier_expiry", "linger")),
    ("resume", with_common!("earlier_expiry", "resume")),
    ("inspect", with_common!("inspect")),
    ("force_release", with_common!("redisson", "force_release")),
    ("record_fence", include_str!("../../../src/format/scripts/record_fence.lua")),
];

/// A TTL that outlasts any test.
pub(crate) const LONG_TTL: i64 = 60_000;

/// Allowance for scheduling delays between two steps of a test.
pub(crate) const SLACK: i64 = 5_000;

pub(crate) const NAME: &[u8] = b"lockkit:order:lock:1001";
pub(crate) const CHANNEL: &[u8] = b"the channel";
pub(crate) const REDISSON_CHANNEL: &[u8] = b"Redisson's channel";

/// Invalid UTF-8, mixed with the delimiters of the stored format.
pub(crate) const BINARY: &[u8] = b":f:1:\0\n\r\xFF\xFE%d{}'\"\\ ";

// Indices into `Fixture::keys`. `common.lua` describes each key.
pub(crate) const BASE_KEY: usize = 0;
pub(crate) const INFO_KEY: usize = 1;
pub(crate) const WRITER_KEY: usize = 2;
pub(crate) const QUEUE_KEY: usize = 3;
pub(crate) const QUEUE_EXPIRY_KEY: usize = 4;

/// Returns the keys of a lock in the order of the scripts' `KEYS`.
pub(crate) fn keys_of(base: &[u8]) -> [Vec<u8>; 5] {
    let helper = |kind: &[u8]| [b"lockkit:\xFF", kind, b"{", base, b"}"].concat();
    [base.to_vec(), helper(b"info"), helper(b"writer"), helper(b"queue"), helper(b"places")]
}

pub(crate) fn token(n: usize) -> String {
    format!("{n:032x}")
}

/// A server with all scripts loaded.
pub(crate) struct Fixture {
    pub(crate) server: Redis,
    pub(crate) connection: RefCell<Resp>,
    pub(crate) shas: HashMap<&'static str, String>,
    pub(crate) keys: [Vec<u8>; 5],
}

impl Fixture {
    pub(crate) fn start() -> Self {
        let server = Redis::start().unwrap();
        let mut connection = server.connect().unwrap();
        let mut load =
            |text| connection.call(&["SCRIPT", "LOAD", text]).unwrap().checked().unwrap();
        let shas = SCRIPTS.map(|(name, text)| (name, load(text).text())).into();
        Self { server, connection: RefCell::new(connection), shas, keys: keys_of(NAME) }
    }

    pub(crate) fn call<A: AsRef<[u8]>>(&self, command: &[A]) -> Reply {
        self.connection.borrow_mut().call(command).unwrap().checked().unwrap()
    }

    /// Runs a command on one of the lock's keys.
    pub(crate) fn key_command(&self, command: &str, key: usize, rest: &[&str]) -> Reply {
        let mut argv = vec![command.as_bytes(), self.keys[key].as_slice()];
        argv.extend(rest.iter().map(|arg| arg.as_bytes()));
        self.call(&argv)
    }

    pub(crate) fn key_number(&self, command: &str, key: usize, rest: &[&str]) -> i64 {
        self.key_command(command, key, rest).number().unwrap_or(-100)
    }

    pub(crate) fn argv(&self, script: &str, args: &[&[u8]]) -> Vec<Vec<u8>> {
        let keys = if matches!(script, "release_plain" | "record_fence") {
            &self.keys[..1]
        } else {
            &self.keys
        };
        let head = [b"EVALSHA".to_vec(), self.shas[script].clone().into_bytes()];
        let count = keys.len().to_string().into_bytes();
        let rest = keys.iter().cloned().chain(args.iter().map(|arg| arg.to_vec()));
        head.into_iter().chain([count]).chain(rest).collect()
    }

    pub(crate) fn run(&self, script: &str, args: &[&[u8]]) -> Reply {
        self.call(&self.argv(script, args))
    }

    pub(crate) fn run_int(&self, script: &str, args: &[&[u8]]) -> i64 {
        match self.run(script, args) {
            Reply::Int(number) => number,
            other => panic!("{script} returned {other:?}"),
        }
    }

    pub(crate) fn acquire(&self, attempt: &Attempt) -> AcquireReply {
        AcquireReply::read(&self.call(&attempt.argv(self)))
    }

    pub(crate) fn expect_granted(&self, attempt: &Attempt) -> i64 {
        match self.acquire(attempt) {
            AcquireReply::Granted(fence) => fence,
            other => panic!("{attempt:?} should be granted: {other:?}"),
        }
    }

    /// Asserts that the lock is busy. Returns the time until it is free, and its holder.
    pub(crate) fn expect_busy(&self, attempt: &Attempt) -> (i64, Option<HolderInfo>) {
        match self.acquire(attempt) {
            AcquireReply::Busy(free_in, holder) => (free_in, holder),
            other => panic!("{attempt:?} should be busy: {other:?}"),
        }
    }

    /// Stores a claim with `SET NX PX`, as the client's fast path does.
    pub(crate) fn set_nx(&self, n: usize, ttl: i64, label: &[u8]) {
        let value = [token(n).as_bytes(), b":t:", ttl.to_string().as_bytes(), b":", label].concat();
        let ttl = ttl.to_string();
        let reply = self.call(&[b"SET", NAME, &value, b"NX", b"PX", ttl.as_bytes()]);
        assert_eq!(reply.text(), "OK");
    }

    pub(crate) fn renew(&self, n: usize, ttl: i64, fence: &str) -> i64 {
        let ttl = ttl.to_string();
        self.run_int("renew", &[token(n).as_bytes(), ttl.as_bytes(), fence.as_bytes()])
    }

    pub(crate) fn release_plain(&self, n: usize) -> i64 {
        self.run_int("release_plain", &[token(n).as_bytes(), CHANNEL])
    }

    pub(crate) fn release(&self, attempt: &Attempt) -> i64 {
        let token = attempt.token.as_bytes();
        let mode = attempt.mode.as_bytes();
        let fair: &[u8] = if attempt.fair { b"1" } else { b"0" };
        self.run_int("release", &[CHANNEL, token, fair, REDISSON_CHANNEL, mode])
    }

    pub(crate) fn linger(&self, n: usize, rest: i64) -> i64 {
        let rest = rest.to_string();
        self.run_int("linger", &[token(n).as_bytes(), rest.as_bytes(), b"", b"0", b"", CHANNEL])
    }

    /// Moves claim `from` to the token, TTL and label of `to`. Returns its fencing token.
    pub(crate) fn resume(&self, from: usize, to: &Attempt) -> Option<i64> {
        let from = token(from);
        let ttl = to.ttl.to_string();
        let [from, token, mode, ttl] = [&from, &to.token, &to.mode, &ttl].map(String::as_bytes);
        match AcquireReply::read(&self.run("resume", &[from, token, mode, ttl, &to.label, CHANNEL]))
        {
            AcquireReply::Granted(fence) => Some(fence),
            AcquireReply::Busy(-1, None) => None,
            other => panic!("resume returned {other:?}"),
        }
    }

    pub(crate) fn force_release(&self, selector: &str, value: &str) -> i64 {
        self.run_int(
            "force_release",
            &[CHANNEL, selector.as_bytes(), value.as_bytes(), REDISSON_CHANNEL],
        )
    }

    pub(crate) fn record_fence(&self, n: usize, fence: &str) -> i64 {
        self.run_int("record_fence", &[token(n).as_bytes(), fence.as_bytes()])
    }

    /// Returns the holder. Uses `EVALSHA_RO` to prove that the script writes nothing.
    pub(crate) fn inspect(&self) -> Option<HolderInfo> {
        let mut argv = self.argv("inspect", &[]);
        argv[0] = b"EVALSHA_RO".to_vec();
        match self.call(&argv) {
            Reply::Nil => None,
            reply => Some(HolderInfo::read(reply.members())),
        }
    }

    pub(crate) fn value(&self) -> Vec<u8> {
        self.key_command("GET", BASE_KEY, &[]).bytes().to_vec()
    }

    pub(crate) fn pttl(&self, key: usize) -> i64 {
        self.key_number("PTTL", key, &[])
    }

    /// Asserts that the key's TTL is at most `ttl` and within [`SLACK`] of it.
    pub(crate) fn assert_ttl(&self, key: usize, ttl: i64) {
        let left = self.pttl(key);
        assert!((ttl - SLACK..=ttl).contains(&left), "{left} ms are left, not {ttl}");
    }

    pub(crate) fn now_us(&self) -> i64 {
        let time = self.call(&["TIME"]);
        let part = |n: usize| time.members()[n].number().unwrap();
        part(0) * 1_000_000 + part(1)
    }

    pub(crate) fn now(&self) -> i64 {
        self.now_us() / 1_000
    }

    /// Asserts that the server stores no keys.
    pub(crate) fn assert_empty(&self) {
        let left = self.call(&["KEYS", "*"]);
        assert!(left.members().is_empty(), "leaked keys: {left:?}");
    }

    pub(crate) fn queue_score(&self, attempt: &Attempt) -> Option<i64> {
        self.key_command("ZSCORE", QUEUE_KEY, &[&format!("{}{}", attempt.mode, attempt.token)])
            .number()
    }

    /// Moves the expiry of a waiter's queue entry into the past.
    pub(crate) fn expire_queue_entry(&self, attempt: &Attempt) {
        let member = format!("{}{}", attempt.mode, attempt.token);
        let past = (self.now() - 1).to_string();
        assert_eq!(
            self.key_command("ZADD", QUEUE_EXPIRY_KEY, &["XX", "CH", &past, &member]),
            Reply::Int(1)
        );
    }

    /// Moves the expiry of a reader or permit into the past.
    pub(crate) fn expire_shared(&self, n: usize) {
        let past = (self.now() - 1).to_string();
        assert_eq!(
            self.key_command("ZADD", BASE_KEY, &["XX", "CH", &past, &token(n)]),
            Reply::Int(1)
        );
    }

    /// Moves the expiry of one of an owner's claims into the past.
    pub(crate) fn expire_owned(&self, n: usize) {
        let field = format!("t:{}", token(n));
        let value = self.key_command("HGET", BASE_KEY, &[&field]).text();
        let (_, rest) = value.split_once(':').unwrap();
        let value = format!("{}:{rest}", self.now() - 1);
        assert_eq!(self.key_command("HSET", BASE_KEY, &[&field, &value]), Reply::Int(0));
    }

    /// Counts the commands that the server runs during `action`, including those that scripts
    /// issue.
    pub(crate) fn count_commands(&self, action: impl FnOnce()) -> HashMap<String, usize> {
        self.call(&["CONFIG", "RESETSTAT"]);
        action();
        let text = self.call(&["INFO", "commandstats"]).text();
        let lines = text.lines().filter_map(|stat| {
            let (name, rest) = stat.strip_prefix("cmdstat_")?.split_once(":calls=")?;
            Some((name.to_owned(), rest.split(',').next()?.parse().ok()?))
        });
        lines.filter(|(name, _)| !matches!(&**name, "info" | "config|resetstat")).collect()
    }
}

/// The arguments of the acquire script.
#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    pub(crate) token: String,
    pub(crate) mode: String,
    pub(crate) ttl: i64,
    pub(crate) will_wait: bool,
    pub(crate) fair: bool,
    pub(crate) layout: &'static str,
    pub(crate) owner: Vec<u8>,
    pub(crate) label: Vec<u8>,
}

pub(crate) fn attempt(mode: &str, n: usize) -> Attempt {
    let token = token(n);
    let mode = mode.to_owned();
    let owner = Vec::new();
    let label = Vec::new();
    Attempt {
        token,
        mode,
        ttl: LONG_TTL,
        will_wait: false,
        fair: false,
        layout: "string",
        owner,
        label,
    }
}

pub(crate) fn exclusive(n: usize) -> Attempt {
    attempt("x", n)
}

pub(crate) fn shared(n: usize) -> Attempt {
    attempt("s", n)
}

pub(crate) fn permit(limit: usize, n: usize) -> Attempt {
    attempt(&format!("p{limit}"), n)
}

impl Attempt {
    pub(crate) fn ttl(self, ttl: i64) -> Self {
        Self { ttl, ..self }
    }

    pub(crate) fn waiting(self) -> Self {
        Self { will_wait: true, ..self }
    }

    pub(crate) fn fair(self) -> Self {
        Self { fair: true, ..self }
    }

    pub(crate) fn hash(self) -> Self {
        Self { layout: "hash", ..self }
    }

    pub(crate) fn owner(self, owner: &[u8]) -> Self {
        Self { owner: owner.to_vec(), ..self }
    }

    pub(crate) fn label(self, label: &[u8]) -> Self {
        Self { label: label.to_vec(), ..self }
    }

    pub(crate) fn argv(&self, fixture: &Fixture) -> Vec<Vec<u8>> {
        let stage = if self.will_wait { "wait" } else { "try" };
        let fair = if self.fair { "1" } else { "0" };
        let ttl = self.ttl.to_string();
        let text_args =
            [&self.token, &self.mode, &ttl, stage, fair, self.layout].map(str::as_bytes);
        let bytes = [self.owner.as_slice(), self.label.as_slice()];
        let args: Vec<_> = [CHANNEL].into_iter().chain(text_args).chain(bytes).collect();
        fixture.argv("acquire", &args)
    }
}

/// Builds an attempt of one kind for claim number `n`.
pub(crate) type AttemptFn = fn(usize) -> Attempt;
pub(crate) const PLAIN: AttemptFn = exclusive;
pub(crate) const HASH: AttemptFn = |n| exclusive(n).hash();
pub(crate) const OWNED: AttemptFn = |n| exclusive(n).owner(b"job");
pub(crate) const SHARED: [AttemptFn; 2] = [shared, |n| permit(2, n)];

/// The reply of the acquire script.
#[derive(Debug, PartialEq)]
pub(crate) enum AcquireReply {
    Granted(i64),
    Busy(i64, Option<HolderInfo>),
    IncompatibleMode(String),
    WrongType(String),
}

impl AcquireReply {
    pub(crate) fn read(reply: &Reply) -> Self {
        match reply.members() {
            [Reply::Int(1), Reply::Int(fence)] => Self::Granted(*fence),
            [Reply::Int(0), Reply::Int(free_in)] => Self::Busy(*free_in, None),
            [Reply::Int(0), Reply::Int(free_in), holder @ ..] => {
                Self::Busy(*free_in, Some(HolderInfo::read(holder)))
            }
            [Reply::Int(-1), mode] => Self::IncompatibleMode(mode.text()),
            [Reply::Int(-2), key_type] => Self::WrongType(key_type.text()),
            _ => panic!("unexpected reply: {reply:?}"),
        }
    }
}

/// The holder description that the scripts return.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct HolderInfo {
    pub(crate) kind: String,
    pub(crate) mode: String,
    pub(crate) holders: i64,
    pub(crate) token: String,
    pub(crate) fence: i64,
    pub(crate) label: Vec<u8>,
    pub(crate) held_for: i64,
    pub(crate) expires_in: i64,
    pub(crate) waiting: i64,
}

impl HolderInfo {
    pub(crate) fn read(fields: &[Reply]) -> Self {
        let [
            kind,
            mode,
            Reply::Int(holders),
            token,
            Reply::Int(fence),
            label,
            Reply::Int(held_for),
            Reply::Int(expires_in),
            Reply::Int(waiting),
        ] = fields
        else {
            panic!("unexpected holder fields: {fields:?}");
        };
        Self {
            kind: kind.text(),
            mode: mode.text(),
            holders: *holders,
            token: token.text(),
            fence: *fence,
            label: label.bytes().to_vec(),
            held_for: *held_for,
            expires_in: *expires_in,
            waiting: *waiting,
        }
    }
}

/// A subscriber to one channel.
pub(crate) struct Subscriber(Resp, &'static [u8]);

impl Subscriber {
    pub(crate) fn new(fixture: &Fixture, channel: &'static [u8]) -> Self {
        let mut connection = fixture.server.connect().unwrap();
        connection.call(&[b"SUBSCRIBE", channel]).unwrap().checked().unwrap();
        Self(connection, channel)
    }

    /// Returns the messages published since the last call.
    pub(crate) fn drain(&mut self, fixture: &Fixture) -> Vec<String> {
        fixture.call(&[b"PUBLISH", self.1, b"end marker"]);
        let mut next = || self.0.read().unwrap().members()[2].text();
        std::iter::from_fn(|| Some(next()).filter(|message| message != "end marker")).collect()
    }
}

pub(crate) fn tokens(numbers: &[usize]) -> Vec<String> {
    numbers.iter().map(|n| token(*n)).collect()
}
