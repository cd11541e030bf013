//! Compares `quorate import` with Compose and cron. `QUORATE_FILES` names a folder to use in place of the samples.

use std::path::PathBuf;
use std::process::Command;

use crate::cluster::foreign::{find_part, project_file, run_to_success, size_from};
use crate::cluster::rig::quorate;

fn build_comparison(script: &str, program: &str, samples: &str) -> Command {
    let part = find_part("imports");
    let folder = project_file("tests/formats");
    let mut python = Command::new(part.join("python"));
    python.arg("-B").arg(folder.join(script)).arg(quorate().get_program()).arg(part.join(program));
    python.arg(std::env::var_os("QUORATE_FILES").map_or(folder.join(samples), PathBuf::from));
    python
}

#[test]
fn compose_files_have_the_images_commands_variables_and_ports_that_compose_reads() {
    let mut comparison = build_comparison("compose_files.py", "docker-compose", "compose");
    comparison.arg(size_from("QUORATE_PERCENT", 100).to_string());
    comparison.arg(size_from("QUORATE_FAILOVER_PERCENT", 25).to_string());
    println!("{}", run_to_success(&mut comparison));
}

#[test]
fn drawn_projects_have_the_services_that_compose_reads_or_are_refused_at_a_key_and_line() {
    let part = find_part("imports");
    let mut python = Command::new(part.join("python"));
    python.arg("-B").arg(project_file("tests/formats/compose_projects.py"));
    python.arg(quorate().get_program()).arg(part.join("docker-compose"));
    python.args([size_from("QUORATE_SEED", 1), size_from("QUORATE_PROJECTS", 150)].map(|it| it.to_string()));
    println!("{}", run_to_success(&mut python));
}

#[test]
fn crontabs_have_the_times_and_commands_of_debians_cron() {
    println!("{}", run_to_success(&mut build_comparison("cron_files.py", "cron", "cron.d")));
}
