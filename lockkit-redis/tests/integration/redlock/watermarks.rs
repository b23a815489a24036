//! Watermarks and job records on a majority of the instances.

use conformance_tests::eventually;
use conformance_tests::servers::{Data, Toward};
use lockkit_core::{Error, JobOutcome, Key, LockExt};

use super::*;
use crate::helpers::run_daily_job;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_record_is_found_through_any_majority() {
    let nodes = Nodes::start(3).unwrap();
    nodes[0].process().kill().unwrap();
    assert_eq!(run_daily_job(&redlock(&nodes, ""), "k").await.unwrap(), JobOutcome::Ran(()));
    // The two majorities share only the last instance.
    nodes[0].process().start_again(Data::Emptied).unwrap();
    nodes[1].process().kill().unwrap();
    let client = redlock(&nodes, "");
    let again = run_daily_job(&client, "k").await.unwrap();
    assert!(matches!(again, JobOutcome::AlreadyDone { .. }), "{again:?}");
    let names = ["job:k", "job@k"].map(|name| Key::new(name).unwrap());
    assert_eq!(client.administer().list_watermarks("job").await.unwrap()[2..], names);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_needs_every_instance_and_other_operations_a_majority() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "");
    let name = Key::new("mark").unwrap();
    nodes[0].process().kill().unwrap();
    client.administer().raise_watermark(&name, 7).await.unwrap();
    assert!(matches!(
        client.administer().remove_watermark(&name).await,
        Err(Error::Unavailable(_))
    ));
    nodes[1].process().kill().unwrap();
    assert!(matches!(
        client.administer().raise_watermark(&name, 8).await,
        Err(Error::Unavailable(_))
    ));
    assert!(matches!(client.administer().watermark(&name).await, Err(Error::Unavailable(_))));
    assert!(matches!(client.administer().list_watermarks("").await, Err(Error::Unavailable(_))));

    nodes[..2].iter().for_each(|node| node.process().start_again(Data::Emptied).unwrap());
    let client = redlock(&nodes, "");
    assert!(
        client.administer().remove_watermark(&name).await.unwrap(),
        "the failed raise reached one instance"
    );
    assert!(!client.administer().remove_watermark(&name).await.unwrap());
    wait_until_empty(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_finds_the_last_copy_and_repairs_the_other_instances() {
    let proxied = Proxied::start(3);
    let nodes = &proxied.nodes;
    let name = Key::new("job:k").unwrap();
    let last = client_at(&format!("redis://{}", nodes[2].address()));
    last.administer().raise_watermark(&name, 7).await.unwrap();
    proxied.proxies[2].delay(Toward::Client, Duration::from_millis(50));
    let client = proxied.client("");
    warm_up(&client).await;
    // The wait for a slow instance is limited, so a stalled machine can make a read miss it.
    let mut found = false;
    for _ in 0..10 {
        found = found || client.administer().watermark(&name).await.unwrap() == 7;
    }
    assert!(found, "the read ignored the slowest instance");
    let has_copy = |node: &Redis| count_keys(node) == 1;
    eventually(TEST_TIMEOUT, "the repair", || nodes.iter().all(has_copy)).await;
    nodes[2].process().kill().unwrap();
    assert_eq!(client.administer().watermark(&name).await.unwrap(), 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_warns_about_instances_that_may_forget_its_record() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "");
    let warned = || client.core().warnings().iter().any(|warning| warning.contains("job"));
    warm_up(&client).await;
    assert!(!warned());
    assert_eq!(run_daily_job(&client, "k").await.unwrap(), JobOutcome::Ran(()));
    assert!(warned());
}
