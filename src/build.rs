//! Tells the program which commit it is built from. Only the binary's own crate learns that, so a new commit compiles no
//! library again. `QUORATE_COMMIT` names the commit of sources that come without their Git history.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=QUORATE_COMMIT");
    let mut version = env!("CARGO_PKG_VERSION").to_owned();
    let mut commit = env::var("QUORATE_COMMIT").ok();
    // Sources that were unpacked inside another repository must not take that one's commit.
    if commit.is_none() && Path::new(".git").exists() {
        commit = ask_git(&["rev-parse", "--short=10", "HEAD"]);
        for name in ["HEAD", "logs/HEAD", "refs/tags"] {
            // Cargo would run this script at every build for a path that does not exist.
            let path = ask_git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists());
            path.inspect(|path| println!("cargo::rerun-if-changed={path}"));
        }
        if env!("CARGO_PKG_VERSION_PRE").is_empty() && !is_tagged_release(&version) {
            version.push_str("-dev");
        }
    }
    println!("cargo::rustc-env=BUILD_VERSION={version}");
    if let Some(commit) = commit {
        println!("cargo::rustc-env=BUILD_COMMIT={commit}");
    }
}

fn is_tagged_release(version: &str) -> bool {
    let tag = format!("v{version}");
    ask_git(&["describe", "--tags", "--dirty", "--match", &tag]) == Some(tag)
}

fn ask_git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
