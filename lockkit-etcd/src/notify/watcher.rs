//! The background task that owns the watch stream and reopens it after failures.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use etcd_client::{
    Client, KeyValue, WatchOptions, WatchRequestSender, WatchResponse, WatchResponseStream,
};
use lockkit_core::support::{Backoff, Disconnect, Reconnect, keep_connected};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};

use super::watch::Watch;
use super::{Command, CommandChannel};
use crate::client::Endpoints;

pub(super) struct Watcher {
    /// Weak, so that the task ends when the client is dropped.
    channel: Weak<CommandChannel>,
    endpoints: Arc<Endpoints>,
    commands: UnboundedReceiver<Command>,
    watches: HashMap<i64, Watch>,
}

/// How long the stream and the task outlive the last watch. Under contention, a new watch soon
/// follows and can reuse them.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

struct Stream {
    requests: WatchRequestSender,
    responses: WatchResponseStream,
    client: Arc<Client>,
    /// The failover epoch in which the stream's endpoint was preferred.
    epoch: usize,
    ids: StreamIds,
}

/// Numbers the watches of a stream consecutively from 0. The gRPC proxy ignores the requested IDs
/// and assigns these.
#[derive(Default)]
struct StreamIds {
    next: i64,
    /// Maps [`Watch::stream_id`] to [`Watch::id`].
    watches: HashMap<i64, i64>,
}

