//! The `failover-safe` requirement.

use lockkit_core::{Core, DistributedLock, Error, Failover, Memory, Require, Settings};

fn client(failover: Failover) -> Core {
    let mut capabilities = Memory::new().core().capabilities().clone();
    capabilities.failover = failover;
    Core::new(capabilities, Settings::default())
}

#[test]
fn conditional_failover_safety_passes_enforce_but_not_check() {
    let require = Require::nothing().failover_safe();
    for (failover, expected) in [
        (Failover::Safe, (true, true)),
        (Failover::IfSynchronous, (false, true)),
        (Failover::Unsafe, (false, false)),
    ] {
        let core = client(failover);
        let checked = require.check(core.capabilities()).is_ok();
        assert_eq!((checked, require.enforce(&core).is_ok()), expected, "{failover:?}");
    }
}

#[test]
fn a_risk_is_a_warning_until_failover_safety_is_required() {
    let core = client(Failover::IfSynchronous);
    core.report_failover_risk("asynchronous replica").unwrap();
    assert_eq!(core.warnings(), ["asynchronous replica".into()]);
    let error = Require::nothing().failover_safe().enforce(&core).unwrap_err();
    assert!(error.to_string().contains("asynchronous replica"), "{error}");
    assert!(matches!(core.report_failover_risk("another"), Err(Error::Unsupported(_))));
}
