//! `quorate versions` for a project: lists, compares and prints its releases.

use quorate_cockpit::change_words::{
    change_lines, describe_rehearsal, name_fate, name_state, summarize_release, word_changes,
};
use quorate_model::event_kinds::DeployCause;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{FieldChange, ListReleasesRequest, ListReleasesResponse, ProjectRelease};
use serde_json::{Value, json};

use super::fetch::request_releases;
use crate::client::ApiClient;
use crate::output_format::{OutputFormat, print, print_json};
use crate::report::change_json;
use crate::table::{TextTable, format_time};

/// If the changes are longer than this, the list shows only their services and new images; `--diff` shows the rest.
const MAX_CHANGES_WIDTH: usize = 70;

/// The service that owns a project's volumes. Its name also means the whole project.
#[derive(Clone, Copy)]
pub(crate) struct StackOwner {
    pub(crate) instances: usize,
}

/// Returns false, and prints nothing, if the name means no project, or an owner that has versions but no releases.
pub(crate) async fn show_releases(
    client: &mut ApiClient,
    (name, owner): (&str, Option<StackOwner>),
    show: Option<Option<u64>>,
    diff: &[u64],
) -> Result<bool, ApiError> {
    let mut request = ListReleasesRequest { project: name.to_owned(), ..Default::default() };
    let mut fetched = request_releases(client, request.clone()).await;
    if fetched.as_ref().is_err_and(|error| error.code == ErrorCode::NoQuorum) {
        request.local = true;
        fetched = request_releases(client, request.clone()).await;
    }
    let list = match fetched {
        Err(error) if matches!(error.code, ErrorCode::NotFound | ErrorCode::Usage) => return Ok(false),
        fetched => fetched?,
    };
    if list.items.is_empty() && owner.is_some() {
        return Ok(false);
    }
    request.brief = true;
    let (text, json) = if let Some(number) = show {
        let number = number.unwrap_or_else(|| list.candidate.as_ref().map_or(list.current, |it| it.number));
        let spec =
            request_releases(client, ListReleasesRequest { show: Some(number), ..request }).await?.spec;
        (spec.clone(), json!({"version": number, "spec": spec}))
    } else if let Some(from) = diff.first() {
        (request.diff_from, request.diff_to) = (Some(*from), diff.get(1).copied().unwrap_or(0));
        let changes = request_releases(client, request).await?.changes;
        let lines = change_lines(&word_changes(&list.project, &changes));
        let text = if lines.is_empty() { "nothing differs".to_owned() } else { lines.join("\n") };
        (text + "\n", json!({"changes": Vec::from_iter(changes.iter().map(change_json))}))
    } else {
        let items = Vec::from_iter(list.items.iter().map(|release| {
            let running = owner.filter(|_| release.number == list.current);
            let item = release_json(release, running.map_or(0, |owner| owner.instances));
            add_rehearsal(item, &list, release.number)
        }));
        let current = (list.current > 0).then_some(list.current);
        let answer = json!({"revision": list.revision, "current": current, "items": items});
        (format_releases(&list), add_rehearsal(answer, &list, 0))
    };
    if client.output == OutputFormat::Json {
        print_json(&json)?;
    } else {
        print(&text)?;
    }
    Ok(true)
}

/// A release has every field of a service's version, because `shop.stack` had versions before it had releases.
fn release_json(release: &ProjectRelease, instances: usize) -> Value {
    let cause = if release.restores.is_some() { DeployCause::Rollback } else { DeployCause::Deploy };
    json!({
        "version": release.number,
        "instances": instances,
        "cause": cause.to_string(),
        "image": null,
        "fate": name_fate(release.fate()),
        "at": release.at_ms,
        "by": release.by,
        "commit": release.commit,
        "restores": release.restores,
        "backup": release.backup,
        "failure": release.failure,
        "changes": Vec::from_iter(release.changes.iter().map(change_json)),
        "later_changes": Vec::from_iter(release.later_changes.iter().map(change_json)),
        "may_include_later_changes": release.may_include_later_changes,
    })
}

fn add_rehearsal(mut object: Value, list: &ListReleasesResponse, release: u64) -> Value {
    if let Some(it) = list.rehearsals.iter().find(|rehearsal| rehearsal.release == release) {
        object["rehearsal"] = json!({
            "at": it.at_ms, "took_ms": it.took_ms, "is_running": it.is_running, "has_warnings": it.has_warnings,
            "findings": it.findings, "failure": it.failure,
        });
    }
    object
}

/// Only the newest rehearsal has its findings listed, since they would bury the table otherwise.
fn format_rehearsals(list: &ListReleasesResponse) -> String {
    let mut lines = Vec::new();
    for (position, rehearsal) in list.rehearsals.iter().enumerate() {
        let subject = match rehearsal.release {
            0 => format!("the rehearsal of {}", format_time(rehearsal.at_ms)),
            number => format!("release {number}: its rehearsal"),
        };
        lines.push(format!("{subject} {}\n", describe_rehearsal(rehearsal)));
        lines.extend(rehearsal.findings.iter().filter(|_| position == 0).map(|line| format!("  {line}\n")));
    }
    lines.concat()
}

fn summarize_changes(project: &str, changes: &[FieldChange]) -> String {
    let [whole, short] = summarize_release(project, changes);
    if whole.len() <= MAX_CHANGES_WIDTH { whole } else { short }
}

fn format_releases(list: &ListReleasesResponse) -> String {
    let mut table = TextTable::new(["RELEASE", "STATE", "TIME", "BY", "COMMIT", "CHANGES"]);
    let mut notes = String::new();
    for release in &list.items {
        let state = name_state(list, release);
        let restores = release.restores.map(|number| format!("back to {number}: ")).unwrap_or_default();
        table.add_row([
            release.number.to_string(),
            state.to_owned(),
            format_time(release.at_ms),
            release.by.clone(),
            release.commit.clone().unwrap_or_default(),
            restores + &summarize_changes(&list.project, &release.changes),
        ]);
        for line in change_lines(&word_changes(&list.project, &release.later_changes)) {
            notes.push_str(&format!("changed after release {}: {line}\n", release.number));
        }
        if release.may_include_later_changes {
            notes.push_str(&format!("release {} may include later changes\n", release.number));
        }
        if let Some(because) = &release.failure {
            notes.push_str(&format!("release {}: {because}\n", release.number));
        }
    }
    if let Some(step) = list.candidate.as_ref().and_then(|it| it.running_step.as_ref()) {
        notes.push_str(&format!("the step {step} is running\n"));
    }
    notes.push_str(&format_rehearsals(list));
    table.render("no release is recorded yet; the next deploy that changes the project records one") + &notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_summary_names_the_new_image_once() {
        let changes = ["shop-cron", "shop-web"].map(|service| {
            let [service, path, old, new] =
                [service, "spec.image", "\"localhost/app:v1\"", "\"localhost/app:v2\""].map(str::to_owned);
            FieldChange { service, path, old, new, by_hand: false }
        });
        assert_eq!(summarize_changes("shop", &changes), "cron, web (app:v2)");
    }
}
