//! The operations that do not belong to a claim.

mod baseline;
mod servers;

use std::sync::Arc;

use lockkit_core::{
    AdminOps, Baseline, Cursor, Deadline, Error, Holder, Key, Page, Result, Server, Which,
};

pub(crate) use self::servers::VERBS;
use crate::client::Budget;
use crate::expiry::Observed;
use crate::format::{Record, Scope, redact_name};
use crate::shared::Shared;

impl AdminOps for Shared {
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        servers::ping(self, deadline).await
    }

    async fn servers(&self, deadline: Deadline) -> Result<Vec<Server>> {
        Ok(vec![servers::describe(self, deadline).await?])
    }

    async fn inspect(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        let lease = self.leases.get(key, &self.locks.name(key)?, Budget::new(deadline)).await?;
        Ok(lease.and_then(|lease| lease.for_report().holder()))
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>, deadline: Deadline) -> Result<Page> {
        self.page(&self.locks, prefix, from, deadline, Observed::is_held).await
    }

    async fn force_release(&self, key: &Key, which: Which, deadline: Deadline) -> Result<bool> {
        let name = self.locks.name(key)?;
        let budget = Budget::new(deadline);
        let mut first = None;
        while let Some(lease) = self.leases.get(key, &name, budget).await? {
            let is_selected = lease.holder().is_some_and(|holder| match which {
                Which::Fence(fence) => holder.fence == Some(fence),
                Which::Token(token) => holder.token == Some(token),
                which => which == Which::Whoever,
            });
            // After a conflict, do not release a later holder.
            let identity = lease.record.identity();
            if !is_selected || first.get_or_insert_with(|| identity.to_owned()) != identity {
                break;
            }
            if self.leases.free(&lease.record, budget.without_copies()).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        let lease =
            self.leases.get(name, &self.watermarks.name(name)?, Budget::new(deadline)).await?;
        lease.map_or(Ok(0), |lease| parse_watermark(name, &lease.record))
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        let lease_name = self.watermarks.name(name)?;
        let budget = Budget::new(deadline);
        loop {
            let base = match self.leases.get(name, &lease_name, budget).await? {
                Some(lease) if parse_watermark(name, &lease.record)? > value => return Ok(()),
                Some(lease) => lease.record,
                None => self.watermarks.new_record(name, &lease_name),
            };
            if self.leases.write(&base.with_watermark(value), budget).await?.is_some() {
                return Ok(());
            }
        }
    }

    async fn remove_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        let lease_name = self.watermarks.name(name)?;
        let budget = Budget::new(deadline);
        while let Some(lease) = self.leases.get(name, &lease_name, budget).await? {
            if self.leases.delete(&lease.record, budget.without_copies()).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        from: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        self.page(&self.watermarks, prefix, from, deadline, |_| true).await
    }

    fn baseline(self: Arc<Self>, key: &Key) -> Option<Baseline> {
        Some(Baseline::new(&self.core, baseline::cycle(Arc::clone(&self), key.clone())))
    }
}

impl Shared {
    async fn page(
        &self,
        scope: &Scope,
        prefix: &str,
        from: Option<&Cursor>,
        deadline: Deadline,
        is_listed: fn(&Observed) -> bool,
    ) -> Result<Page> {
        // Other programs do not label their Leases.
        let selector = if scope.is_raw() { String::new() } else { scope.selector() };
        let from = String::from_utf8_lossy(from.map_or(&[], Cursor::as_bytes));
        let (leases, next) = self.leases.list(&selector, &from, Budget::new(deadline)).await?;
        let listed = leases.into_iter().map(Observed::for_report).filter(is_listed);
        let keys = listed.filter_map(|lease| scope.key(&lease.record));
        let keys = keys.filter(|key| key.as_str().starts_with(prefix));
        Ok(Page::new(keys.collect(), next.map(Cursor::new)))
    }
}

fn parse_watermark(name: &Key, record: &Record) -> Result<u64> {
    record.watermark().ok_or_else(|| {
        Error::configuration(format!(
            "the watermark `{name}` in the Lease `{}` is not a number; another program has changed it",
            redact_name(record.name(), name.as_str()),
            name = name.redacted()
        ))
    })
}
