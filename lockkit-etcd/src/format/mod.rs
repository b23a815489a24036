//! The stored format of claims. It is frozen, because different versions of lockkit share a server.

pub(crate) mod claim;
mod keys;
mod linger;
pub(crate) mod value;

use etcd_client::KeyValue;
use lockkit_core::Holder;

pub(crate) use keys::{Keys, probe_key, watermark_key, watermark_prefix};
pub(crate) use linger::LingerRecord;

/// Describes the claim stored in `kv`.
pub(crate) fn holder(keys: &Keys, kv: &KeyValue) -> Holder {
    let mut holder = Holder::new(keys.mode(kv.key()));
    holder.fence = u64::try_from(kv.create_revision()).ok();
    if let Some(value) = value::decode(kv.value()) {
        holder.token = Some(value.token);
        holder.label = value.label.map(str::to_owned);
        if let Some(millis) = value.claimed_at {
            holder.claimed_at(millis);
        }
    } else if claim::is_candidate(keys, kv) {
        holder.label = Some(String::from_utf8_lossy(kv.value()).into_owned());
    }
    holder
}
