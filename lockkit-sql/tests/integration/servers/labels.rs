//! Labels, which the `table` strategy stores in the one row of a key.

use std::time::Duration;

use lockkit_core::{Deadline, DistributedLock, Key, Released, Renewal};

use crate::common::server::*;
use crate::common::{OP_TIMEOUT, claim, permit, try_once};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_labelled_permits_fit_in_a_row() {
    // Their records exceed 64 KiB, the size of a MySQL `BLOB`.
    const PERMITS: u32 = 300;
    let label = format!("process 4194304 on {}", "h".repeat(64));
    for db in Db::start_both() {
        let lock = db.client("op_timeout=5s");
        let contend = || {
            let mut claim = claim(KEY, permit(PERMITS), Duration::from_secs(600));
            claim.label = Some(label.as_str().into());
            lock.contend(claim)
        };
        let mut holders: Vec<_> = (0..PERMITS).map(|_| contend()).collect();
        for holder in &mut holders {
            try_once(holder).await.expect("a permit is free");
        }
        assert!(try_once(&mut contend()).await.is_none());
        let holder = lock.inspect(&Key::new(KEY).unwrap()).await.unwrap().unwrap();
        assert_eq!((holder.holders, holder.label.as_ref()), (holders.len(), Some(&label)));
        let last = holders.last_mut().unwrap();
        assert!(matches!(
            last.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(),
            Renewal::Extended(_)
        ));
        assert_eq!(last.release(Deadline::after(OP_TIMEOUT)).await.unwrap(), Released::Freed);
        assert!(try_once(&mut contend()).await.is_some());
    }
}
