//! Requests, their encoding as commands, and responses.

use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Prefix, Token};
use redis::{Cmd, Pipeline, RedisWrite as _, ServerError, Value};

use super::replica_wait::Wait;
use crate::format::keys::Keys;
use crate::format::records::Recording;
use crate::format::scripts::{self, Script};
use crate::format::value::millis;

/// Commands that are sent in one round trip. The request fails if its first command fails.
#[derive(Debug, Clone)]
pub(crate) enum Request {
    /// Creates a claim with `SET NX PX`.
    Set {
        base: Arc<[u8]>,
        value: Vec<u8>,
        ttl: Duration,
        /// Appends `TIME` to obtain the fencing token. A time read before the `SET` could be lower
        /// than the previous holder's fencing token.
        read_time: bool,
        /// Appends `GET`, to report the holder if the key is busy.
        read_holder: bool,
    },
    /// Like `Set`, for many claims, with one `TIME` after the last. Each command can fail on its own.
    SetBatch { claims: Vec<PlainClaim>, ttl: Duration, read_time: bool },
    /// Releases those `claims` whose values have not changed.
    ReleaseBatch { claims: Vec<PlainClaim> },
    /// Releases a claim that is stored as a single string key.
    ///
    /// If `value` is what `SET` originally stored, waiters are notified only if the stored value
    /// has changed since. If `value` is just the claim token, waiters are always notified.
    ReleasePlain { base: Arc<[u8]>, value: Vec<u8>, channel: Vec<u8> },
    /// Deletes the temporary keys of the preflight check.
    Delete { keys: Vec<Vec<u8>> },
    /// Runs a Lua script.
    Script { script: &'static Script, keys: Vec<Vec<u8>>, args: Vec<Vec<u8>> },
    /// Runs a Lua script, and keeps the records of its claims.
    Recording { recording: &'static Recording, keys: Vec<Vec<u8>>, args: Vec<Vec<u8>> },
    /// Runs [`Script`](Self::Script) requests in order, on one server. It fails if any of them does,
    /// and must be safe to repeat from its start. Its first step decides how it is sent.
    Sequence(Vec<Request>),
}

/// The base key of a plain claim, and the value that its `SET` stores.
#[derive(Debug, Clone)]
pub(crate) struct PlainClaim {
    pub(crate) base: Arc<[u8]>,
    pub(crate) value: Vec<u8>,
}

/// The replies to a request, one per command.
#[derive(Debug, Clone)]
pub(crate) struct Response {
    pub(crate) values: Vec<Value>,
    /// Whether the request was repeated after a connection failure. The first copy may have taken
    /// effect, or may still do so.
    pub(crate) sent_twice: bool,
}

impl Response {
    /// The reply to the first command.
    pub(crate) fn first(self) -> Value {
        self.values.into_iter().next().unwrap_or(Value::Nil)
    }

    /// A script whose `PUBLISH` failed returns its usual reply paired with the error. Replaces each
    /// such pair with the usual reply, and returns the errors.
    pub(crate) fn take_publish_errors(&mut self) -> Vec<ServerError> {
        let mut errors = Vec::new();
        for value in &mut self.values {
            if let Value::Array(pair) = value
                && let [reply, Value::ServerError(error)] = &mut pair[..]
            {
                errors.push(error.clone());
                *value = std::mem::replace(reply, Value::Nil);
            }
        }
        errors
    }
}

/// How a request is encoded for one server.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Encoding {
    /// Sends `ASKING`, for a cluster node that is still importing the slot.
    pub(crate) asking: bool,
    /// Uses `EVAL` instead of `EVALSHA`, for a server that has not cached the script.
    pub(crate) with_source: bool,
    /// Uses `EVAL_RO` or `EVALSHA_RO` (Redis 7), which need no write access to the keys.
    pub(crate) read_only: bool,
    /// Appends `WAIT`, which covers only the writes on its own connection.
    pub(crate) wait: Option<Wait>,
}

impl Encoding {
    /// The name and first argument of the command that runs `script`.
    fn script(self, script: &Script) -> (&'static [u8], &[u8]) {
        let argument = if self.with_source { script.text } else { &script.sha };
        (self.script_command(), argument.as_bytes())
    }

    pub(super) fn script_command(self) -> &'static [u8] {
        match (self.with_source, self.read_only) {
            (true, false) => b"EVAL",
            (true, true) => b"EVAL_RO",
            (false, false) => b"EVALSHA",
            (false, true) => b"EVALSHA_RO",
        }
    }

