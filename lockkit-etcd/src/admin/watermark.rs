//! Reads, raises, removes and lists watermarks.
//!
//! A raise fails if the stored value is malformed. The transaction compares bytes, so it has still
//! overwritten a malformed value that sorts between zero and the new one.

use std::sync::Arc;

use etcd_client::{
    Client, Compare, CompareOp, GetOptions, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse,
    TxnResponse,
};
use lockkit_core::listing::{prefix_end, stored_prefix};
use lockkit_core::support::read_in_order;
use lockkit_core::{Cursor, Deadline, Error, Key, Page, Result, encoding};

use crate::format::{value, watermark_key, watermark_prefix};
use crate::shared::Shared;

/// How many names one request of a listing reads.
const PAGE_SIZE: i64 = 1000;

impl Shared {
    pub(super) async fn read_watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        let key = watermark_key(&self.prefix, name);
        let response = self.endpoints.get(&key, None, deadline).await?.value;
        parse(name, response.kvs().first())
    }

    /// Reads all `names` at one revision, or else in order.
    pub(super) async fn read_watermarks(
        &self,
        names: &[Key],
        deadline: Deadline,
    ) -> Result<Vec<u64>> {
        let gets = names.iter().map(|name| TxnOp::get(watermark_key(&self.prefix, name), None));
        let txn = Txn::new().and_then(gets.collect::<Vec<_>>());
        let response = match self.endpoints.txn(txn, deadline).await {
            // A server can refuse the transaction and still serve its reads: `--max-txn-ops` may be
            // low, and old servers apply their quota to every transaction.
            Err(error) if error.is_invalid_request() || error.is_out_of_space() => {
                let read = |name| self.read_watermark(name, deadline.restarted());
                return read_in_order(names, read).await;
            }
            response => response?.value,
        };
        let mut values = Vec::new();
        for (name, part) in names.iter().zip(response.op_responses()) {
            if let TxnOpResponse::Get(found) = part {
                values.push(parse(name, found.kvs().first())?);
            }
        }
        Ok(values)
    }

    pub(super) async fn write_watermark(
        &self,
        name: &Key,
        value: u64,
        deadline: Deadline,
    ) -> Result<()> {
        let response = self.endpoints.txn(self.raise(name, value), deadline).await?.value;
        check_previous(name, &response)
    }

    pub(super) async fn write_watermarks(
        &self,
        raises: &[(Key, u64)],
        deadline: Deadline,
    ) -> Result<()> {
        let nested = raises.iter().map(|(name, value)| TxnOp::txn(self.raise(name, *value)));
        // etcd applies its quota only to a transaction that has a put at its top level, in either
        // branch. Without a comparison, the second branch never runs.
        let put = |(name, _): &(Key, u64)| TxnOp::put(watermark_key(&self.prefix, name), [], None);
        let txn = Txn::new()
            .and_then(nested.collect::<Vec<_>>())
            .or_else(Vec::from_iter(raises.first().map(put)));
        let response = self.endpoints.txn(txn, deadline).await?.value;

        for ((name, _), part) in raises.iter().zip(response.op_responses()) {
            if let TxnOpResponse::Txn(raise) = part {
                check_previous(name, &raise)?;
            }
        }
        Ok(())
    }

    pub(super) async fn replace_watermark(
        &self,
        name: &Key,
        expected: u64,
        value: u64,
        deadline: Deadline,
    ) -> Result<bool> {
        let key = watermark_key(&self.prefix, name);
        let expected = value::encode_watermark(expected);
        let txn = Txn::new()
            .when([Compare::value(key.clone(), CompareOp::Equal, expected)])
            .and_then([TxnOp::put(key, value::encode_watermark(value), None)]);
        Ok(self.endpoints.txn(txn, deadline).await?.value.succeeded())
    }

    /// The transaction that raises one watermark.
    fn raise(&self, name: &Key, value: u64) -> Txn {
        let key = watermark_key(&self.prefix, name);
        let value = value::encode_watermark(value);
        let put = |options| TxnOp::put(key.clone(), value.clone(), options);
        let create = Txn::new()
            .when([Compare::version(key.clone(), CompareOp::Equal, 0)])
            .and_then([put(None)])
            .or_else([TxnOp::get(key.clone(), None)]);
        // The stored value must be from zero to `value`. etcd has only strict comparisons, and they
        // are false for a missing key.
        let zero = value::encode_watermark(0);
        Txn::new()
            .when([
                Compare::value(key.clone(), CompareOp::Greater, &zero[1..]),
                Compare::value(key.clone(), CompareOp::Less, [&value[..], &[0]].concat()),
            ])
            .and_then([put(Some(PutOptions::new().with_prev_key()))])
            .or_else([TxnOp::txn(create)])
    }

    pub(super) async fn delete_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        let key = &watermark_key(&self.prefix, name)[..];
        let delete =
            |client: Arc<Client>| async move { client.kv_client().delete(key, None).await };
        let response = self.endpoints.call(deadline, delete).await?;
        // If the request was sent twice, the other copy may have deleted the key.
        Ok(response.value.deleted() > 0 || response.in_doubt)
    }

    pub(super) async fn read_watermark_names(
        &self,
        name_prefix: &str,
        from: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        let prefix = watermark_prefix(&self.prefix);
        let range = [&prefix, stored_prefix(name_prefix).as_bytes()].concat();
        let start = from.map_or(&range[..], Cursor::as_bytes);
        let options =
            GetOptions::new().with_range(prefix_end(&range)).with_keys_only().with_limit(PAGE_SIZE);
        let page = self.endpoints.get(start, Some(&options), deadline).await?.value;

        let decoded = page.kvs().iter().filter_map(|kv| {
            encoding::decode(std::str::from_utf8(kv.key().strip_prefix(&prefix[..])?).ok()?)
        });
        let names = decoded.filter(|name| name.starts_with(name_prefix)).flat_map(Key::new);
        let last = if page.more() { page.kvs().last() } else { None };
        Ok(Page::new(names.collect(), last.map(|kv| Cursor::new([kv.key(), &[0]].concat()))))
    }
}

/// Text that is not a number can sort anywhere, so the comparisons of a raise do not detect it.
fn check_previous(name: &Key, raise: &TxnResponse) -> Result<()> {
    parse(name, previous_value(raise).as_ref()).map(drop)
}

/// The key that a raise has found, whether or not it replaced the value.
fn previous_value(response: &TxnResponse) -> Option<KeyValue> {
    match response.op_responses().pop()? {
        TxnOpResponse::Put(replaced) => replaced.prev_key().cloned(),
        TxnOpResponse::Get(kept) => kept.kvs().first().cloned(),
        TxnOpResponse::Txn(nested) => previous_value(&nested),
        TxnOpResponse::Delete(_) => None,
    }
}

fn parse(name: &Key, stored: Option<&KeyValue>) -> Result<u64> {
    let Some(kv) = stored else { return Ok(0) };
    value::decode_watermark(kv.value()).ok_or_else(|| {
        Error::configuration(format!(
            "the watermark `{}` in etcd is not a 19-digit number; another program has changed it",
            name.redacted()
        ))
    })
}
