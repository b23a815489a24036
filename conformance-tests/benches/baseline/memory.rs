//! The `memory:` baseline: a map protected by a mutex.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use conformance_tests::async_trait;
use conformance_tests::measure::{Baseline, BaselineClient};
use lockkit_core::{DistributedLock, Memory, Token};

#[derive(Default)]
struct Map {
    /// Maps each held key to its holder's claim token and fencing token.
    held: HashMap<String, (Token, u64)>,
    fence: u64,
}

struct MapBaseline(Arc<Mutex<Map>>);

struct MapClient(Arc<Mutex<Map>>);

pub(crate) fn baseline_and_lock() -> (Arc<dyn Baseline>, Arc<dyn DistributedLock>) {
    (Arc::new(MapBaseline(Arc::default())), Arc::new(Memory::new()))
}

#[async_trait]
impl Baseline for MapBaseline {
    async fn open(&self) -> Box<dyn BaselineClient> {
        Box::new(MapClient(Arc::clone(&self.0)))
    }
}

#[async_trait]
impl BaselineClient for MapClient {
    async fn acquire(&mut self, key: &str) -> bool {
        let mut map = self.0.lock().expect("mutex poisoned");
        if map.held.contains_key(key) {
            return false;
        }
        map.fence += 1;
        let claim = (Token::new(), map.fence);
        map.held.insert(key.to_owned(), claim).is_none()
    }

    async fn release(&mut self, key: &str) {
        let mut map = self.0.lock().expect("mutex poisoned");
        map.held.remove(key).expect("the key should be held");
    }
}
