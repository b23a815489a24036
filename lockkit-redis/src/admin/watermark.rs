//! Reads and raises watermarks on the primary.

use lockkit_core::{Error, Key, Result};
use redis::Value;

use crate::client::node::ConnectionRole;
use crate::client::request::Request;
use crate::contender::single::SinglePrimaryBackend;
use crate::error::driver_error;
use crate::format::keys::Keys;
use crate::format::{reply, scripts};

impl SinglePrimaryBackend {
    pub(crate) async fn watermark(&self, name: &Key) -> Result<u64> {
        let (keys, timeout) =
            (Keys::watermark(&self.namespace.prefix, name), self.core.op_timeout());
        let request = Request::Script {
            script: &scripts::READ_WATERMARK,
            keys: vec![keys.base().to_vec()],
            args: Vec::new(),
        };
        let response =
            self.client.send(keys.slot(), ConnectionRole::Background, &request, timeout).await?;
        parse(name, &response.first())
    }

    pub(crate) async fn raise_watermark(&self, name: &Key, value: i64) -> Result<()> {
        let (keys, timeout) =
            (Keys::watermark(&self.namespace.prefix, name), self.core.op_timeout());
        let request = Request::Script {
            script: &scripts::RAISE_WATERMARK,
            keys: vec![keys.base().to_vec()],
            args: vec![value.to_string().into()],
        };
        let request = self.replicated(request, self.options.wait_timeout.min(timeout * 3 / 4));
        let response =
            self.client.send(keys.slot(), ConnectionRole::Background, &request, timeout).await?;
        let mut replies = response.values.into_iter();
        parse(name, &replies.next().unwrap_or(Value::Nil))?;
        let Some(wait) = replies.next() else { return Ok(()) };
        let wait = wait.extract_error().map_err(|error| driver_error(&"the server", error))?;
        let (confirmed, required) = (reply::number(Some(&wait))?, self.options.wait_replicas);
        if confirmed < i64::from(required) {
            return Err(Error::unavailable(format!(
                "the watermark `{name}` was raised on the primary, but reached {confirmed} of the \
                 {required} replicas that `wait_replicas` requires"
            )));
        }
        Ok(())
    }
}

/// Accepts only the form that the script writes, because it compares values as text.
fn parse(name: &Key, reply: &Value) -> Result<u64> {
    let text = reply::text(reply)?;
    let is_valid = |value: &u64| i64::try_from(*value).is_ok() && value.to_string() == text;
    text.parse().ok().filter(is_valid).ok_or_else(|| {
        Error::configuration(format!(
            "the stored value of the watermark `{name}` is invalid; another program has modified it"
        ))
    })
}
