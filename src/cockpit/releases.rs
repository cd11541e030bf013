//! Fetches the releases of a project for the cockpit, and compares two of them. No release has the value of a secret,
//! and the node hides more from a viewer.

use std::time::Duration;

use quorate_model::ids::ServiceName;
use quorate_model::units::WallMs;
use quorate_proto as proto;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{FieldChange, ListReleasesRequest, ListReleasesResponse, ProjectRelease};
use quorate_state::{ReleaseFate, ReleaseTurn};
use quorate_tui::{
    FileDiffLine, ListedRehearsal, ListedRelease, ReleaseAnswer, ReleaseComparison, ReleaseList,
    ReleaseQuery, ReleasedService,
};
use similar::{DiffTag, TextDiff};
use tonic::{Response, Status};

use crate::change_words::{describe_change, shorten_member, summarize_release, word_changes};
use crate::node_channel::NodeChannel;
use crate::view_stream::MAX_VIEW_BYTES;

/// The views arrive on the same thread. After this time, the difference is only less tight.
const DIFF_TIMEOUT: Duration = Duration::from_millis(100);
const CONTEXT_LINES: usize = 2;
const MAX_DIFF_LINES: usize = 2_000;

/// With `local`, the node answers from its own state, which needs no quorum.
pub(super) async fn fetch_releases(
    channel: NodeChannel,
    query: ReleaseQuery,
    local: bool,
) -> Result<Response<ReleaseAnswer>, Status> {
    let mut client = ServiceServiceClient::new(channel).max_decoding_message_size(MAX_VIEW_BYTES);
    let project = query.project.name_whole().map_or_else(|| query.project.to_string(), |it| it.to_string());
    let request = ListReleasesRequest { project, local, brief: query.pair.is_some(), ..Default::default() };
    let Some((from, to)) = query.pair else {
        let list = match client.list_releases(request).await {
            Err(status) if ApiError::from_status(&status).code == ErrorCode::NotFound => {
                ReleaseList::default()
            }
            answer => read_list(answer?.get_ref()),
        };
        return Ok(Response::new(ReleaseAnswer::List(list)));
    };
    let old =
        client.list_releases(ListReleasesRequest { show: Some(from), ..request.clone() }).await?.into_inner();
    let request = ListReleasesRequest { show: Some(to), diff_from: Some(from), diff_to: to, ..request };
    let new = client.list_releases(request).await?.into_inner();
    let changes = word_changes(&new.project, &new.changes).into_iter().map(|change| {
        let text = describe_shortly(&change);
        (change.service, text)
    });
    let comparison =
        ReleaseComparison { changes: changes.collect(), file: compare_files(&old.spec, &new.spec) };
    Ok(Response::new(ReleaseAnswer::Comparison(comparison)))
}

fn read_list(list: &ListReleasesResponse) -> ReleaseList {
    let candidate = list.candidate.as_ref();
    let irreversible = candidate.and_then(|it| it.irreversible.as_deref());
    let current = list.items.iter().find(|release| release.number == list.current);
    let departed = current.into_iter().flat_map(|release| &release.departed_servers);
    ReleaseList {
        name: list.name.clone(),
        items: list.items.iter().map(|release| read_release(list, release)).collect(),
        current: (list.current > 0).then_some(list.current),
        departed: departed.map(|name| shorten_member(&list.project, name).to_owned()).collect(),
        has_all_departed: current
            .is_some_and(|it| it.server_count > 0 && it.departed_servers.len() == it.server_count as usize),
        rehearsals: list.rehearsals.iter().map(read_rehearsal).collect(),
        is_prepared: candidate.is_some_and(|it| it.is_prepared),
        awaits_backup: candidate.is_some_and(|it| it.awaits_backup),
        irreversible: irreversible.map(|service| shorten_member(&list.project, service).to_owned()),
    }
}

fn read_rehearsal(rehearsal: &proto::ReleaseRehearsal) -> ListedRehearsal {
    ListedRehearsal {
        release: (rehearsal.release > 0).then_some(rehearsal.release),
        is_running: rehearsal.is_running,
        has_failed: rehearsal.failure.is_some(),
        has_warnings: rehearsal.has_warnings,
        outcome: crate::change_words::describe_rehearsal(rehearsal),
        findings: rehearsal.findings.clone(),
    }
}

fn read_release(list: &ListReleasesResponse, release: &ProjectRelease) -> ListedRelease {
    let restores = release.restores.map(|number| format!("back to {number}: ")).unwrap_or_default();
    let summaries = summarize_release(&list.project, &release.changes);
    let later = note_later_changes(&list.project, release);
    ListedRelease {
        number: release.number,
        fate: match release.fate() {
            proto::ReleaseFate::Unspecified => None,
            proto::ReleaseFate::Running => Some(ReleaseFate::Running),
            proto::ReleaseFate::Done => Some(ReleaseFate::Done),
            proto::ReleaseFate::Held => Some(ReleaseFate::Held),
            proto::ReleaseFate::Reverted => Some(ReleaseFate::TakenBack),
            proto::ReleaseFate::Replaced => Some(ReleaseFate::Replaced),
        },
        finished_steps: release.finished_steps.iter().filter_map(|name| name.parse().ok()).collect(),
        at: WallMs(release.at_ms),
        by: release.by.clone(),
        commit: release.commit.clone(),
        restores: release.restores,
        fitting_backup: release.fitting_backup.clone(),
        failure: release.failure.clone(),
        failed_service: release.failed_service.as_ref().and_then(|service| service.parse().ok()),
        summaries: summaries
            .iter()
            .zip(later)
            .map(|(summary, later)| format!("{restores}{summary} {later}").trim().to_owned())
            .collect(),
        members: list_members(list, release),
    }
}

