//! Applies rules to the frames of a connection.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::Mutex;
use lockkit_measure::proxy::{Filter, Item};

use super::{Action, Disconnect, Framing, Hits, Rule, Toward};

/// The rules and frame counters that all connections of a proxy share.
#[derive(Debug, Default)]
pub(super) struct Rules {
    rules: Vec<(Rule, Hits)>,
    /// The number of frames toward the server and toward the client.
    pub(super) frames: [u64; 2],
}

impl Rules {
    pub(super) fn add(&mut self, rule: Rule) -> Hits {
        let hits = Hits::default();
        self.rules.push((rule, hits.clone()));
        hits
    }

    pub(super) fn clear(&mut self) {
        self.rules.clear();
    }

    fn action(&mut self, toward: Toward, frame: &[u8]) -> Action {
        for (rule, hits) in &mut self.rules {
            if rule.times > 0 && rule.toward == toward && rule.matches(frame) {
                rule.times -= 1;
                hits.increment();
                if rule.action != Action::Count {
                    return rule.action;
                }
            }
        }
        Action::Count
    }
}

/// The state of one connection. Index 0 is toward the server and index 1 toward the client.
#[derive(Debug)]
pub(super) struct FrameFilter {
    framing: Framing,
    rules: Arc<Mutex<Rules>>,
    /// The received bytes that do not form a complete frame yet.
    partial: [Vec<u8>; 2],
    /// The number of requests and of responses.
    counts: [u64; 2],
    /// The sequence number of the first response that is withheld, and what the client gets instead.
    withheld: Option<(u64, Substitute)>,
}

#[derive(Debug, Clone, Copy)]
enum Substitute {
    Cut(Disconnect),
    Bytes(&'static [u8]),
}

impl FrameFilter {
    pub(super) fn new(framing: Framing, rules: Arc<Mutex<Rules>>) -> Self {
        Self { framing, rules, partial: Default::default(), counts: [0; 2], withheld: None }
    }

    /// Withholds the response to the request that has just arrived.
    fn withhold_response(&mut self, substitute: Substitute) {
        let [requests, responses] = self.counts;
        let number = if self.framing == Framing::Raw { responses + 1 } else { requests };
        self.withheld.get_or_insert((number, substitute));
    }

    fn apply_rules(&mut self, toward: Toward, frame: Vec<u8>) -> Option<(Item, Duration)> {
        let dir = usize::from(toward == Toward::Client);
        let mut rules = self.rules.lock();
        rules.frames[dir] += 1;
        let is_push = dir == 1 && self.framing.is_push(&frame);
        if !is_push {
            self.counts[dir] += 1;
            if let Some((number, substitute)) = self.withheld
                && dir == 1
                && self.counts[1] >= number
            {
                let item = match substitute {
                    Substitute::Cut(cut) => Item::Cut(cut),
                    Substitute::Bytes(bytes) => Item::Bytes(bytes.to_vec()),
                };
                return Some((item, Duration::ZERO));
            }
        }
        let action = rules.action(toward, &frame);
        drop(rules);
        Some(match action {
            Action::Count => (Item::Bytes(frame), Duration::ZERO),
            Action::Delay(latency) => (Item::Bytes(frame), latency),
            Action::Lose => return None,
            Action::Cut(cut) => (Item::Cut(cut), Duration::ZERO),
            Action::CutAtAnswer(cut) => {
                self.withhold_response(Substitute::Cut(cut));
                (Item::Bytes(frame), Duration::ZERO)
            }
            Action::ReplaceResponse(bytes) => {
                self.withhold_response(Substitute::Bytes(bytes));
                (Item::Bytes(frame), Duration::ZERO)
            }
        })
    }
}

impl Filter for FrameFilter {
    fn receive(&mut self, toward: Toward, bytes: &[u8], is_last: bool) -> Vec<(Item, Duration)> {
        let dir = usize::from(toward == Toward::Client);
        self.partial[dir].extend_from_slice(bytes);
        let mut items = Vec::new();
        while let Some(length) = self.framing.first(&self.partial[dir]) {
            let frame = self.partial[dir].drain(..length).collect();
            items.extend(self.apply_rules(toward, frame));
        }
        if is_last {
            items.push((Item::Bytes(std::mem::take(&mut self.partial[dir])), Duration::ZERO));
        }
        items
    }
}
