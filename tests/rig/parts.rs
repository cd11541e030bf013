//! Parts of the host that a test needs. `tests/parts/list.sh` says which tests need which part.

/// Fails the test if a part is missing, so that no test passes without running. `tests/all.sh` skips the tests of a
/// missing part, and says so.
#[track_caller]
pub fn require(part: &str, is_present: bool) {
    assert!(
        is_present,
        "this test needs the part `{part}`; `QUORATE_REQUIRE={part} tests/all.sh` installs it"
    );
}

/// Fails the test unless it runs as root.
#[track_caller]
pub fn require_root() {
    require("root", rustix::process::getuid().is_root());
}
