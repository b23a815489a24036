//! The operations on many watermarks, and conditional writes. The group `migration` covers raising one.

use lockkit_core::{Error, Key, LockExt};

use crate::cases::case::case_group;
use crate::fixture::context::{Client, Test};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "watermarks";
    are_listed_by_prefix_and_removed [Watermarks];
    are_read_in_order [Watermarks];
    are_raised_together_and_conditionally [Watermarks];
    listing_spans_several_pages [Watermarks] heavy long;
}

pub(super) async fn read(client: &Client, name: &str) -> u64 {
    client.administer().watermark(name).await.expect("failed to read the watermark")
}

pub(super) async fn raise(client: &Client, name: &str, value: u64) {
    client.administer().raise_watermark(name, value).await.expect("failed to raise the watermark");
}

async fn remove(client: &Client, name: &str) -> bool {
    client.administer().remove_watermark(name).await.expect("failed to remove the watermark")
}

/// Returns the names that start with `prefix`, sorted.
pub(super) async fn list(client: &Client, prefix: &str) -> Vec<String> {
    let names =
        client.administer().list_watermarks(prefix).await.expect("failed to list the watermarks");
    let mut names: Vec<_> = names.iter().map(|name| name.as_str().to_owned()).collect();
    names.sort();
    names
}

async fn are_listed_by_prefix_and_removed(t: Test) {
    let writer = t.client().await;
    let reader = t.client().await;
    assert!(list(&reader, "w").await.is_empty(), "an unused store has watermarks");
    assert!(!remove(&writer, "w").await, "an unused store has a watermark");
    // The names contain the wildcards of SQL and Redis, and characters that backends encode.
    let longest = format!("w{}x", "é".repeat(255));
    let mut names = vec![
        "w", "W", "w ", "w%", "w%2F", "w_", "w*", "w?", "w[a]", "w\\", "w/", "w/..", "w{a}", "w:a",
        "w@a", "w\0", "w\n", "wa", "wé", "w🔒", "xw", &longest,
    ];
    names.sort_unstable();
    let value_of = |name: &str| (1..).zip(&names).find(|(_, n)| **n == name).map_or(0, |n| n.0);
    for name in &names {
        raise(&writer, name, value_of(name)).await;
    }
    for prefix in ["w", "W", "w ", "w%", "w_", "w*", "w?", "w[", "w\\", "w/", "w{", "wé", "y"] {
        let expected: Vec<_> = names.iter().copied().filter(|n| n.starts_with(prefix)).collect();
        assert_eq!(list(&reader, prefix).await, expected, "with the prefix {prefix:?}");
    }
    // More names than one request holds, with gaps and repetitions.
    let wanted = names.iter().copied().chain(["missing"]).cycle().take(230);
    let expected: Vec<_> = wanted.clone().map(value_of).collect();
    let values = reader.administer().watermarks(&wanted.collect::<Vec<_>>()).await;
    assert_eq!(values.expect("failed to read the watermarks"), expected);
    let elsewhere = t.in_fresh_namespace();
    let other = elsewhere.client().await;
    assert!(list(&other, "w").await.is_empty(), "another namespace has the same watermarks");
    t.tracked(|tracked| tracked.clients.push(other));
    // A migrating client also lists its cut-over record.
    let mut all = list(&reader, "").await;
    all.retain(|name| !name.starts_with("migration"));
    assert_eq!(all, names);
    for name in &names {
        assert!(remove(&writer, name).await, "{name:?} was removed with another name");
        assert_eq!(read(&reader, name).await, 0, "{name:?} was not removed");
    }
    assert!(!remove(&writer, "w").await, "a watermark was removed twice");
    assert!(list(&reader, "w").await.is_empty(), "a removed watermark is listed");
    raise(&writer, "w", 1).await;
    assert_eq!(read(&reader, "w").await, 1, "a removed watermark kept its value");
}

/// A job's record relies on this: it is read in the reverse order of its writes.
async fn are_read_in_order(t: Test) {
    let writer = t.client().await;
    let reader = t.client().await;
    // The order of the names differs from that of the reads.
    let names = ["b", "d", "a", "c"];
    let writing = tokio::spawn(async move {
        for value in 1..=15 {
            for name in names.iter().rev() {
                raise(&writer, name, value).await;
            }
        }
    });
    let mut values = vec![0];
    while values[0] < 15 {
        let has_ended = writing.is_finished();
        values =
            reader.administer().watermarks(&names).await.expect("failed to read the watermarks");
        assert!(values.is_sorted(), "a value is older than one before it: {values:?}");
        assert!(!has_ended || values[0] == 15, "a write is missing: {values:?}");
        tokio::task::yield_now().await;
    }
    writing.await.expect("task panicked");
}

/// Both operations are optional.
async fn are_raised_together_and_conditionally(t: Test) {
    let writer = t.client().await;
    let reader = t.client().await;
    raise(&writer, "high", 900).await;
    raise(&writer, "low", 9).await;

    let raises = [("new", 7), ("high", 80), ("low", 80), ("zero", 0)];
    let keyed = raises.map(|(name, value)| (Key::new(name).expect("invalid name"), value));
    match writer.administer().raise_watermarks(&keyed).await {
        Err(Error::Unsupported(_)) => raise(&writer, "low", 80).await,
        result => {
            result.expect("failed to raise the watermarks");
            let values = reader.administer().watermarks(&raises.map(|(name, _)| name)).await;
            assert_eq!(values.expect("failed to read the watermarks"), [7, 900, 80, 0]);
        }
    }

    for (name, expected, is_raised, after) in
        [("low", 79, false, 80), ("missing", 80, false, 0), ("low", 80, true, 100)]
    {
        match writer.administer().raise_watermark_from(name, expected, 100).await {
            Err(Error::Unsupported(_)) => return assert_eq!(read(&reader, "low").await, 80),
            result => assert_eq!(result.expect("the conditional write failed"), is_raised),
        }
        assert_eq!(read(&reader, name).await, after, "{name} from {expected}");
    }
}

async fn listing_spans_several_pages(t: Test) {
    let client = t.client().await;
    // More than the largest page of a built-in backend.
    let names: Vec<_> = (0..1040).map(|index| format!("page:{index:04}")).collect();
    raise(&client, "other", 1).await;
    let writers = names.chunks(130).map(|chunk| {
        let client = Client::clone(&client);
        let chunk = chunk.to_vec();
        tokio::spawn(async move {
            for name in chunk {
                raise(&client, &name, 1).await;
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("task panicked");
    }
    let listed = list(&client, "page:").await;
    assert!(listed == names, "{} names were listed for {} watermarks", listed.len(), names.len());
    assert_eq!(list(&client, "page:103").await, names[1030..]);
}
