//! Holds the tables of `tests/long.sh` against the sources, so that no ignored test is forgotten and no form is empty.

use crate::files::{none_of, sources};

const TABLE: &str = include_str!("../long-forms.txt");
const BENCHMARKS: &str = include_str!("../benchmarks.txt");
/// The folder of each test program, and what the table writes before its tests. The first match counts.
const PROGRAMS: [(&str, &str); 6] = [
    ("src/backups/", "quorate_backups/"),
    ("src/copies/", "quorate_copies/"),
    ("src/raft/", "quorate_raft/"),
    ("tests/executors/", "executors/"),
    ("tests/sim/", "scenarios/"),
    ("tests/", ""),
];

/// Lists the beginnings of test names in the table's last column.
fn list_beginnings() -> Vec<&'static str> {
    let rows = TABLE.lines().chain(BENCHMARKS.lines()).filter(|line| line.starts_with(' '));
    rows.filter_map(|row| row.rsplit('|').next()).flat_map(str::split_whitespace).collect()
}

/// Lists the functions whose attribute begins with this text, by the names that the table would give them.
fn list_functions_with(attribute: &str) -> Vec<String> {
    let mut names = Vec::new();
    for file in sources("", &[".rs"]) {
        let (folder, program) =
            PROGRAMS.into_iter().find(|(folder, _)| file.path.starts_with(*folder)).unwrap_or_default();
        let module = file.path[folder.len()..].trim_end_matches(".rs").trim_end_matches("/mod");
        let mut has_attribute = false;
        for line in file.text.lines().map(str::trim_start) {
            if line.starts_with(attribute) {
                has_attribute = true;
            } else if has_attribute && let Some((_, signature)) = line.split_once("fn ") {
                let function = signature.split('(').next().unwrap();
                names.push(format!("{program}{}::{function}", module.replace('/', "::")));
                has_attribute = false;
            }
        }
    }
    names
}

#[test]
fn every_ignored_test_is_reached_by_a_form() {
    let beginnings = list_beginnings();
    let mut ignored = list_functions_with("#[ignore");
    assert!(ignored.len() > 10, "only {} ignored tests were found", ignored.len());
    ignored.retain(|test| !beginnings.iter().any(|beginning| test.starts_with(*beginning)));
    none_of(ignored, "add these ignored tests to tests/long-forms.txt");
}

#[test]
fn every_test_that_a_form_names_exists() {
    let tests = ["#[test]", "#[tokio::test"].map(list_functions_with).concat();
    let mut beginnings = list_beginnings();
    beginnings.retain(|beginning| !tests.iter().any(|test| test.starts_with(*beginning)));
    none_of(beginnings.into_iter().map(str::to_owned).collect(), "tests/long-forms.txt names missing tests");
}

#[test]
fn every_benchmark_is_measured_by_the_script_of_the_figures() {
    let figures = include_str!("../figures.sh");
    let names = BENCHMARKS.lines().filter(|line| !line.starts_with([' ', '#']));
    let mut names = Vec::from_iter(names.filter_map(|line| Some(line.split_once(':')?.0.to_owned())));
    assert!(names.len() > 5, "only {} benchmarks were found", names.len());
    names.retain(|name| !figures.contains(&format!("tests/long.sh {name}")));
    none_of(names, "add these benchmarks to tests/figures.sh");
}
