//! Resuming a claim needs a majority of the instances.

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Rule, Toward};
use lockkit_core::{Claim, Deadline, Error, Key, Mode, Resumption, Token};

use super::*;
use crate::helpers::digest;

/// Acquires `k` on every instance and detaches it. Returns the ticket and the claim token.
async fn detach(nodes: &Nodes) -> (String, Token) {
    let guard = redlock(nodes, "").acquire(Request::new("k").ttl(LONG_TTL)).await.unwrap();
    eventually(TEST_TIMEOUT, "all votes", || votes(nodes.iter(), &guard) == nodes.len()).await;
    (guard.detach().await.unwrap(), guard.token())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_works_once_with_an_instance_down() {
    let nodes = Nodes::start(3).unwrap();
    let (ticket, _) = detach(&nodes).await;
    nodes[0].process().kill().unwrap();
    let worker = redlock(&nodes, "");
    let rival = redlock(&nodes, "");
    let guard = worker.resume(&ticket).await.unwrap();
    assert!(matches!(rival.resume(&ticket).await, Err(Error::Lost(_))));
    guard.extend().await.unwrap();
    assert_eq!((votes(&nodes[1..], &guard), guard.fence()), (2, None));
    rival.resume(&guard.detach().await.unwrap()).await.unwrap().release().await.unwrap();
    wait_until_empty(&nodes[1..]).await;
}

/// The first resume reaches one instance, and its other requests arrive after the second resume.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resume_that_wins_only_a_minority_fails_and_releases_it() {
    let proxied = Proxied::start(3);
    let nodes = &proxied.nodes;
    let proxies = &proxied.proxies;
    let (ticket, token) = detach(nodes).await;
    let loser = proxied.client("op_timeout=10s");
    let winner = redlock(nodes, "");
    warm_up(&loser).await;
    proxies[1..].iter().for_each(|proxy| proxy.hold(Toward::Server));
    let losing = tokio::spawn({
        let loser = loser.clone();
        let ticket = ticket.clone();
        async move { loser.resume(&ticket).await }
    });
    let is_taken = || !stored_value(&nodes[0], "k").unwrap().starts_with(&token.to_string());
    eventually(TEST_TIMEOUT, "the first instance votes", is_taken).await;
    let guard = winner.resume(&ticket).await.unwrap();
    proxies[1..].iter().for_each(|proxy| proxy.pass(Toward::Server));
    assert!(matches!(losing.await.unwrap(), Err(Error::Lost(_))));
    wait_until_empty(&nodes[..1]).await;
    guard.extend().await.unwrap();
    assert_eq!(votes(nodes.iter(), &guard), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undecided_resume_keeps_its_votes_for_the_retry() {
    let proxied = Proxied::start(3);
    let nodes = &proxied.nodes;
    let proxies = &proxied.proxies;
    let (_, token) = detach(nodes).await;
    let worker = proxied.client("");
    warm_up(&worker).await;
    // One instance has lost the claim, and the deciding vote does not arrive.
    delete_lock(&nodes[0], "k");
    proxies[1].rule(Rule::requests(digest("RESUME")).act(Action::Lose));
    let mut contender =
        worker.contend(Claim::new(Key::new("k").unwrap(), Mode::Exclusive, LONG_TTL));
    let undecided = worker.core().run(async move {
        assert!(
            contender.resume(&[token], Deadline::after(PROMPTLY)).await.unwrap_err().is_retryable()
        );
        Ok(contender)
    });
    let mut contender = undecided.await.unwrap();
    proxies[1].clear_rules();
    let run = worker.core().run(async move {
        loop {
            match contender.resume(&[token], Deadline::after(PROMPTLY)).await {
                Ok(resumption) => break assert!(matches!(resumption, Resumption::Resumed { .. })),
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        contender.release(Deadline::after(TEST_TIMEOUT)).await
    });
    within(TEST_TIMEOUT, "the resume", run).await.unwrap();
    wait_until_empty(nodes).await;
}
