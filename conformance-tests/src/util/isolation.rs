//! Runs a test in its own process.

use std::ffi::OsStr;
use std::process::Command;

/// The environment variable that marks the isolated process.
const ISOLATED: &str = "LOCKKIT_TEST_ISOLATED";

/// Runs the calling test again, alone in a new process, and returns `true` once it has passed
/// there. In that process, returns `false`.
///
/// For tests of process-wide state, such as memory, CPU time or the tasks of the background
/// runtime. Call it first, on the thread that the test harness started:
///
/// ```no_run
/// if conformance_tests::passed_in_own_process() {
///     return;
/// }
/// ```
///
/// # Panics
/// If the test fails in the new process, or does not run there.
#[must_use]
pub fn passed_in_own_process() -> bool {
    passed_with_variables(&[])
}

/// [`passed_in_own_process`] with additional environment variables.
pub(crate) fn passed_with_variables(variables: &[(&str, &OsStr)]) -> bool {
    if std::env::var_os(ISOLATED).is_some() {
        return false;
    }
    let thread = std::thread::current();
    let test = thread.name().expect("the harness names each thread after its test");
    let output = Command::new(std::env::current_exe().expect("failed to locate the test binary"))
        .args([test, "--exact", "--include-ignored"])
        .env(ISOLATED, "1")
        .envs(variables.iter().copied())
        .output()
        .expect("failed to start the test binary");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains(" 1 passed"), "`{test}` failed:\n{text}");
    true
}
