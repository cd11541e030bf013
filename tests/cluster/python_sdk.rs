//! Runs the tests in sdk/python/tests.

use std::process::Command;

use crate::cluster::foreign::project_file;
use crate::cluster::rig::{QUORATE, free_ports};

fn run_python_tests(modules: &[&str]) {
    let ports = Vec::from_iter(free_ports(3).iter().map(u16::to_string)).join(",");
    let mut python = Command::new("python3");
    python.args(["-B", "-m", "unittest"]).args(modules).current_dir(project_file("sdk/python/tests"));
    python
        .env("PYTHONPATH", project_file("sdk/python"))
        .env("QCLUSTER_BINARY", QUORATE)
        .env("TEST_PORTS", ports);
    for name in ["QUORATE_HTTP", "QUORATE_API_TOKEN", "QUORATE_CA_FILE", "QCLUSTER_SECRET"] {
        python.env_remove(name);
    }
    let output = python.output().unwrap();
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !report.contains("Ran 0 tests"), "{report}");
}

#[test]
fn programs_with_threads_or_asyncio_are_told_only_what_is_known() {
    run_python_tests(&["test_bad_times", "test_asyncio"]);
}

#[test]
fn programs_for_qcluster_elect_a_leader_without_a_cluster() {
    run_python_tests(&["test_qcluster"]);
}