impl StreamIds {
    /// Assigns the next ID to `watch`, and returns the request that creates it.
    fn register(&mut self, watch: &mut Watch) -> (Vec<u8>, WatchOptions) {
        watch.stream_id = self.next;
        self.next += 1;
        self.watches.insert(watch.stream_id, watch.id);
        watch.request()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StreamEnd {
    /// No watches remain.
    Idle,
    /// The stream failed, or the client failed over to another endpoint.
    Broken,
}

impl Reconnect for Watcher {
    async fn connect_and_serve(&mut self) -> Disconnect {
        let mut on_failure = Disconnect::Failed;
        while self.wait_for_watches().await {
            let Some(stream) = self.open().await else { return on_failure };
            on_failure = Disconnect::Interrupted;
            if self.serve(stream).await == StreamEnd::Broken {
                self.watches.values().for_each(Watch::on_interrupted);
                return on_failure;
            }
        }
        Disconnect::Finished
    }
}

impl Watcher {
    pub(super) fn new(
        channel: Weak<CommandChannel>,
        endpoints: Arc<Endpoints>,
        commands: UnboundedReceiver<Command>,
    ) -> Self {
        Self { channel, endpoints, commands, watches: HashMap::new() }
    }

    pub(super) async fn run(self) {
        keep_connected(self, Backoff::exponential(FIRST_RETRY_DELAY, MAX_RETRY_DELAY)).await;
    }

    /// Waits until there is a watch. Returns `false` if the task should exit.
    async fn wait_for_watches(&mut self) -> bool {
        loop {
            while let Ok(command) = self.commands.try_recv() {
                self.apply(command);
            }
            if !self.watches.is_empty() {
                return true;
            }
            match timeout(IDLE_TIMEOUT, self.commands.recv()).await {
                Ok(Some(command)) => self.apply(command),
                Ok(None) => return false,
                Err(_) => match self.channel.upgrade() {
                    Some(channel) if !channel.close_if_empty(&self.commands) => {}
                    _ => return false,
                },
            }
        }
    }

    fn apply(&mut self, command: Command) {
        match command {
            Command::Add(watch) => self.watches.insert(watch.id, watch),
            Command::Cancel(id) => self.watches.remove(&id),
        };
    }

    /// Opens a stream and registers all watches on it.
    async fn open(&mut self) -> Option<Stream> {
        let (endpoint, epoch) = self.endpoints.preferred();
        let limit = self.endpoints.core.silence_limit();
        let open = async {
            let connection = &endpoint.connection;
            let connected = connection.client().await.ok()?;
            let (client, generation) = (connected.client, connected.generation);
            let mut ids = StreamIds::default();
            let mut all = self.watches.values_mut().map(|watch| ids.register(watch));
            let (key, options) = all.next()?;
            let stream = client.watch_client().watch(key, Some(options)).await;
            let stream =
                stream.map_err(|error| connection.on_error(endpoint.name(), error, generation));
            let (mut requests, responses) = stream.ok()?.split();
            for (key, options) in all {
                requests.watch(key, Some(options)).await.ok()?;
            }
            Some(Stream { requests, responses, client, epoch, ids })
        };
        let stream = timeout(limit, open).await.ok().flatten();
        if stream.is_none() {
            self.endpoints.fail_over(epoch);
        }
        stream
    }

    async fn serve(&mut self, mut stream: Stream) -> StreamEnd {
        let endpoints = Arc::clone(&self.endpoints);
        loop {
            let mut preferred_changed = std::pin::pin!(endpoints.preferred_changed.notified());
            preferred_changed.as_mut().enable();
            if endpoints.preferred().1 != stream.epoch {
                return StreamEnd::Broken;
            }
            tokio::select! {
                () = preferred_changed => {}
                command = self.commands.recv() => {
                    let Some(command) = command else { return StreamEnd::Idle };
                    if !self.forward(&mut stream, command).await {
                        return StreamEnd::Broken;
                    }
                }
                () = sleep(IDLE_TIMEOUT), if self.watches.is_empty() => return StreamEnd::Idle,
                response = stream.responses.message() => {
                    let Ok(Some(response)) = response else { return StreamEnd::Broken };
                    if !self.on_response(&stream.client, &mut stream.ids, &response).await {
                        return StreamEnd::Broken;
                    }
                }
            }
        }
    }

    /// Sends `command` to the server and applies it locally. Returns whether sending succeeded.
    async fn forward(&mut self, stream: &mut Stream, mut command: Command) -> bool {
        let limit = self.endpoints.core.silence_limit();
        let send = async {
            match &mut command {
                Command::Add(watch) => {
                    let (key, options) = stream.ids.register(watch);
                    stream.requests.watch(key, Some(options)).await
                }
                Command::Cancel(id) => {
                    let Some(watch) = self.watches.get(id) else { return Ok(()) };
                    stream.ids.watches.remove(&watch.stream_id);
                    stream.requests.cancel(watch.stream_id).await
                }
            }
        };
        let sent = timeout(limit, send).await;
        self.apply(command);
        matches!(sent, Ok(Ok(())))
    }

    /// Returns whether the stream is still usable.
    async fn on_response(
        &mut self,
        client: &Client,
        ids: &mut StreamIds,
        response: &WatchResponse,
    ) -> bool {
        let stream_id = response.watch_id();
        if response.canceled() {
            // A watch is authorized with the auth token that opened the stream, so a rejection
            // requires a new token and a new stream.
            let rejected = response.created();
            if rejected || response.cancel_reason().contains("auth token") {
                // The waiter's next request reports any authentication error.
                let limit = self.endpoints.core.silence_limit();
                let _ = timeout(limit, client.refresh_token()).await;
            }
            return match ids.watches.remove(&stream_id).and_then(|id| self.watches.remove(&id)) {
                Some(watch) => {
                    watch.fail();
                    !rejected
                }
                // Either this task cancelled the watch, or the server rejected an unidentified one
                // (negative ID) and all watches must be registered again.
                None => stream_id >= 0,
            };
        }
        let watch = ids.watches.get(&stream_id).and_then(|id| self.watches.get_mut(id));
        let Some(watch) = watch else { return true };
        if let Some(header) = response.header().filter(|_| response.created()) {
            watch.on_started(header.revision());
        }
        for event in response.events() {
            watch.on_event(event);
        }
        let last = response.events().iter().filter_map(|event| event.kv());
        if let Some(last) = last.map(KeyValue::mod_revision).max() {
            watch.advance_past(last);
        }
        true
    }
}
