//! Reads, raises, removes and lists watermarks.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, GetOptions, GetResponse, Txn, TxnOp, TxnOpResponse};
use lockkit_core::listing::{behind, stored_prefix};
use lockkit_core::{Cursor, Error, Key, Page, Result, encoding};

use crate::format::{value, watermark_key, watermark_prefix};
use crate::shared::Shared;

/// How many names one request of a listing reads.
const PAGE_SIZE: i64 = 1000;

impl Shared {
    pub(super) async fn read_watermark(&self, name: &Key, timeout: Duration) -> Result<u64> {
        let key = &watermark_key(&self.prefix, name)[..];
        let get = |client: Arc<Client>| async move { client.kv_client().get(key, None).await };
        parse(name, &self.endpoints.call(self.core.deadline(timeout), get).await?.value)
    }

    pub(super) async fn write_watermark(
        &self,
        name: &Key,
        value: u64,
        timeout: Duration,
    ) -> Result<()> {
        // Fails on an invalid value, which the transaction would overwrite if it sorts lower.
        self.read_watermark(name, timeout).await?;
        let (key, value) = (watermark_key(&self.prefix, name), value::encode_watermark(value));
        // A comparison with the value of a missing key is false.
        let txn = Txn::new()
            .when([Compare::value(key.clone(), CompareOp::Greater, value.clone())])
            .and_then([TxnOp::get(key.clone(), None)])
            .or_else([TxnOp::put(key, value, None)]);
        let response = self.endpoints.txn(txn, self.core.deadline(timeout)).await?.value;
        match &response.op_responses()[..] {
            // Text that is not a number can compare as greater too.
            [TxnOpResponse::Get(higher)] => parse(name, higher).map(drop),
            _ => Ok(()),
        }
    }

    pub(super) async fn delete_watermark(&self, name: &Key, timeout: Duration) -> Result<bool> {
        let key = &watermark_key(&self.prefix, name)[..];
        let delete =
            |client: Arc<Client>| async move { client.kv_client().delete(key, None).await };
        let response = self.endpoints.call(self.core.deadline(timeout), delete).await?;
        // If the request was sent twice, the other copy may have deleted the key.
        Ok(response.value.deleted() > 0 || response.in_doubt)
    }

    pub(super) async fn read_watermark_names(
        &self,
        name_prefix: &str,
        from: Option<&Cursor>,
        timeout: Duration,
    ) -> Result<Page> {
        let prefix = watermark_prefix(&self.prefix);
        let range = [&prefix, stored_prefix(name_prefix).as_bytes()].concat();
        let start = from.map_or(&range[..], Cursor::as_bytes);
        let options =
            &GetOptions::new().with_range(behind(&range)).with_keys_only().with_limit(PAGE_SIZE);
        let get = |client: Arc<Client>| async move {
            client.kv_client().get(start, Some(options.clone())).await
        };
        let page = self.endpoints.call(self.core.deadline(timeout), get).await?.value;
        let decoded = page.kvs().iter().filter_map(|kv| {
            encoding::decode(std::str::from_utf8(kv.key().strip_prefix(&prefix[..])?).ok()?)
        });
        let names = decoded.filter(|name| name.starts_with(name_prefix)).flat_map(Key::new);
        let last = page.kvs().last().filter(|_| page.more());
        Ok(Page::new(names.collect(), last.map(|kv| Cursor::new([kv.key(), &[0]].concat()))))
    }
}

fn parse(name: &Key, response: &GetResponse) -> Result<u64> {
    let Some(kv) = response.kvs().first() else { return Ok(0) };
    value::decode_watermark(kv.value()).ok_or_else(|| {
        Error::configuration(format!(
            "the watermark `{name}` in etcd is not a 19-digit number; another program has changed it"
        ))
    })
}
