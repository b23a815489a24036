//! Reads and raises watermarks.

use std::sync::Arc;

use etcd_client::{Client, Compare, CompareOp, GetResponse, Txn, TxnOp, TxnOpResponse};
use lockkit_core::{Error, Key, Result};

use crate::format::{value, watermark_key};
use crate::shared::Shared;

impl Shared {
    pub(crate) async fn watermark(&self, name: &Key) -> Result<u64> {
        let key = &watermark_key(&self.prefix, name)[..];
        let get = |client: Arc<Client>| async move { client.kv_client().get(key, None).await };
        parse(name, &self.endpoints.call(self.core.op_timeout(), get).await?.value)
    }

    pub(crate) async fn raise_watermark(&self, name: &Key, value: u64) -> Result<()> {
        // Fails on an invalid value, which the transaction would overwrite if it sorts lower.
        self.watermark(name).await?;
        let (key, value) = (watermark_key(&self.prefix, name), value::encode_watermark(value));
        // A comparison with the value of a missing key is false.
        let txn = Txn::new()
            .when([Compare::value(key.clone(), CompareOp::Greater, value.clone())])
            .and_then([TxnOp::get(key.clone(), None)])
            .or_else([TxnOp::put(key, value, None)]);
        let response = self.endpoints.txn(None, txn, self.core.op_timeout()).await?.value;
        match &response.op_responses()[..] {
            // Text that is not a number can compare as greater too.
            [TxnOpResponse::Get(higher)] => parse(name, higher).map(drop),
            _ => Ok(()),
        }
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
