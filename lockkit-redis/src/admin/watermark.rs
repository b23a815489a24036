//! The requests and replies for watermarks, on the primary or on a Redlock instance.
//!
//! A server that renews a job's lock also accepts its record, even at `maxmemory`.

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lockkit_core::support::read_in_order;
use lockkit_core::{AdminOps, Deadline, Error, Key, Page, Result};
use redis::Value;

use crate::client::request::Request;
use crate::format::keys::Keys;
use crate::format::namespace::Namespace;
use crate::format::reply;
use crate::format::scripts::{self, Script};

/// Reads `names` such that each value is at least as recent as those before it. Concurrent reads on
/// several servers have no order. But watermarks only increase, so two equal rounds are a snapshot.
pub(super) async fn read_from_several_servers(
    admin: &impl AdminOps,
    names: &[Key],
    deadline: Deadline,
) -> Result<Vec<u64>> {
    // Boxed, so that both deployments share the code of `try_join_all`.
    let read = |name| admin.watermark(name, deadline).boxed();
    let first = try_join_all(names.iter().map(&read)).await?;
    if first == try_join_all(names.iter().map(&read)).await? {
        return Ok(first);
    }
    read_in_order(names, read).await
}

/// Calls `read` with the script that reads a watermark, or with the one for a user who may not write.
pub(super) async fn read_or_peek<T, F>(read: impl Fn(&'static Script) -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    match read(&scripts::READ_WATERMARK).await {
        Err(denied @ Error::Permission(_)) => {
            read(&scripts::PEEK_WATERMARK).await.map_err(|_| denied)
        }
        result => result,
    }
}

pub(super) fn is_job_record(name: &Key) -> bool {
    name.as_str().starts_with("job")
}

/// The slot of the watermark `name`, and the request that runs `script` on it.
pub(super) fn request(
    script: &'static Script,
    namespace: &Namespace,
    name: &Key,
    values: &[u64],
) -> (u16, Request) {
    let keys = Keys::watermark(&namespace.prefix, name);
    let args = values.iter().map(|value| value.to_string().into()).collect();
    (keys.slot(), Request::Script { script, keys: vec![keys.base().to_vec()], args })
}

/// The distinct watermark names among the `stored` keys that start with `name_prefix`.
pub(super) fn page_of_names(namespace: &Namespace, name_prefix: &str, stored: &[Vec<u8>]) -> Page {
    let names = stored.iter().filter_map(|key| namespace.watermark_name_of(key));
    let mut names: Vec<_> = names.filter(|name| name.as_str().starts_with(name_prefix)).collect();
    names.sort_unstable();
    names.dedup();
    Page::new(names, None)
}

/// Accepts only the form that the script writes, because it compares values as text.
pub(super) fn parse(name: &Key, reply: &Value) -> Result<u64> {
    let text = reply::text(reply)?;
    let is_valid = |value: &u64| i64::try_from(*value).is_ok() && value.to_string() == text;
    text.parse().ok().filter(is_valid).ok_or_else(|| {
        Error::configuration(format!(
            "the stored value of the watermark `{}` is invalid; another program has modified it",
            name.redacted()
        ))
    })
}
