//! A user whose role lacks write access, which in etcd covers both puts and deletes.

use conformance_tests::servers::Etcd;
use etcd_client::{Client, ConnectOptions, Permission};
use lockkit_core::{Deadline, DistributedLock, Error, LockExt};

use crate::batches::{LIMIT, hold};
use crate::clients::*;

const LOGIN: &str = "username=app&password=secret";

async fn make_read_only(server: &Etcd) {
    let (name, password) = server.root();
    let options = ConnectOptions::new().with_user(name, password);
    let mut root = Client::connect([server.address().to_string()], Some(options)).await.unwrap();
    root.role_grant_permission("app", Permission::read(PREFIX).with_prefix()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_write_access_is_a_permission_error() {
    let server = Etcd::builder().user("app", "secret", PREFIX).start().unwrap();
    let lock = client(&[server.address()], LOGIN);
    let mut holder = hold(&lock, 1, LIMIT * 3).await.remove(0);
    make_read_only(&server).await;
    for error in [
        lock.ping().await.unwrap_err(),
        lock.try_acquire("a").await.unwrap_err(),
        lock.acquire("a").await.unwrap_err(),
        holder.release(Deadline::after(LIMIT)).await.unwrap_err(),
    ] {
        assert!(matches!(error, Error::Permission(_)), "{error:?}");
        assert!(error.to_string().contains("`readwrite`"), "{error}");
    }
    assert_eq!(lock.list("", None).await.unwrap().keys.len(), 1, "reading is still allowed");
}

mod current_servers {
    use super::*;

    /// etcd 3.7 also authorizes keep-alives.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "full tier: current-servers"]
    async fn a_denied_keep_alive_is_a_permission_error() {
        let server = Etcd::builder().user("app", "secret", PREFIX).start().unwrap();
        let lock = client(&[server.address()], LOGIN);
        let mut holder = hold(&lock, 1, LIMIT * 3).await.remove(0);
        make_read_only(&server).await;
        let error = holder.renew(Deadline::after(LIMIT / 10)).await.unwrap_err();
        assert!(matches!(error, Error::Permission(_)), "{error:?}");
    }
}