    fn push_script(
        self,
        commands: &mut Pipeline,
        script: &Script,
        keys: &[Vec<u8>],
        args: &[Vec<u8>],
    ) {
        let (eval, script) = self.script(script);
        let mut digits = itoa::Buffer::new();
        let count = digits.format(keys.len()).as_bytes();
        let rest = keys.iter().chain(args).map(Vec::as_slice);
        self.push(commands, command_of([eval, script, count].into_iter().chain(rest)));
    }

    fn push(self, commands: &mut Pipeline, next: Cmd) {
        if self.asking {
            // `ASKING` applies only to the next command.
            commands.add_command(command(&[b"ASKING"]));
        }
        commands.add_command(next);
    }
}

/// Builds a command from its name and arguments.
pub(crate) fn command(parts: &[&[u8]]) -> Cmd {
    command_of(parts.iter().copied())
}

fn command_of<'a>(parts: impl Iterator<Item = &'a [u8]> + Clone) -> Cmd {
    let size = parts.clone().map(<[u8]>::len).sum();
    let mut command = Cmd::with_capacity(parts.size_hint().0, size);
    parts.for_each(|part| command.write_arg(part));
    command
}

/// Combines `commands` into a pipeline.
pub(super) fn pipeline(commands: impl IntoIterator<Item = Cmd>) -> Pipeline {
    let mut pipeline = Pipeline::new();
    for command in commands {
        pipeline.add_command(command);
    }
    pipeline
}

impl Request {
    /// Runs `script` with all keys of a lock.
    pub(crate) fn script(script: &'static Script, keys: &Keys, args: Vec<Vec<u8>>) -> Self {
        Self::Script { script, keys: keys.all().into(), args }
    }

    /// Renews `claims`, each given as its base key and claim token.
    pub(crate) fn renew_batch<'a>(
        claims: impl Iterator<Item = (&'a Arc<[u8]>, Token)>,
        ttl: Duration,
    ) -> Self {
        let mut keys_and_args = (Vec::new(), vec![millis(ttl).to_string().into_bytes()]);
        keys_and_args.extend(claims.map(|(key, token)| (key.to_vec(), token.digits().to_vec())));
        let (keys, args) = keys_and_args;
        Self::Script { script: &scripts::RENEW_BATCH, keys, args }
    }

    /// The variant of this request for a server that evicts keys, if it has one. The plain requests
    /// that have none must not be used there.
    pub(super) fn with_records(&self, prefix: &Prefix, is_cluster: bool) -> Option<Self> {
        let (script, mut keys, mut args) = match self {
            Self::Script { script, keys, args } => (*script, keys.clone(), args.clone()),
            Self::ReleasePlain { base, value, channel } => (
                &*scripts::RELEASE_PLAIN,
                vec![base.to_vec()],
                vec![value.clone(), channel.clone()],
            ),
            _ => return None,
        };
        let recording = Recording::of(script)?;

        let count = if self.runs_any(&[&scripts::RENEW_BATCH]) { keys.len() } else { 1 };
        let lock = |base: &Vec<u8>| Keys::with_base(prefix, base.clone());
        let locks: Vec<_> = keys.iter().take(count).map(lock).collect();
        keys.extend(locks.iter().map(Keys::record));
        let [server_index, slot_index] = locks.first()?.record_indexes();
        args.extend([if is_cluster { Vec::new() } else { server_index }, slot_index]);
        Some(Self::Recording { recording, keys, args })
    }

