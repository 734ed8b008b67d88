//! What a test does when it needs root and does not have it.

use std::{
    env,
    io::{self, Write as _},
    thread,
};

/// The variable that skips the checks that need root. It has no `TIDEMARK_` prefix, because brokers
/// that inherit it would take it for a setting.
const SKIP: &str = "SKIP_ROOT_TESTS";

/// Reports that the current test leaves out a check for lack of root. `purpose` completes the
/// sentence "This test needs root to".
///
/// # Panics
/// Unless `SKIP_ROOT_TESTS=1` is set, so that no check is left out unnoticed.
#[track_caller]
pub fn skip_without_root(purpose: &str) {
    assert!(
        env::var_os(SKIP).is_some_and(|value| value == "1"),
        "This test needs root to {purpose}. Run it as root (a container must be privileged), \
         or set {SKIP}=1 to skip the checks that need root."
    );
    let test = thread::current().name().unwrap_or("a test").to_owned();
    // Not `eprintln!`, whose output the test harness hides when a test passes.
    writeln!(io::stderr(), "SKIPPED in {test}: needs root to {purpose}").expect("stderr is open");
}
