//! Runs a test of this program again in another place, such as a test host, and proves that it ran there.

use std::process::Command;

/// Counts the runs in which exactly one test passed. The exit code is 0 too if the name matches no test.
pub fn count_passes(output: &str) -> usize {
    output.matches(". 1 passed; 0 failed;").count()
}

/// Runs one test by a command whose last word is this program.
#[track_caller]
pub fn assert_passes(command: &mut Command, test: &str) {
    // A daemon that the test leaves behind would keep a pipe open.
    let file = tempfile::NamedTempFile::new().unwrap();
    let status = command
        .args(["--exact", "--include-ignored", "--nocapture", test])
        .stdout(file.reopen().unwrap())
        .status()
        .unwrap();
    let output = std::fs::read(file.path()).unwrap();
    let output = String::from_utf8_lossy(&output);
    print!("{output}");
    assert!(status.success(), "{test} failed inside of the host");
    assert_eq!(count_passes(&output), 1, "{test} did not run");
}

#[test]
#[should_panic(expected = "did not run")]
fn a_name_that_matches_no_test_does_not_pass() {
    assert_passes(&mut Command::new(std::env::current_exe().unwrap()), "renamed::since");
}
