//! Creating a fencing check, and reading its reply. Each store's crate tests the statements.

use lockkit_core::fencing::FenceCheck;
use lockkit_core::{Error, Key, LockExt, LossReason, Memory};

#[tokio::test]
async fn only_the_guards_own_token_is_accepted() {
    let lock = Memory::new();
    let guard = lock.acquire("k").await.unwrap();
    let check = FenceCheck::new(&guard).unwrap();
    let token = check.token();
    assert_eq!((check.name(), Some(token.unsigned_abs())), (&b"k"[..], guard.fence()));
    check.verify(token).unwrap();
    let Err(Error::Lost(lost)) = check.verify(token + 1) else {
        panic!("a stale token was accepted")
    };
    assert!(
        matches!(lost.reason, LossReason::Overtaken { fence, by } if by == fence + 1),
        "{lost}"
    );
    assert!(matches!(check.verify(token - 1), Err(Error::Configuration(_))));

    guard.release().await.unwrap();
    assert!(matches!(FenceCheck::new(&guard), Err(Error::NotHeld(_))));
}

#[test]
fn a_token_must_fit_into_a_bigint() {
    let check = |fence| FenceCheck::from_token(Key::new("k").unwrap(), fence);
    assert!(check(i64::MAX.unsigned_abs()).is_ok());
    assert!(matches!(check(1 << 63), Err(Error::Configuration(_))));
}
