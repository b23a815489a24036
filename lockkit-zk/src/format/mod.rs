//! The stored format: node names, node data and queue order. Released versions depend on it.

pub(crate) mod foreign;
pub(crate) mod names;
pub(crate) mod queue;
pub(crate) mod raw;

use lockkit_core::Holder;
use zookeeper_client::Stat;

/// Returns the data of a claim's node: its label, or nothing.
pub(crate) fn encode_label(label: Option<&str>) -> &[u8] {
    label.unwrap_or_default().as_bytes()
}

/// Describes a claim from its node's name, data and metadata.
pub(crate) fn decode_holder(path: &str, data: &[u8], stat: &Stat) -> Option<Holder> {
    let parsed = names::parse(path.rsplit_once('/').map_or(path, |(_, name)| name))?;
    let mut holder = Holder::new(parsed.mode);
    holder.fence = u64::try_from(stat.czxid).ok();
    holder.token = parsed.token;
    let label = std::str::from_utf8(data).ok().filter(|label| !label.is_empty());
    holder.label = label.map(str::to_owned);
    // `ctime` comes from the server's clock.
    if let Ok(created_at) = u64::try_from(stat.ctime) {
        holder.claimed_at(created_at);
    }
    Some(holder)
}
