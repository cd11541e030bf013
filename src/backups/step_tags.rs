//! Stores in the tags of a backup which steps have run on its data, so that this outlives the cluster.

use quorate_model::ids::SlotId;
use quorate_model::level::FeatureLevel;
use quorate_model::units::WallMs;
use quorate_state::command::DataChange;
use quorate_state::{BackupSteps, State, StepHistory, StepMark, StepRun};

use crate::BackupNode;
use crate::catalog::BackupCatalog;

/// Whoever can write to the repository must not be able to fill State.
const MAX_TAG_BYTES: usize = 16 << 10;

/// The text to append to the tags of a backup whose files were read between these two States. An agent does not know the
/// steps, so its backups are judged by their time.
pub(crate) fn build_step_tag(before: &State, after: &State, slot: &SlotId) -> String {
    if before.scope.is_some() {
        return String::new();
    }
    format!(",steps={}", format_history(&before.steps_on(slot).describe_backup(after)))
}

fn format_history(history: &StepHistory) -> String {
    let marks = history.iter().map(|StepMark { project, step, part, run, is_uncertain }| {
        let run =
            run.map(|it| format!(":{}:{}:{}:{:x}", it.release, it.released_at.0, it.ended_at.0, it.digest));
        format!(
            "{project}:{step}:{}:{is_uncertain}{}",
            part.as_deref().unwrap_or_default(),
            run.unwrap_or_default()
        )
    });
    Vec::from_iter(marks).join(";")
}

/// `None` if the text is not one that [`build_step_tag`] has written.
pub(crate) fn parse_history(text: &str) -> Option<StepHistory> {
    if text.len() > MAX_TAG_BYTES {
        return None;
    }
    text.split_terminator(';').map(parse_mark).collect()
}

fn parse_mark(text: &str) -> Option<StepMark> {
    let fields = Vec::from_iter(text.split(':'));
    let ([project, step, part, is_uncertain], rest) = fields.split_first_chunk::<4>()?;
    let run = match rest {
        [] => None,
        [release, released_at, ended_at, digest] => Some(StepRun {
            release: release.parse().ok()?,
            released_at: WallMs(released_at.parse().ok()?),
            ended_at: WallMs(ended_at.parse().ok()?),
            digest: u64::from_str_radix(digest, 16).ok()?,
        }),
        _ => return None,
    };
    Some(StepMark {
        project: project.parse().ok()?,
        step: step.parse().ok()?,
        part: (!part.is_empty()).then(|| (*part).to_owned()),
        run,
        is_uncertain: is_uncertain.parse().ok()?,
    })
}

/// Tells the cluster what the tags say. It must come before the backups themselves are reported, or they would be judged
/// by their time meanwhile.
pub(crate) fn record_backup_steps(node: &dyn BackupNode, slot: &SlotId, catalog: &BackupCatalog) {
    let state = node.state();
    let mut backups = BackupSteps::new();
    for backup in catalog.list_backups() {
        let Some(history) = catalog.find_steps(backup.id) else { continue };
        match backups.iter_mut().find(|(known, _)| known == history) {
            Some((_, ids)) => ids.push(backup.id),
            None => backups.push((history.clone(), vec![backup.id])),
        }
    }
    let has_steps = state.steps_on(slot).is_used() || backups.iter().any(|(history, _)| !history.is_empty());
    let is_known = state.step_histories.get(slot).is_some_and(|record| record.backups == backups);
    if state.level >= FeatureLevel::V0_14 && has_steps && !is_known && !backups.is_empty() {
        node.record_change(slot, DataChange::RecordBackupSteps(backups));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_survives_its_tag_and_a_damaged_tag_is_no_history() {
        let run = StepRun { release: 2, released_at: WallMs(5), ended_at: WallMs(9), digest: u64::MAX };
        let mark = |part: Option<&str>, run| StepMark {
            project: "shop".parse().unwrap(),
            step: "shop-migrate".parse().unwrap(),
            part: part.map(str::to_owned),
            run,
            is_uncertain: part.is_some(),
        };
        for history in [Vec::new(), vec![mark(None, Some(run)), mark(Some("/+srv+a%2C"), None)]] {
            let text = format_history(&history);
            assert!(!text.contains(','), "restic would split {text}");
            assert_eq!(parse_history(&text), Some(history));
        }
        for text in
            ["shop", "shop:shop-migrate::false:2", "shop:a b::false", "shop:shop-migrate::false:2:5:9:x"]
        {
            assert_eq!(parse_history(text), None, "{text}");
        }
    }
}
