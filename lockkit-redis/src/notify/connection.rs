//! A pub/sub connection, for classic or sharded channels.

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use redis::aio::{PubSub, PubSubSink, PubSubStream};
use redis::{Msg, PushInfo, PushKind, RedisResult, Value};
use tokio::sync::mpsc::UnboundedReceiver;

use crate::client::connector::OpenConnection;
use crate::client::request::command;

/// The number of abandoned sharded subscriptions that a connection may always keep.
const MAX_ABANDONED: usize = 256;

pub(super) enum Connection {
    Classic(PubSubSink, PubSubStream),
    /// The `redis` crate supports sharded channels only as RESP3 pushes.
    Sharded {
        connection: OpenConnection,
        pushes: UnboundedReceiver<PushInfo>,
        /// How many subscriptions are no longer needed.
        abandoned: usize,
    },
}

pub(super) enum Incoming {
    Message(Msg),
    /// The server has ended a sharded subscription, because its slot has moved.
    Unsubscribed(Vec<u8>),
}

impl Connection {
    pub(super) fn classic(connection: PubSub) -> Self {
        let (sink, messages) = connection.split();
        Self::Classic(sink, messages)
    }

    pub(super) async fn subscribe(&mut self, channels: &[Vec<u8>]) -> RedisResult<()> {
        match self {
            Self::Classic(sink, _) => sink.subscribe(channels).await,
            Self::Sharded { connection, .. } => subscribe_each(connection, channels).await,
        }
    }

    /// Ends the subscriptions to `channels`, of a `total` that includes them. Returns `None` if the
    /// connection must be replaced.
    pub(super) async fn unsubscribe(&mut self, channels: &[Vec<u8>], total: usize) -> Option<()> {
        match self {
            Self::Classic(sink, _) => sink.unsubscribe(channels).await.ok(),
            // The `redis` crate discards the reply to `SUNSUBSCRIBE`, and then matches later replies
            // to the wrong requests. These subscriptions therefore end with the connection.
            Self::Sharded { abandoned, .. } => {
                *abandoned += channels.len();
                (*abandoned <= MAX_ABANDONED.max(total - channels.len())).then_some(())
            }
        }
    }

    pub(super) async fn ping(&mut self) -> RedisResult<Value> {
        match self {
            Self::Classic(sink, _) => sink.ping().await,
            Self::Sharded { connection, .. } => {
                connection.multiplexed.send_packed_command(&command(&[b"PING"])).await
            }
        }
    }

    /// Returns `None` if the connection has closed. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Incoming> {
        let pushes = match self {
            Self::Classic(_, messages) => return messages.next().await.map(Incoming::Message),
            Self::Sharded { pushes, .. } => pushes,
        };
        loop {
            let push = pushes.recv().await?;
            match (&push.kind, push.data.first()) {
                (PushKind::Disconnection, _) => return None,
                (PushKind::SMessage, _) => return Msg::from_push_info(push).map(Incoming::Message),
                (PushKind::SUnsubscribe, Some(Value::BulkString(channel))) => {
                    return Some(Incoming::Unsubscribed(channel.clone()));
                }
                _ => {}
            }
        }
    }
}

/// Sends one command per channel, because the channels of a command must share a slot.
async fn subscribe_each(connection: &OpenConnection, channels: &[Vec<u8>]) -> RedisResult<()> {
    let send = |channel: &Vec<u8>| {
        let mut connection = connection.multiplexed.clone();
        let command = command(&[b"SSUBSCRIBE", channel]);
        async move { connection.send_packed_command(&command).await?.extract_error() }
    };
    try_join_all(channels.iter().map(send)).await.map(drop)
}
