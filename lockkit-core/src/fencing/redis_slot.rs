//! Maps keys to Redis Cluster slots, and slots to hash tags.

use std::borrow::Cow;
use std::sync::LazyLock;

use crc::{CRC_16_XMODEM, Crc};

/// The number of hash slots in Redis Cluster.
pub const SLOTS: u16 = 16_384;

/// The slot of a key or of a sharded channel.
pub fn of(key: &[u8]) -> u16 {
    static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
    CRC.checksum(hashed_part(key)) % SLOTS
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

/// A hash tag that puts another key into the slot of `key`. **Frozen**, as part of the backend's
/// helper keys and of the fencing check's records.
pub fn tag_for(key: &[u8]) -> Cow<'_, [u8]> {
    let hashed = hashed_part(key);
    if !hashed.is_empty() && !hashed.contains(&b'}') {
        return hashed.into();
    }

    // A tag cannot be empty or contain `}`, so use another text with the same slot.
    tag_in(of(key)).into_bytes().into()
}

/// The smallest decimal number that maps to `slot`. **Frozen**, like [`tag_for`].
pub fn tag_in(slot: u16) -> String {
    SMALLEST_NUMBERS[usize::from(slot % SLOTS)].to_string()
}

/// For each slot, the smallest decimal number that maps to it.
static SMALLEST_NUMBERS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    /// The numbers below this one cover every slot.
    const LIMIT: u32 = 110_000;
    let mut numbers = vec![0; usize::from(SLOTS)];
    for number in (0..LIMIT).rev() {
        numbers[usize::from(of(number.to_string().as_bytes()))] = number;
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
