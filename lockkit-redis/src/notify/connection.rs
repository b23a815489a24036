//! A pub/sub connection, for classic or sharded channels.

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use redis::aio::{PubSub, PubSubSink, PubSubStream};
use redis::{Msg, PushInfo, PushKind, RedisResult, Value};
use tokio::sync::mpsc::UnboundedReceiver;

use crate::client::connector::OpenConnection;
use crate::client::request::command;

pub(super) enum Connection {
    Classic(PubSubSink, PubSubStream),
    /// The `redis` crate supports sharded channels only as RESP3 pushes.
    Sharded(OpenConnection, UnboundedReceiver<PushInfo>),
}

pub(super) enum Incoming {
    Message(Msg),
    /// A sharded subscription has ended, either on request or because its slot has moved.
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
            Self::Sharded(connection, _) => send_each(connection, b"SSUBSCRIBE", channels).await,
        }
    }

    pub(super) async fn unsubscribe(&mut self, channels: &[Vec<u8>]) -> RedisResult<()> {
        match self {
            Self::Classic(sink, _) => sink.unsubscribe(channels).await,
            Self::Sharded(connection, _) => send_each(connection, b"SUNSUBSCRIBE", channels).await,
        }
    }

    pub(super) async fn ping(&mut self) -> RedisResult<Value> {
        match self {
            Self::Classic(sink, _) => sink.ping().await,
            Self::Sharded(connection, _) => {
                connection.multiplexed.send_packed_command(&command(&[b"PING"])).await
            }
        }
    }

    /// Returns `None` if the connection has closed. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Incoming> {
        let pushes = match self {
            Self::Classic(_, messages) => return messages.next().await.map(Incoming::Message),
            Self::Sharded(_, pushes) => pushes,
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
async fn send_each(
    connection: &OpenConnection,
    name: &[u8],
    channels: &[Vec<u8>],
) -> RedisResult<()> {
    let send = |channel: &Vec<u8>| {
        let (mut connection, command) = (connection.multiplexed.clone(), command(&[name, channel]));
        async move { connection.send_packed_command(&command).await?.extract_error() }
    };
    try_join_all(channels.iter().map(send)).await.map(drop)
}
