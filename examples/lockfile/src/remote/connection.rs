//! One pipelined connection, which carries both responses and release notifications.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;

use lockkit_core::{Bell, Error, Result, Wake};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;

/// A task owns the socket, so a request that is cancelled or times out does not disturb the others.
#[derive(Debug)]
pub(super) struct Connection {
    requests: mpsc::UnboundedSender<Request>,
    task: AbortHandle,
}

struct Request {
    line: String,
    caller: oneshot::Sender<Response>,
}

pub(super) struct Response {
    pub(super) line: String,
    /// If the response is `busy`, this receives the key's next notification.
    pub(super) wake: Wake,
}

impl Connection {
    /// Connects in the background, so a slow handshake can outlast the request that started it.
    pub(super) fn open(address: &str) -> Arc<Self> {
        let (requests, receiver) = mpsc::unbounded_channel();
        let task = tokio::spawn(run(address.to_owned(), receiver)).abort_handle();
        Arc::new(Self { requests, task })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    pub(super) async fn send(&self, request: &str) -> Result<Response> {
        let (caller, response) = oneshot::channel();
        // If the task has ended, this drops `caller`.
        let _ = self.requests.send(Request { line: format!("{request}\n"), caller });
        response.await.map_err(|_| Error::unavailable("the connection to the server failed"))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run(address: String, requests: mpsc::UnboundedReceiver<Request>) -> io::Result<()> {
    let mut pending = Pending { requests, callers: VecDeque::new(), notifiers: HashMap::new() };
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (reader, mut writer) = stream.split();
    let mut lines = BufReader::new(reader).lines();

    loop {
        tokio::select! {
            Some(request) = pending.requests.recv() => {
                if !request.caller.is_closed() {
                    pending.callers.push_back(request.caller);
                    writer.write_all(request.line.as_bytes()).await?;
                }
            }
            line = lines.next_line() => pending.dispatch(line?.ok_or(io::ErrorKind::UnexpectedEof)?),
        }
    }
}

/// Everything that waits for the connection. Dropping it fails the requests and wakes the waiters.
struct Pending {
    /// Dropped first, so that a retry finds the connection closed.
    requests: mpsc::UnboundedReceiver<Request>,
    /// In the order of their requests, which is also that of the responses.
    callers: VecDeque<oneshot::Sender<Response>>,
    notifiers: HashMap<String, Bell>,
}

impl Pending {
    fn dispatch(&mut self, line: String) {
        let wake = match line.split(' ').collect::<Vec<_>>()[..] {
            ["released", key] => {
                // Dropping a notifier wakes its subscribers.
                self.notifiers.remove(key);
                return;
            }
            // The notification follows this response on the connection, so it cannot be missed.
            ["busy", key, ..] => self.notifiers.entry(key.to_owned()).or_default().listen(),
            _ => Wake::never(),
        };

        if let Some(caller) = self.callers.pop_front() {
            let _ = caller.send(Response { line, wake });
        }
    }
}
