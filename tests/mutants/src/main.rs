//! Plants one-line faults in the rules that keep a service from running twice, and tells which of them core's tests do
//! not notice. All faults are in one build, each behind a switch of its own: `cargo mutants`, which says what they are,
//! would build anew for each.

mod build;
mod plant;
mod trial;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, bail};

use crate::plant::Fault;

/// The rules, below `core/`.
const SCOPE: [&str; 5] = [
    "model/{evidence,guard}.rs",
    "model/lease/*.rs",
    "plan/nodes/{evidence,liveness,recovery}.rs",
    "reconcile/{lib,operations,slots}.rs",
    "state/apply/{claims,nodes,recovery}.rs",
];

fn main() -> anyhow::Result<ExitCode> {
    let mut arguments = std::env::args().skip(1);
    let (Some(count), Some(seed)) = (arguments.next(), arguments.next()) else {
        bail!("give the number of faults, or all, and a seed");
    };
    let count = if count == "all" { usize::MAX } else { count.parse().context("how many faults?")? };
    let seed: u64 = seed.parse().context("a seed is a number")?;

    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize()?;
    let work = root.join("target/mutants");
    let tree = work.join("tree");
    copy_sources(&root, &tree)?;
    let faults = list_faults(&root)?;
    let planted = plant_all(&root, &tree, &work, &faults)?;
    println!("{} of {} faults are planted", planted.len(), faults.len());

    let programs = build::build_tests(&tree, &work)?;
    let mut drawn: Vec<&Fault> = faults.iter().filter(|fault| planted.contains(&fault.id)).collect();
    drawn.sort_by_key(|fault| mix(seed ^ fault.id as u64));
    drawn.truncate(count);
    let unnoticed = trial::try_faults(&programs, &drawn)?;

    println!("seed {seed}: {} of {} faults were noticed", drawn.len() - unnoticed.len(), drawn.len());
    unnoticed.iter().for_each(|fault| println!("not noticed: {}", fault.name));
    Ok(if unnoticed.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(2) })
}

/// Plants every fault that compiles beside the others.
fn plant_all(root: &Path, tree: &Path, work: &Path, faults: &[Fault]) -> anyhow::Result<BTreeSet<usize>> {
    let mut broken = BTreeSet::new();
    loop {
        let planted = plant::plant(root, tree, faults, &broken)?;
        let found = build::find_broken_faults(tree, work)?;
        if found.is_empty() {
            return Ok(planted);
        }
        broken.extend(found);
    }
}

/// Copies what git knows of the project, as it is on the disk.
fn copy_sources(root: &Path, tree: &Path) -> anyhow::Result<()> {
    let listed = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output()?;
    if !listed.status.success() {
        bail!("git does not list the files of {}", root.display());
    }
    if tree.exists() {
        fs::remove_dir_all(tree)?;
    }
    for name in String::from_utf8(listed.stdout)?.split_terminator('\0') {
        let from = root.join(name);
        let to = tree.join(name);
        // One that was removed is listed until that is committed.
        if from.is_file() {
            fs::create_dir_all(to.parent().context("a file without a folder")?)?;
            fs::copy(&from, &to).with_context(|| format!("cannot copy {}", from.display()))?;
        }
    }
    Ok(())
}

fn list_faults(root: &Path) -> anyhow::Result<Vec<Fault>> {
    let mut list = Command::new("cargo");
    list.args(["mutants", "--list", "--json"]).args(build::package_arguments()).current_dir(root);
    for file in SCOPE {
        list.args(["--file", &format!("core/{file}")]);
    }
    let output = list.output().context("cannot run cargo mutants")?;
    if !output.status.success() {
        bail!("cargo mutants: {}", String::from_utf8_lossy(&output.stderr));
    }
    let mut faults: Vec<Fault> = serde_json::from_slice(&output.stdout)?;
    faults.iter_mut().enumerate().for_each(|(id, fault)| fault.id = id);
    Ok(faults)
}

/// SplitMix64: the same faults for the same seed.
fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
