//! Keys are numbers here. Each step takes a millisecond.

use super::*;

const STEP: Duration = Duration::from_millis(1);

struct Pool {
    groups: Groups,
    now: BootInstant,
    has_single_waiter: bool,
}

struct Group {
    id: u64,
    granted: oneshot::Receiver<()>,
}

impl Group {
    fn has_slots(&self) -> bool {
        !self.granted.is_empty()
    }
}

impl Pool {
    fn new(size: usize) -> Self {
        Self { groups: Groups::new(size), now: LONG_AGO + STEP, has_single_waiter: false }
    }

    fn after(&mut self, time: Duration) {
        self.now = self.now + time;
        self.groups.schedule(self.now, self.has_single_waiter);
    }

    fn add_with(&mut self, keys: &[u64], is_exclusive: bool, timeout: Duration) -> Group {
        let need = |key: &u64| Need { key: *key, is_exclusive, is_leading: *key == keys[0] };
        let needs = keys.iter().map(need).collect();
        let (id, granted) = self.groups.add(self.now, self.now + timeout, needs);
        self.after(STEP);
        Group { id, granted }
    }

    fn add(&mut self, keys: &[u64]) -> Group {
        self.add_with(keys, true, Duration::MAX)
    }

    fn end(&mut self, group: &Group, keys: &[u64]) {
        keys.iter().for_each(|key| self.groups.end(group.id, *key));
        self.after(STEP);
    }

    /// Returns whether a request for `key` gets a slot.
    fn lend(&mut self, key: u64) -> bool {
        let has_slot = self.groups.has_spare(Some(key)) || self.groups.available() > 0;
        if has_slot {
            self.groups.lend(self.now, Some(key));
        }
        self.after(STEP);
        has_slot
    }

    fn give_back(&mut self, key: u64) {
        self.groups.on_returned(Some(key));
        self.after(STEP);
    }
}

#[test]
fn a_group_gets_all_its_slots_or_none() {
    let mut pool = Pool::new(3);
    let first = pool.add(&[1, 2]);
    let second = pool.add(&[3, 4]);
    assert!(first.has_slots() && !second.has_slots());
    assert!(pool.lend(9) && !pool.lend(8));

    assert!(pool.lend(1));
    pool.give_back(1);
    assert!(!pool.lend(8), "a retry must find its slot");
    pool.end(&first, &[1, 2]);
    assert!(second.has_slots());
}

#[test]
fn a_cancelled_group_leaves_nothing() {
    let mut pool = Pool::new(2);
    let first = pool.add(&[1, 2]);
    let second = pool.add(&[2, 3]);
    pool.end(&second, &[2, 3]);
    assert!(pool.groups.has_spare(Some(2)));
    pool.end(&first, &[1, 2]);
    assert!(pool.groups.available() == 2 && pool.groups.keys.is_empty());
}

#[test]
fn only_exclusive_claims_share_the_slot_of_their_key() {
    for (is_exclusive, available) in [(true, 1), (false, 0)] {
        let mut pool = Pool::new(4);
        let groups = [[1, 9], [2, 9]].map(|keys| pool.add_with(&keys, is_exclusive, STEP));
        assert!(groups.iter().all(Group::has_slots));
        assert_eq!(pool.groups.available(), available);
    }
}

#[test]
fn one_group_waits_for_a_first_key_at_a_time() {
    let mut pool = Pool::new(8);
    let groups = [[1, 2], [1, 3], [1, 4]].map(|keys| pool.add(&keys));
    assert_eq!(groups.each_ref().map(Group::has_slots), [true, false, false]);
    assert_eq!(pool.groups.available(), 6);
    pool.end(&groups[0], &[1]);
    assert_eq!(groups.each_ref().map(Group::has_slots), [true, true, false]);
}

#[test]
fn a_stream_of_requests_does_not_starve_a_group() {
    let mut pool = Pool::new(4);
    assert!((0..4).all(|key| pool.lend(key)));
    let group = pool.add(&[100, 101, 102, 103]);
    let mut passed = 0;
    for key in 0..7 {
        pool.give_back(key);
        passed += usize::from(pool.lend(key + 4));
    }
    assert!(group.has_slots());
    assert_eq!(passed, 3);
}

#[test]
fn a_group_that_older_loans_keep_out_holds_nothing_back() {
    let mut pool = Pool::new(3);
    assert!(pool.lend(1));
    let large = pool.add(&[2, 3, 4]);
    assert!(pool.lend(8) && pool.lend(9));
    pool.give_back(8);
    pool.give_back(9);
    assert!(pool.add(&[5, 6]).has_slots() && !large.has_slots());
}

#[test]
fn a_later_loan_that_never_ends_blocks_others_only_once() {
    let mut pool = Pool::new(2);
    assert!(pool.lend(1));
    let _groups = [[3, 4], [5, 6]].map(|keys| pool.add(&keys));
    assert!(pool.lend(2));
    pool.give_back(1);
    assert!(!pool.lend(9));
    pool.after(FIRST_PATIENCE);
    assert!(pool.lend(9));
    pool.give_back(9);
    assert!(pool.lend(9));
}

#[test]
fn groups_and_single_requests_take_turns() {
    let mut pool = Pool::new(2);
    let groups = [[1, 2], [3, 4], [5, 6]].map(|keys| pool.add(&keys));
    pool.has_single_waiter = true;
    pool.end(&groups[0], &[1, 2]);
    pool.end(&groups[1], &[3, 4]);
    assert!(groups[1].has_slots() && !groups[2].has_slots());
    assert!(pool.lend(9) && !pool.lend(8));
    pool.give_back(9);
    assert!(groups[2].has_slots());
}

#[test]
fn a_group_with_little_time_left_goes_last() {
    let mut pool = Pool::new(2);
    let first = pool.add(&[1, 2]);
    let late = pool.add_with(&[3, 4], true, STEP);
    let in_time = pool.add(&[5, 6]);
    pool.end(&first, &[1, 2]);
    assert!(in_time.has_slots() && !late.has_slots());
    pool.end(&in_time, &[5, 6]);
    assert!(late.has_slots());
}
