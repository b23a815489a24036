//! The background task that owns the watch stream and reopens it after failures.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{
    Client, KeyValue, WatchOptions, WatchRequestSender, WatchResponse, WatchResponseStream,
};
use lockkit_core::support::{Backoff, Disconnect, Reconnect, keep_connected};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;

use super::Command;
use super::watch::Watch;
use crate::client::Endpoints;

pub(super) struct Watcher {
    endpoints: Arc<Endpoints>,
    commands: UnboundedReceiver<Command>,
    watches: HashMap<i64, Watch>,
}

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

impl Reconnect for &mut Watcher {
    async fn connect_and_serve(&mut self) -> Disconnect {
        // A stream is opened with its first watch.
        while self.watches.is_empty() || !self.commands.is_empty() {
            match self.commands.recv().await {
                Some(Command::Add(watch)) => self.watches.insert(watch.id, watch),
                Some(Command::Cancel(id)) => self.watches.remove(&id),
                None => return Disconnect::Finished,
            };
        }

        let Some(stream) = self.open().await else { return Disconnect::Failed };
        self.serve(stream).await;
        self.on_interrupted();
        Disconnect::Interrupted
    }
}

impl Watcher {
    pub(super) fn new(endpoints: Arc<Endpoints>, commands: UnboundedReceiver<Command>) -> Self {
        Self { endpoints, commands, watches: HashMap::new() }
    }

    pub(super) async fn run(&mut self) {
        keep_connected(self, Backoff::exponential(FIRST_RETRY_DELAY, MAX_RETRY_DELAY)).await;
    }

    pub(super) fn on_interrupted(&self) {
        self.watches.values().for_each(Watch::on_interrupted);
    }

    /// Opens a stream and registers all watches on it.
    async fn open(&mut self) -> Option<Stream> {
        let (endpoint, epoch) = self.endpoints.preferred();
        let limit = self.endpoints.core.silence_limit();
        let open = async {
            let connection = &endpoint.connection;
            let connected = connection.client().await.ok()?;
            let client = connected.client;
            let generation = connected.generation;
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
        let stream = tokio::select! {
            stream = timeout(limit, open) => stream.ok().flatten(),
            () = self.endpoints.failed_over(epoch) => None,
        };
        if stream.is_none() {
            self.endpoints.fail_over(epoch);
        }
        stream
    }

    /// Returns when the stream fails, or the client fails over to another endpoint.
    async fn serve(&mut self, mut stream: Stream) {
        let endpoints = Arc::clone(&self.endpoints);
        loop {
            tokio::select! {
                () = endpoints.failed_over(stream.epoch) => return,
                command = self.commands.recv() => {
                    let Some(command) = command else { return };
                    if !self.forward(&mut stream, command).await {
                        return;
                    }
                }
                response = stream.responses.message() => {
                    let Ok(Some(response)) = response else { return };
                    if !self.on_response(&stream.client, &mut stream.ids, &response).await {
                        return;
                    }
                }
            }
        }
    }

    /// Sends `command` to the server, and returns whether that succeeded. It is applied locally
    /// first, so that it is not lost if the task is cancelled.
    async fn forward(&mut self, stream: &mut Stream, command: Command) -> bool {
        let limit = self.endpoints.core.silence_limit();
        let sent = match command {
            Command::Add(mut watch) => {
                let (key, options) = stream.ids.register(&mut watch);
                self.watches.insert(watch.id, watch);
                timeout(limit, stream.requests.watch(key, Some(options))).await
            }
            Command::Cancel(id) => {
                let Some(watch) = self.watches.remove(&id) else { return true };
                stream.ids.watches.remove(&watch.stream_id);
                timeout(limit, stream.requests.cancel(watch.stream_id)).await
            }
        };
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
        if response.created()
            && let Some(header) = response.header()
        {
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
