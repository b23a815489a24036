//! Maps keys to Redis Cluster slots, and slots to hash tags.

use std::borrow::Cow;
use std::sync::LazyLock;

/// The number of hash slots in Redis Cluster.
pub(crate) const SLOTS: u16 = 16_384;

/// The slot of a key or of a sharded channel.
pub(crate) fn of(key: &[u8]) -> u16 {
    crc16::State::<crc16::XMODEM>::calculate(hashed_part(key)) % SLOTS
}

/// The key's hash tag, which is the text between the first `{` and the next `}`. The whole key is
/// hashed if that text is missing or empty.
fn hashed_part(key: &[u8]) -> &[u8] {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        Some(&rest[..rest.iter().position(|byte| *byte == b'}')?])
    });
    tag.filter(|tag| !tag.is_empty()).unwrap_or(key)
}

/// A hash tag that puts another key into the slot of `key`. **Frozen**, as part of helper keys.
pub(super) fn tag_for(key: &[u8]) -> Cow<'_, [u8]> {
    let hashed = hashed_part(key);
    if !hashed.contains(&b'}') {
        return hashed.into();
    }
    // A tag cannot contain `}`, so use another text with the same slot.
    SMALLEST_NUMBERS[usize::from(of(key))].to_string().into_bytes().into()
}

/// For each slot, the smallest decimal number that maps to it.
static SMALLEST_NUMBERS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    /// The numbers below this one cover every slot.
    const LIMIT: u32 = 110_000;
    let (mut numbers, mut digits) = (vec![0; usize::from(SLOTS)], itoa::Buffer::new());
    for number in (0..LIMIT).rev() {
        numbers[usize::from(of(digits.format(number).as_bytes()))] = number;
    }
    numbers
});

#[cfg(test)]
mod tests {
    use super::*;

    /// From the Redis Cluster specification, and from `CLUSTER KEYSLOT` of a real server.
    #[test]
    fn golden_slots() {
        assert_eq!((of(b"123456789"), of(b"foo")), (0x31C3, 12182));
        for (key, hashed) in
            [("foo{}{bar}", "foo{}{bar}"), ("foo{{bar}}zap", "{bar"), ("foo{bar}{zap}", "bar")]
        {
            assert_eq!(hashed_part(key.as_bytes()), hashed.as_bytes());
        }
    }

    #[test]
    fn every_slot_has_a_number() {
        for (slot, number) in (0..SLOTS).zip(&*SMALLEST_NUMBERS) {
            assert_eq!(of(number.to_string().as_bytes()), slot);
        }
    }
}
