//! Builds core with the faults in it, and finds out which of them do not compile.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};
use serde_json::Value;

/// The crates in `core/`, whose tests are run.
const CRATES: [&str; 7] = ["model", "state", "detect", "plan", "reconcile", "view", "sim"];

/// A test program of one of these crates.
#[derive(Debug)]
pub struct TestProgram {
    pub name: String,
    pub path: PathBuf,
    /// The folder of its crate, in which it runs.
    pub folder: PathBuf,
}

/// Selects the crates in `core/` for cargo.
pub fn package_arguments() -> [String; 7] {
    CRATES.map(|name| format!("--package=quorate-{name}"))
}

/// Runs cargo for core in the copy; its messages.
fn run_cargo(tree: &Path, work: &Path, arguments: &[&str]) -> anyhow::Result<(Vec<Value>, String)> {
    let output = Command::new("cargo")
        .args(arguments)
        .args(package_arguments())
        .args(["--message-format", "json"])
        // Half of what is planted is odd.
        .env("RUSTFLAGS", "--cap-lints allow")
        .env("CARGO_TARGET_DIR", work.join("build"))
        // It is built once and run for every fault.
        .envs([("CARGO_PROFILE_DEV_OPT_LEVEL", "1"), ("CARGO_PROFILE_DEV_DEBUG", "false")])
        .current_dir(tree)
        .output()?;
    let messages = output.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let messages = messages.map(serde_json::from_slice).collect::<Result<_, _>>()?;
    Ok((messages, String::from_utf8_lossy(&output.stderr).into_owned()))
}

/// The faults that a compiler's error is about. A crate is checked only once those that it depends on compile.
pub fn find_broken_faults(tree: &Path, work: &Path) -> anyhow::Result<BTreeSet<usize>> {
    let (messages, _) = run_cargo(tree, work, &["check"])?;
    let errors: Vec<&Value> = messages
        .iter()
        .filter(|message| message["reason"] == "compiler-message" && message["message"]["level"] == "error")
        .map(|message| &message["message"])
        .collect();
    let mut broken = BTreeSet::new();
    for error in &errors {
        for span in error["spans"].as_array().into_iter().flatten().filter(|span| span["is_primary"] == true)
        {
            let file = span["file_name"].as_str().context("an error in no file")?;
            let text = fs::read_to_string(tree.join(file)).with_context(|| format!("cannot read {file}"))?;
            let end = span["byte_end"].as_u64().context("an error nowhere")? as usize;
            if error["code"]["code"] == "E0004" {
                // A match lacks an arm: which one that was does not matter.
                broken.extend(faults_in(block_after(&text, end), "!crate::is_planted("));
            } else {
                broken.extend(faults_in(&text[..end], "crate::is_planted(").last());
            }
        }
    }
    if let Some(error) = errors.first().filter(|_| broken.is_empty()) {
        bail!("core does not compile: {}", error["rendered"].as_str().unwrap_or_default());
    }
    Ok(broken)
}

/// The numbers of the faults whose switches are in a text.
fn faults_in<'a>(text: &'a str, switch: &'a str) -> impl Iterator<Item = usize> + 'a {
    text.split(switch).skip(1).filter_map(|rest| rest.split_once(')')?.0.parse().ok())
}

/// The next block in braces.
fn block_after(text: &str, from: usize) -> &str {
    let mut depth = 0_usize;
    for (at, byte) in text.bytes().enumerate().skip(from) {
        match byte {
            b'{' => depth += 1,
            b'}' if depth <= 1 => return &text[from..at],
            b'}' => depth -= 1,
            _ => {}
        }
    }
    &text[from..]
}

/// Builds core's tests.
pub fn build_tests(tree: &Path, work: &Path) -> anyhow::Result<Vec<TestProgram>> {
    let (messages, said) = run_cargo(tree, work, &["test", "--no-run"])?;
    let program = |message: &Value| {
        let path = PathBuf::from(message["executable"].as_str()?);
        let folder = Path::new(message["manifest_path"].as_str()?).parent()?.to_owned();
        Some(TestProgram { name: message["target"]["name"].as_str()?.to_owned(), path, folder })
    };
    if !messages.iter().any(|message| message["reason"] == "build-finished" && message["success"] == true) {
        bail!("core's tests do not compile: {said}");
    }
    Ok(messages.iter().filter_map(program).collect())
}