    /// The script that the request runs, if any.
    pub(crate) fn runs(&self) -> Option<&'static Script> {
        match self {
            Self::Set { .. } | Self::SetBatch { .. } | Self::Delete { .. } => None,
            Self::ReleaseBatch { .. } => Some(&scripts::RELEASE_BATCH),
            Self::ReleasePlain { .. } => Some(&scripts::RELEASE_PLAIN),
            Self::Script { script, .. } => Some(script),
            Self::Recording { recording, .. } => Some(recording.inner),
            Self::Sequence(steps) => steps.first()?.runs(),
        }
    }

    pub(super) fn runs_any(&self, scripts: &[&Script]) -> bool {
        self.runs().is_some_and(|script| scripts.iter().any(|other| std::ptr::eq(script, *other)))
    }

    /// The error reply that makes the whole request fail, if there is one, and the script that it
    /// comes from.
    pub(super) fn rejection<'a>(
        &self,
        replies: &'a [Value],
    ) -> Option<(&'a ServerError, Option<&'static Script>)> {
        match (self, replies.first()?) {
            (Self::SetBatch { .. }, _) => None,
            (Self::Sequence(steps), _) => {
                let mut steps = steps.iter().zip(replies.chunks(1));
                steps.find_map(|(step, reply)| step.rejection(reply))
            }
            (Self::Recording { recording, .. }, Value::ServerError(rejection)) => {
                Some((rejection, Some(&recording.script)))
            }
            (_, Value::ServerError(rejection)) => Some((rejection, self.runs())),
            _ => None,
        }
    }

    /// A forced release must not be repeated, because it could remove the next holder's claim.
    pub(crate) fn is_forced_release(&self) -> bool {
        self.runs_any(&[&scripts::FORCE_RELEASE])
    }

    pub(super) fn only_reads(&self) -> bool {
        self.runs_any(&[&scripts::INSPECT, &scripts::PEEK_WATERMARK])
    }

    /// Whether the request can create a claim.
    pub(super) fn is_attempt(&self) -> bool {
        matches!(self, Self::Set { .. } | Self::SetBatch { .. })
            || self.runs_any(&[&scripts::ACQUIRE])
    }

    /// Whether the request can grant, resume or renew a claim.
    pub(super) fn starts_lease(&self) -> bool {
        self.is_attempt()
            || self.runs_any(&[&scripts::RESUME, &scripts::RENEW, &scripts::RENEW_BATCH])
    }

    /// Whether the caller relies on the write to survive a failover, so that `wait_replicas`
    /// applies. A lost release only keeps the key busy until its TTL ends.
    pub(super) fn needs_replicas(&self) -> bool {
        self.starts_lease()
            || self.runs_any(&[
                &scripts::LINGER,
                &scripts::RAISE_WATERMARK,
                &scripts::REMOVE_WATERMARK,
            ])
    }

    /// Whether the response is valid only if it comes from the primary.
    pub(super) fn requires_primary(&self) -> bool {
        self.needs_replicas() || self.runs_any(&[&scripts::READ_WATERMARK])
    }

    pub(crate) fn commands(&self, encoding: Encoding) -> Pipeline {
        let mut commands = Pipeline::new();
        self.add_commands(&mut commands, encoding);
        if let Some(wait) = encoding.wait {
            encoding.push(&mut commands, wait.command());
        }
        commands
    }

    fn add_commands(&self, commands: &mut Pipeline, encoding: Encoding) {
        let mut add = |parts: &[&[u8]]| encoding.push(commands, command(parts));
        let mut digits = itoa::Buffer::new();
        match self {
            Self::Set { base, value, ttl, read_time, read_holder } => {
                let ttl = digits.format(millis(*ttl)).as_bytes();
                add(&[b"SET", base, value, b"NX", b"PX", ttl]);
                if *read_time {
                    add(&[b"TIME"]);
                }
                if *read_holder {
                    add(&[b"GET", base]);
                }
            }
            Self::SetBatch { claims, ttl, read_time } => {
                let millis = digits.format(millis(*ttl)).as_bytes();
                for claim in claims {
                    add(&[b"SET", &claim.base, &claim.value, b"NX", b"PX", millis]);
                }
                if *read_time {
                    add(&[b"TIME"]);
                }
            }
            Self::ReleaseBatch { claims } => {
                let (eval, script) = encoding.script(&scripts::RELEASE_BATCH);
                let mut parts = vec![eval, script, digits.format(claims.len()).as_bytes()];
                parts.extend(claims.iter().map(|claim| &claim.base[..]));
                parts.extend(claims.iter().map(|claim| &claim.value[..]));
                add(&parts);
            }
            Self::ReleasePlain { base, value, channel } => {
                let (eval, script) = encoding.script(&scripts::RELEASE_PLAIN);
                add(&[eval, script, b"1", base, value, channel]);
            }
            Self::Delete { keys } => {
                let keys = keys.iter().map(Vec::as_slice);
                add(&once(&b"DEL"[..]).chain(keys).collect::<Vec<_>>());
            }
            Self::Script { script, keys, args } => {
                encoding.push_script(commands, script, keys, args);
            }
            Self::Recording { recording, keys, args } => {
                encoding.push_script(commands, &recording.script, keys, args);
            }
            Self::Sequence(steps) => {
                for step in steps {
                    step.add_commands(commands, encoding);
                }
            }
        }
    }
}
