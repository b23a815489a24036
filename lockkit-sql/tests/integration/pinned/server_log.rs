//! Waiting for a lock is not an error, so PostgreSQL must not log it as one.

use std::num::NonZeroU32;
use std::time::Duration;

use conformance_tests::servers::{PgBouncer, Postgres, until};
use futures_util::future::join_all;
use lockkit_core::{Error, LockExt, Mode, Request};

use super::helpers::{PINNED_STRATEGIES, WAIT_TIMEOUT, connect};
use crate::common::server::{contended_request, grant};

/// Longer than one slice of a wait.
const WAIT: Duration = Duration::from_millis(1500);

/// Returns the errors that the server has logged so far.
fn logged_errors(server: &Postgres) -> Vec<String> {
    let marker = format!("marker_{}", server.process().output().len());
    server.sql(&format!("SELECT {marker}")).unwrap_err();
    until("the marker", WAIT_TIMEOUT, || Ok(server.process().output().contains(&marker))).unwrap();
    let log = server.process().output();
    let errors = log.lines().filter(|line| line.contains("ERROR:") && !line.contains("marker_"));
    errors.map(str::to_owned).collect()
}

/// Lets one acquire time out on a held key, and a second one wait until it is released.
async fn wait_and_take_over(url: &str, strategy: &str, (held, wanted): (Mode, Mode)) {
    let key = format!("{url} {strategy} {held:?} {wanted:?}");
    let request = |mode| -> Request { contended_request(&key).mode(mode) };
    let [holder, waiter] = [(); 2].map(|()| connect(url, &format!("strategy={strategy}")));
    let first = holder.acquire(request(held)).await.unwrap();
    assert!(waiter.try_acquire(request(wanted)).await.unwrap().is_none(), "{key}");
    let error = waiter.acquire(request(wanted).timeout(WAIT)).await.unwrap_err();
    assert!(matches!(error, Error::NotAcquired(_)), "{key}: {error}");

    let waiting = tokio::spawn(waiter.acquire(request(wanted)));
    tokio::time::sleep(WAIT).await;
    let fence = first.fence();
    first.release().await.unwrap();
    let second = waiting.await.unwrap().unwrap();
    assert!(second.fence() > fence, "{key}");
    assert!(holder.try_acquire(request(held)).await.unwrap().is_none(), "two holders: {key}");
    second.release().await.unwrap();
}

async fn wait_in_every_mode(url: &str, strategy: &str) {
    let writer = Mode::Exclusive;
    let reader = Mode::Shared;
    let permit = Mode::Permit { limit: NonZeroU32::MIN };
    let mut modes = vec![(writer, writer), (writer, reader), (reader, writer)];
    modes.extend((strategy == "for-update").then_some((permit, permit)));
    join_all(modes.into_iter().map(|modes| wait_and_take_over(url, strategy, modes))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_logs_no_errors() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "").unwrap();
    let direct = server.url();
    let pooled = pooler.url();
    // The first statement fails, because the table is missing.
    grant(&connect(&direct, "strategy=advisory"), "setup").await.release().await.unwrap();
    let before = logged_errors(&server).len();

    let clients = [(&direct, "for-update"), (&direct, "advisory"), (&pooled, "for-update")];
    join_all(clients.map(|(url, strategy)| wait_in_every_mode(url, strategy))).await;
    let errors = logged_errors(&server).split_off(before);
    assert!(errors.is_empty(), "{} errors were logged: {errors:#?}", errors.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_works_without_plpgsql() {
    let server = Postgres::start().unwrap();
    let setup = "CREATE USER app; GRANT ALL ON SCHEMA public TO app; \
                 REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC";
    server.sql(setup).unwrap();
    let url = server.url().replace("postgres@", "app@");
    grant(&connect(&url, "strategy=advisory"), "setup").await.release().await.unwrap();
    join_all(PINNED_STRATEGIES.map(|strategy| wait_in_every_mode(&url, strategy))).await;
}
