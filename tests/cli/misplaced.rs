//! Arguments of the wrong kind.

use crate::sandbox::Sandbox;

#[test]
fn a_url_as_a_key_or_prefix_causes_a_warning() {
    let sandbox = Sandbox::new();
    for (key, warnings) in
        [("redis://:s3cret@h", 1), ("redis:lock:7", 0), ("https://example.org/", 0)]
    {
        for args in [
            &["run", key, "--", "true"][..],
            &["run", "--any", "a", key, "--", "true"],
            &["list", key],
            &["jobs", key],
            &["inspect", key],
            &["forget", key],
            &["release", "--force", "--yes", key],
        ] {
            let output = sandbox.call(args);
            assert!(matches!(output.code, Some(0 | 1)), "{args:?}: {output:?}");
            let found = (output.warnings_with("`--url`"), output.warnings_with("s3cret"));
            assert_eq!(found, (warnings, 0), "{args:?}: {output:?}");
        }
    }
}

#[test]
fn a_check_refuses_a_url_unless_it_is_the_key_of_a_job() {
    let sandbox = Sandbox::new();
    let url = "sqlite:/var/lib/shop.db";
    assert_eq!(sandbox.call(&["jobs", "--check", url]).code, Some(64));
    assert_eq!(sandbox.call(&["run", "--once-per", "1d", url, "--", "true"]).code, Some(0));
    assert_eq!(sandbox.call(&["jobs", "--check", url]).code, Some(0));
}

#[test]
fn a_key_can_start_with_a_hyphen() {
    let sandbox = Sandbox::new();
    for (wrong, right, code) in [
        (&["run", "-42", "--", "true"][..], &["run", "--key=-42", "--", "true"][..], 0),
        (&["inspect", "-42"], &["inspect", "--", "-42"], 1),
    ] {
        assert_eq!(sandbox.call(wrong).code, Some(64), "{wrong:?}");
        assert_eq!(sandbox.call(right).code, Some(code), "{right:?}");
    }
}
