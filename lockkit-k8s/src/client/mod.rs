//! Sends requests to the API server, and repeats those that it has rejected only temporarily.
//!
//! Renewals, releases and writes of job records share 16 concurrent requests, and all other
//! operations another 16. Each group may add 4 copies of overdue requests. While connections are
//! slow to open, the driver may open a spare one for each request.

mod connector;
mod credentials;
pub(crate) mod kubeconfig;
mod plugin;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, DATE, RETRY_AFTER, USER_AGENT};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::fmt::rfc2822::DateTimeParser;
use kube::client::Body;
use lockkit_core::support::{Mutex, race};
use lockkit_core::{BootInstant, ClockSample, Core, Deadline, Priority};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

pub(crate) use self::connector::Connector;
use crate::error::{Code, K8sError, K8sResult, from_driver, from_status};

/// The most concurrent requests of holders, and of all others. Each needs a connection.
const MAX_IN_FLIGHT: usize = 16;

/// The most concurrent copies of overdue requests of holders, and of all others.
const MAX_COPIES: usize = 4;

/// The minimum time between two reloads of the credentials that failed requests cause.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

const MAX_RETRY_AFTER_SECONDS: u64 = 8;

/// The deadline of one operation, and whether its overdue requests are copied.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    deadline: Deadline,
    allows_copies: bool,
}

impl Budget {
    pub(crate) fn new(deadline: Deadline) -> Self {
        Self { deadline, allows_copies: true }
    }

    /// Renewals, releases and admin writes have their own connections, and ignore `Retry-After`.
    fn is_for_holder(self) -> bool {
        self.deadline.priority() < Priority::Acquire
    }

    pub(crate) fn is_half_used(self) -> bool {
        self.deadline.remaining() < self.deadline.timeout() / 2
    }

    /// For an operation that would take a conflict with its own copy for a missing Lease.
    pub(crate) fn without_copies(self) -> Self {
        Self { allows_copies: false, ..self }
    }
}

/// When a response was sent and received.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResponseTime {
    pub(crate) received: BootInstant,
    /// The `Date` header, in Unix seconds.
    pub(crate) date: Option<i64>,
}

impl ResponseTime {
    /// Returns the sample of the server's clock, for a request that was `sent` at that local time.
    pub(crate) fn reading(self, sent: SystemTime) -> Option<ClockSample> {
        // `Date` is rounded down to a whole second.
        let micros = u64::try_from(self.date?).ok()?.checked_mul(1_000_000)?;
        let mut reading = ClockSample::of_micros(micros.saturating_add(500_000), sent)?;
        reading.within += Duration::from_millis(500);
        Some(reading)
    }
}

enum Transport {
    Own(Arc<Connector>),
    External(kube::Client),
}

pub(crate) struct Client {
    core: Core,
    transport: Transport,
    holder_slots: Semaphore,
    other_slots: Semaphore,
    holder_copy_slots: Semaphore,
    other_copy_slots: Semaphore,
    throttled_until: Mutex<Instant>,
    /// `None` if there has been no response since the connections were closed.
    last_response: Mutex<Option<Instant>>,
    is_closed: AtomicBool,
}

impl Client {
    pub(crate) fn new(core: Core, connector: Connector) -> Self {
        Self::with_transport(core, Transport::Own(Arc::new(connector)))
    }

    pub(crate) fn external(core: Core, client: kube::Client) -> Self {
        Self::with_transport(core, Transport::External(client))
    }

    fn with_transport(core: Core, transport: Transport) -> Self {
        Self {
            core,
            transport,
            holder_slots: Semaphore::new(MAX_IN_FLIGHT),
            other_slots: Semaphore::new(MAX_IN_FLIGHT),
            holder_copy_slots: Semaphore::new(MAX_COPIES),
            other_copy_slots: Semaphore::new(MAX_COPIES),
            throttled_until: Mutex::new(Instant::now()),
            last_response: Mutex::default(),
            is_closed: AtomicBool::new(false),
        }
    }

    /// The server's display name.
    pub(crate) fn name(&self) -> &str {
        self.connector().map_or("the Kubernetes API server", |connector| connector.name())
    }

    pub(crate) fn default_namespace(&self) -> String {
        match &self.transport {
            Transport::Own(connector) => connector.default_namespace(),
            Transport::External(client) => client.default_namespace().to_owned(),
        }
    }