/// Returns a long and a short note on what was changed while the release was current.
fn note_later_changes(project: &str, release: &ProjectRelease) -> [String; 2] {
    summarize_release(project, &release.later_changes).map(|summary| {
        if !release.later_changes.is_empty() {
            format!("(changed later: {summary})")
        } else if release.may_include_later_changes {
            "(may include later changes)".to_owned()
        } else {
            String::new()
        }
    })
}

fn list_members(list: &ListReleasesResponse, release: &ProjectRelease) -> Vec<ReleasedService> {
    let to_member = |name: &str, turn: Option<ReleaseTurn>, is_step: bool| {
        let is_owner = ServiceName::find_stack_in(name).is_some();
        let label = if is_owner { "volumes" } else { shorten_member(&list.project, name) };
        Some(ReleasedService { service: name.parse().ok()?, label: label.to_owned(), turn, is_step })
    };
    let Some(candidate) = list.candidate.as_ref().filter(|it| it.number == release.number) else {
        let changed = release.changes.chunk_by(|one, other| one.service == other.service);
        return changed.filter_map(|changes| to_member(&changes[0].service, None, false)).collect();
    };
    let members = candidate.members.iter().filter_map(|member| {
        let turn = match member.turn() {
            proto::ReleaseTurn::Begun => ReleaseTurn::Begun,
            proto::ReleaseTurn::Through => ReleaseTurn::Through,
            _ => ReleaseTurn::Waiting,
        };
        to_member(&member.service, Some(turn), member.is_step)
    });
    members.collect()
}

fn describe_shortly(change: &FieldChange) -> String {
    let [old, new] = quorate_paint::format::shorten_changed_lists(&change.old, &change.new);
    describe_change(&FieldChange { old, new, ..change.clone() })
}

/// Returns each line of a canonical service file after the name of its service.
fn name_lines(file: &str) -> Vec<(&str, String)> {
    let mut service = "";
    let mut lines = Vec::new();
    for line in file.lines() {
        service = line.strip_prefix("name: ").unwrap_or(service);
        lines.push((service, line.to_owned()));
    }
    lines
}

fn compare_files(old: &str, new: &str) -> Vec<FileDiffLine> {
    let old_lines = Vec::from_iter(old.lines());
    let new_lines = Vec::from_iter(new.lines());
    let hunks = TextDiff::configure()
        .timeout(DIFF_TIMEOUT)
        .diff_slices(&old_lines, &new_lines)
        .grouped_ops(CONTEXT_LINES);
    let old = name_lines(old);
    let new = name_lines(new);
    let mut lines = Vec::new();
    for hunk in hunks {
        let changed = hunk.iter().filter(|part| part.tag() != DiffTag::Equal);
        let mut texts = changed.flat_map(|part| old[part.old_range()].iter().chain(&new[part.new_range()]));
        let first = texts.find(|(_, text)| text != "---");
        lines.extend(first.map(|(service, _)| FileDiffLine::Heading(service.trim_matches('"').to_owned())));
        for part in &hunk {
            let before = old[part.old_range()].iter().map(|(_, text)| text.clone());
            if part.tag() == DiffTag::Equal {
                lines.extend(before.map(FileDiffLine::Same));
            } else {
                lines.extend(before.map(FileDiffLine::Removed));
                lines.extend(new[part.new_range()].iter().map(|(_, text)| FileDiffLine::Added(text.clone())));
            }
        }
    }
    if lines.len() > MAX_DIFF_LINES {
        let rest = lines.split_off(MAX_DIFF_LINES).len();
        lines.push(FileDiffLine::Heading(format!("{rest} more lines are not shown")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, diff_services, parse_service};

    use super::*;

    #[test]
    fn a_changed_variable_is_shown_in_the_words_of_its_file() {
        let [old, new] = [1, 2].map(|number| {
            let text = format!(
                "name: shop-web\nspec: {{command: [/bin/v{number}], environment: {{KEY: '${{PASSWORD}}@{number}'}}}}"
            );
            parse_service(&text, &SpecDefaults::default()).unwrap()
        });
        let changes = Vec::from_iter(diff_services(&old, &new).into_iter().map(|change| FieldChange {
            service: "shop-web".to_owned(),
            path: change.path,
            old: change.old.unwrap_or_default(),
            new: change.new.unwrap_or_default(),
            by_hand: false,
        }));
        let described = Vec::from_iter(changes.iter().map(describe_shortly));
        let items = vec![ProjectRelease { later_changes: changes.clone(), changes, ..Default::default() }];
        let list = read_list(&ListReleasesResponse { items, ..Default::default() });
        assert!(list.items[0].summaries[1].ends_with("(changed later: shop-web)"), "{list:?}");
        let file = compare_files(&old.to_yaml(), &new.to_yaml());
        assert_eq!(file[0], FileDiffLine::Heading("shop-web".to_owned()));
        for shown in [format!("{described:?}"), format!("{file:?}")] {
            assert!(shown.contains("${PASSWORD}@2") && shown.contains("/bin/v2"), "{shown}");
        }
    }
}
