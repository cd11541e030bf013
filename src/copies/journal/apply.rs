//! Applies a committed journal to its copy, for the first time or after a crash.

use std::path::Path;

use anyhow::Context;
use quorate_host::beneath::{OpenFolder, show_path};
use quorate_transport::message::decode_message;
use rustix::fs::{AtFlags, linkat};

use super::segments::apply_segments;
use super::{JOURNAL, JournalPlan, LEAVES, PLAN_FILE, PathOutcome, as_path};
use crate::checked_file::read_checked;
use crate::crash_points::pass_crash_point;
use crate::draft::StateDraft;
use crate::seal::{Seal, toggle_branches};
use crate::steps::{TreeStep, encode_name};

/// Returns the copy's new seal, once all changes are on the disk.
pub(crate) fn apply_journal(holder: &OpenFolder, copy: &OpenFolder) -> anyhow::Result<Seal> {
    let journal = holder.open_folder(JOURNAL)?;
    let leaves = journal.open_folder(LEAVES)?;
    let plan: JournalPlan = decode_message(&read_checked(&journal, PLAN_FILE)?)?;
    apply_segments(&journal, &leaves, &plan)?;
    let mut draft = StateDraft::new(copy.open_below(Path::new(""))?, &plan.owners)?;
    for (path, outcome) in plan.paths {
        let path = as_path(&path);
        while draft.position().is_some_and(|(_, at)| Some(at) != path.parent()) {
            draft.take_step(TreeStep::Leave)?;
        }
        settle_path(&mut draft, &leaves, path, outcome)?;
    }
    while draft.position().is_some() {
        pass_crash_point()?;
        draft.take_step(TreeStep::Leave)?;
    }
    draft.finish()?;
    toggle_branches(plan.seal_of_rest, copy, plan.resealed.iter().map(|path| as_path(path)))
}

fn settle_path(
    draft: &mut StateDraft<'_>,
    leaves: &OpenFolder,
    path: &Path,
    outcome: PathOutcome,
) -> anyhow::Result<()> {
    let own_name = path.file_name().unwrap_or_default();
    let name = encode_name(own_name);
    if matches!(outcome, PathOutcome::Gone | PathOutcome::NewFolder(_) | PathOutcome::NewName(_)) {
        pass_crash_point()?;
        draft.take_step(TreeStep::Remove(name.clone()))?;
    }
    pass_crash_point()?;
    match outcome {
        PathOutcome::Gone | PathOutcome::KeptName(_) => Ok(()),
        PathOutcome::KeptFolder(metadata) => draft.take_step(TreeStep::Enter { name, metadata: *metadata }),
        PathOutcome::NewFolder(metadata) => {
            draft.take_step(TreeStep::CreateFolder(name.clone()))?;
            draft.take_step(TreeStep::Enter { name, metadata: *metadata })
        }
        PathOutcome::NewName(leaf) => {
            let (folder, _) = draft.position().context("an entry came outside of any folder")?;
            let linked = linkat(leaves, leaf.to_string(), folder, own_name, AtFlags::empty());
            linked.with_context(|| format!("cannot write {}", show_path(path)))
        }
    }
}
