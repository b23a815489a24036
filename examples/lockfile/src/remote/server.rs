//! A minimal lock server, which stands in for a real store. It is not part of the backend.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use lockkit_core::support::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// The queue of lines to send on one connection.
type Outbox = mpsc::UnboundedSender<String>;

/// Serves locks from memory, without authentication. Each request and response is one line, and a
/// `TIME` is a number of nanoseconds.
///
/// | Request | Response |
/// | --- | --- |
/// | `acquire KEY TOKEN TIME` | `granted FENCE` or `busy KEY TOKEN TIME` |
/// | `watch KEY` | `free` or `busy KEY TOKEN TIME` |
/// | `renew KEY TOKEN TIME`, `expire KEY TOKEN TIME` | Whether the claim was held |
/// | `get NAME`, `raise NAME VALUE` | The watermark's value |
/// | `remove NAME` | Whether the watermark existed |
/// | `list PREFIX` | `names NAME...`, without the prefix |
/// | `ping` | `true` |
///
/// A `busy` response subscribes the connection to one notification, `released KEY`.
///
/// # Errors
/// If accepting a connection fails.
pub async fn serve(listener: TcpListener) -> io::Result<()> {
    // Starting from the clock keeps fencing tokens increasing after a restart.
    let clock = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let fence = u64::try_from(clock.as_micros()).unwrap_or(0);
    let store = Arc::new(Mutex::new(Store { fence, ..Store::default() }));

    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(serve_connection(stream, Arc::clone(&store)));
    }
}

async fn serve_connection(mut stream: TcpStream, store: Arc<Mutex<Store>>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (reader, mut writer) = stream.split();
    let (outbox, mut outgoing) = mpsc::unbounded_channel();

    let read = async {
        let mut reader = BufReader::new(reader);
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).await?;
            // A connection that ends within a request may have truncated its `TIME`.
            let Some(request) = line.strip_suffix('\n') else { return Ok(()) };

            // The lock is held until the response is queued, so that no notification overtakes it.
            let mut store = store.lock();
            let response = store.execute(request, &outbox);
            let _ = outbox.send(response.unwrap_or_else(|| "invalid request".to_owned()));
        }
    };
    let write = async {
        while let Some(line) = outgoing.recv().await {
            writer.write_all(format!("{line}\n").as_bytes()).await?;
        }
        Ok(())
    };
    tokio::select! {
        result = read => result,
        result = write => result,
    }
}

#[derive(Default)]
struct Store {
    /// The highest fencing token issued.
    fence: u64,
    claims: HashMap<String, Record>,
    watermarks: BTreeMap<String, u64>,
}

impl Store {
    /// Returns the response, or `None` if the request is malformed.
    fn execute(&mut self, request: &str, outbox: &Outbox) -> Option<String> {
        let after = |nanos: &str| Some(Instant::now() + Duration::from_nanos(nanos.parse().ok()?));
        Some(match request.split(' ').collect::<Vec<_>>()[..] {
            ["acquire", key, token, time] => self.acquire(key, token, after(time)?, outbox),
            ["renew", key, token, time] => {
                self.renew(key, token, after(time)?).is_some().to_string()
            }
            ["expire", key, token, time] => self.expire(key, token, after(time)?).to_string(),
            ["watch", key] => match self.holder(key) {
                Some(holder) => holder.subscribe(key, outbox),
                None => "free".to_owned(),
            },
            ["get", name] => self.watermarks.get(name).unwrap_or(&0).to_string(),
            ["raise", name, value] => {
                let value: u64 = value.parse().ok()?;
                let stored = self.watermarks.entry(name.to_owned()).or_default();
                *stored = value.max(*stored);
                stored.to_string()
            }
            ["remove", name] => self.watermarks.remove(name).is_some().to_string(),
            ["list", prefix] => {
                let names = self.watermarks.keys().filter_map(|name| name.strip_prefix(prefix));
                names.fold("names".to_owned(), |line, name| line + " " + name)
            }
            ["ping"] => true.to_string(),
            _ => return None,
        })
    }

    fn acquire(&mut self, key: &str, token: &str, expires: Instant, outbox: &Outbox) -> String {
        if let Some(fence) = self.renew(key, token, expires) {
            return format!("granted {fence}");
        }
        if let Some(holder) = self.holder(key) {
            return holder.subscribe(key, outbox);
        }

        self.fence += 1;
        let token = token.to_owned();
        let record = Record { token, fence: self.fence, expires, subscribers: Vec::new() };
        self.claims.insert(key.to_owned(), record);
        format!("granted {}", self.fence)
    }

    /// Returns the fencing token if the claim is held.
    fn renew(&mut self, key: &str, token: &str, expires: Instant) -> Option<u64> {
        let record = self.holder(key).filter(|holder| holder.token == token)?;
        // A late copy of a request must not shorten a lingering claim.
        record.expires = expires.max(record.expires);
        Some(record.fence)
    }

    fn expire(&mut self, key: &str, token: &str, expires: Instant) -> bool {
        let Some(record) = self.holder(key).filter(|holder| holder.token == token) else {
            return false;
        };

        record.expires = expires;
        record.notify(key);
        if expires <= Instant::now() {
            self.claims.remove(key);
        }
        true
    }

    /// Returns the key's claim, or deletes it if it has expired.
    fn holder(&mut self, key: &str) -> Option<&mut Record> {
        if self.claims.get(key)?.expires <= Instant::now() {
            self.claims.remove(key)?.notify(key);
        }
        self.claims.get_mut(key)
    }
}

struct Record {
    token: String,
    fence: u64,
    expires: Instant,
    subscribers: Vec<Outbox>,
}

impl Record {
    /// Subscribes a connection, and returns its `busy` response.
    fn subscribe(&mut self, key: &str, outbox: &Outbox) -> String {
        self.subscribers.retain(|other| !other.is_closed() && !other.same_channel(outbox));
        self.subscribers.push(outbox.clone());

        let remaining = self.expires.saturating_duration_since(Instant::now());
        format!("busy {key} {} {}", self.token, remaining.as_nanos())
    }

    fn notify(&mut self, key: &str) {
        for subscriber in self.subscribers.drain(..) {
            let _ = subscriber.send(format!("released {key}"));
        }
    }
}