    /// Closes the connections. Later requests still work, but do not keep theirs open.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.disconnect();
    }

    /// Closes the connections. The next request opens a new one.
    fn disconnect(&self) {
        *self.last_response.lock() = None;
        if let Some(connector) = self.connector() {
            connector.disconnect();
        }
    }

    /// Sends a request and returns the JSON of a successful response.
    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        budget: Budget,
    ) -> K8sResult<(Value, ResponseTime)> {
        let request = Call { method, path, body, streams: false };
        let (_, json, time) =
            self.send(&request, budget).await.map_err(|e| e.context(self.name()))?;
        Ok((json, time))
    }

    /// Sends a `GET` and returns the unread body of a successful response.
    pub(crate) async fn stream(&self, path: &str, budget: Budget) -> K8sResult<Body> {
        let request = Call { method: Method::GET, path, body: None, streams: true };
        Ok(self.send(&request, budget).await?.0)
    }

    fn connector(&self) -> Option<&Arc<Connector>> {
        match &self.transport {
            Transport::Own(connector) => Some(connector),
            Transport::External(_) => None,
        }
    }

    async fn send(&self, call: &Call<'_>, budget: Budget) -> K8sResult<Reply> {
        let mut has_reloaded = false;
        let mut is_ready = false;
        loop {
            let token = self.connector().and_then(Connector::token);
            let error = match self.send_once(call, token.as_ref(), budget).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            match (error.code, self.connector()) {
                // The next round waits for `Retry-After`, or fails if there is no time for that.
                (Some(Code::Throttled), _) if !budget.is_for_holder() => {}
                (Some(Code::Unauthenticated), Some(connector)) if !has_reloaded => {
                    has_reloaded = true;
                    budget.deadline.limit(connector.replace(token.as_ref())).await.map_err(
                        |_| {
                            K8sError::rejected(format!("{error}; new credentials are being loaded"))
                        },
                    )?;
                }
                // A starting server forbids everything until it has loaded the Roles.
                (Some(Code::Forbidden), _) if !is_ready => {
                    let readiness =
                        Call { method: Method::GET, path: "/readyz", ..Call::default() };
                    self.send_once(&readiness, token.as_ref(), budget).await.map_err(|_| {
                        K8sError::rejected(format!("the server is not ready, and replied {error}"))
                    })?;
                    is_ready = true;
                }
                _ => return Err(error),
            }
        }
    }

    async fn send_once(
        &self,
        call: &Call<'_>,
        token: Option<&HeaderValue>,
        budget: Budget,
    ) -> K8sResult<Reply> {
        let deadline = budget.deadline;
        let is_for_holder = budget.is_for_holder();
        // A request that is sent with little time left would only break its connection.
        let now = Instant::now();
        let send_by = now + deadline.remaining() / 2;
        let not_before = if is_for_holder { now } else { *self.throttled_until.lock() };
        let timed_out = || format!("the request timed out after {:.1?}", deadline.timeout());
        if deadline.has_passed() {
            return Err(K8sError::not_sent(timed_out()));
        } else if not_before > send_by {
            return Err(from_status(StatusCode::TOO_MANY_REQUESTS, &Value::Null).with_code(None));
        } else if not_before > now {
            sleep_until(not_before).await;
        }
        let slots = if is_for_holder { &self.holder_slots } else { &self.other_slots };
        let _slot = timeout_at(send_by, slots.acquire()).await.map_err(|_| {
            K8sError::not_sent(format!("timed out behind {MAX_IN_FLIGHT} unanswered requests"))
        })?;
        let sent = Instant::now();
        let copy_slots =
            if is_for_holder { &self.holder_copy_slots } else { &self.other_copy_slots };
        let send = |number| async move {
            if number == 0 {
                return self.send_first(call, token).await;
            }
            if !budget.allows_copies || !self.core.allows_copy(deadline) {
                return Err(K8sError::not_sent("the request is not copied"));
            }
            // A copy that hangs must not keep its slot from later ones. The first has more time,
            // in case the server is slow as well.
            let limit = deadline.op_timeout() * if number == 1 { 3 } else { 1 };
            let copy = async {
                // The semaphore is never closed.
                let _slot = copy_slots.acquire().await;
                self.send_copy(call, token).await
            };
            timeout(limit, copy).await.map_err(|_| K8sError::unknown(timed_out()))?
        };
        let copies = race(deadline.hedge_delay(), deadline.op_timeout(), send);
        let reply = deadline.limit(copies).await;
        let has_failed = matches!(&reply, Ok(Err(error)) if error.is_in_doubt());
        let reply = reply.unwrap_or_else(|_| Ok(Err(K8sError::unknown(timed_out())))).flatten();
        if reply.is_err()
            && self.last_response.lock().is_none_or(|at| at < sent)
            && let Some(connector) = self.connector()
        {
            if has_failed {
                // Whatever broke this connection has probably broken the idle ones too.
                self.disconnect();
            }
            // The cause may be a replaced CA.
            connector.disconnect_if_outdated();
            connector.reload_if_older(RELOAD_INTERVAL);
        }
        reply
    }

    async fn send_first(
        &self,
        call: &Call<'_>,
        token: Option<&HeaderValue>,
    ) -> K8sResult<K8sResult<Reply>> {
        let client = match &self.transport {
            Transport::Own(connector) => connector.pool()?.client,
            Transport::External(client) => client.clone(),
        };
        if self.is_closed.load(Ordering::SeqCst) {
            // This request then has the only handle of the pool.
            self.disconnect();
        }
        self.exchange(&client, call, token).await.map(Ok)
    }

    /// Repeats an overdue request on a new connection, in case its own is dead. That is safe, because
    /// the request could also have been repeated after a timeout. The inner error is a conflict. Any
    /// other proves nothing about the first copy, so it is the outer one.
    async fn send_copy(
        &self,
        call: &Call<'_>,
        token: Option<&HeaderValue>,
    ) -> K8sResult<K8sResult<Reply>> {
        let (client, pool) = match &self.transport {
            Transport::Own(connector) => {
                let pool = connector.spare_pool()?;
                (pool.client.clone(), Some((connector, pool)))
            }
            Transport::External(client) => (client.clone(), None),
        };
        let reply = match self.exchange(&client, call, token).await {
            Err(error) if !matches!(error.code, Some(Code::Conflict | Code::NotFound)) => {
                return Err(error);
            }
            reply => reply,
        };
        if let Some((connector, pool)) = pool
            && !self.is_closed.load(Ordering::SeqCst)
        {
            connector.adopt(pool);
        }
        Ok(reply)
    }

    async fn exchange(
        &self,
        client: &kube::Client,
        call: &Call<'_>,
        token: Option<&HeaderValue>,
    ) -> K8sResult<Reply> {
        let response = client.send(call.to_request(token)?).await.map_err(|e| from_driver(&e))?;
        *self.last_response.lock() = Some(Instant::now());
        let date = header(&response, DATE.as_str())
            .and_then(|date| DateTimeParser::new().parse_timestamp(date).ok())
            .map(Timestamp::as_second);
        let time = ResponseTime { received: BootInstant::now(), date };
        let status = response.status();
        if status == StatusCode::TOO_MANY_REQUESTS {
            let seconds = header(&response, RETRY_AFTER.as_str()).and_then(|s| s.parse().ok());
            let delay = Duration::from_secs(seconds.unwrap_or(1).clamp(1, MAX_RETRY_AFTER_SECONDS));
            *self.throttled_until.lock() = Instant::now() + delay;
        }
        if call.streams && status.is_success() {
            return Ok((response.into_body(), Value::Null, time));
        }
        let body = response.into_body().collect_bytes().await.map_err(|e| from_driver(&e))?;
        let json = serde_json::from_slice(&body).unwrap_or_default();
        if status.is_success() {
            Ok((Body::empty(), json, time))
        } else {
            Err(from_status(status, &json))
        }
    }
}

/// The unread body of a stream, or else the parsed body.
type Reply = (Body, Value, ResponseTime);

#[derive(Default)]
struct Call<'a> {
    method: Method,
    path: &'a str,
    body: Option<&'a Value>,
    streams: bool,
}

impl Call<'_> {
    fn to_request(&self, token: Option<&HeaderValue>) -> K8sResult<Request<Body>> {
        let mut request = Request::builder()
            .method(&self.method)
            .uri(self.path)
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json")
            // The server also uses the product name as the field manager.
            .header(USER_AGENT, concat!("lockkit/", env!("CARGO_PKG_VERSION")));
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token);
        }
        let body = self.body.map_or_else(Body::empty, |json| json.to_string().into_bytes().into());
        request.body(body).map_err(|e| K8sError::configuration(format!("invalid request: {e}")))
    }
}

fn header<'a>(response: &'a Response<Body>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}
