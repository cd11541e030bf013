//! Prints the result of a write or the plan of a dry run, and waits for the write to finish if `--wait` is given.

use std::sync::Arc;

use quorate_cockpit::change_words::{change_lines, word_changes};
use quorate_cockpit::command_line::with_cockpit;
use quorate_model::text::clean_line;
use quorate_proto as proto;
use quorate_proto::PlanResponse;
use quorate_proto::error::ApiError;
use quorate_view::Decision;
use serde_json::{Value, json};

use crate::choices::{add_decisions, format_decisions};
use crate::client::ApiClient;
use crate::output_format::{OutputFormat, print, print_json};
use crate::wait;
use crate::wait::{WaitArgs, WaitGoal};

/// The result of a write, as text and as JSON.
pub(super) struct WriteReport<'a> {
    /// The summary, such as `deployed web`.
    what: &'a str,
    /// Lines to print below the summary.
    details: Vec<String>,
    /// Additional keys for the JSON output.
    pub(super) json: Vec<(&'static str, Value)>,
}

impl<'a> WriteReport<'a> {
    /// The report of a write that concerns a list of services.
    pub(super) fn of_services(what: &'a str, answer: &proto::WriteResponse) -> Self {
        let services = answer.services.iter().map(|service| {
            let operation = (service.operation > 0).then_some(service.operation);
            json!({"name": service.name, "changed": service.changed, "operation": operation})
        });
        Self {
            what,
            details: change_lines(&answer.changes),
            json: vec![
                ("services", services.collect()),
                ("changes", answer.changes.iter().map(change_json).collect()),
            ],
        }
    }

    /// Like [`Self::of_services`], with the number of the release and in the words of the project's Compose file.
    pub(super) fn of_project(what: &'a str, project: &str, answer: &proto::WriteResponse) -> Self {
        let mut report = Self::of_services(what, answer);
        report.details = change_lines(&word_changes(project, &answer.changes));
        report.json.push(("release", json!((answer.release > 0).then_some(answer.release))));
        report
    }
}

impl<'a> From<&'a String> for WriteReport<'a> {
    fn from(what: &'a String) -> Self {
        Self { what, details: Vec::new(), json: Vec::new() }
    }
}

/// Prints the result of a write, then waits for it to finish if `--wait` was given.
pub(super) async fn report_write(
    client: &mut ApiClient,
    report: impl Into<WriteReport<'_>>,
    answer: proto::WriteResponse,
    wait: Option<(&WaitArgs, WaitGoal)>,
) -> Result<(), ApiError> {
    let WriteReport { what, details, json } = report.into();
    let operation = (answer.operation > 0).then_some(answer.operation);
    if client.output == OutputFormat::Json {
        let mut object = json!({
            "revision": answer.revision,
            "changed": answer.changed,
            "operation": operation,
            "notes": answer.notes,
        });
        for (key, value) in json {
            object[key] = value;
        }
        print_json(&object)?;
    } else {
        let by = operation.map(|id| format!(", operation {id}")).unwrap_or_default();
        let same = if answer.changed { "" } else { " (no change)" };
        let lines: String =
            details.iter().chain(&answer.notes).map(|line| format!("  {}\n", clean_line(line))).collect();
        print(&format!("{what}{same}: revision {}{by}\n{lines}", answer.revision))?;
    }
    match wait {
        Some((args, goal)) if args.wait => {
            let goal = match (goal, operation) {
                (WaitGoal::None, Some(id)) => WaitGoal::Operation(id),
                (goal, _) => goal,
            };
            wait::wait_for_goal(client, args, goal, answer.revision).await
        }
        _ => Ok(()),
    }
}

/// Prints the result and the changes of a deploy or a start, then waits for the services if `--wait` was given.
pub(super) async fn report_deploy(
    client: &mut ApiClient,
    what: &str,
    names: Vec<String>,
    answer: proto::WriteResponse,
    wait: &WaitArgs,
) -> Result<(), ApiError> {
    let report = WriteReport::of_services(what, &answer);
    report_write(client, report, answer, Some((wait, WaitGoal::Services(names)))).await
}

pub(super) fn print_plan(
    output: OutputFormat,
    plan: &PlanResponse,
    first_line: Option<&str>,
) -> Result<(), ApiError> {
    print_plan_with_choices(output, plan, first_line, &[])
}

/// Prints a plan below the tables of the decisions that its command would settle.
pub(super) fn print_plan_with_choices(
    output: OutputFormat,
    plan: &PlanResponse,
    first_line: Option<&str>,
    decisions: &[Arc<Decision>],
) -> Result<(), ApiError> {
    with_cockpit(|call| call.plan = Some(plan.clone()));
    let unless_empty = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    if output == OutputFormat::Json {
        let slots = plan
            .slots
            .iter()
            .map(|it| json!({"slot": it.slot, "from": unless_empty(&it.from), "to": unless_empty(&it.to)}));
        let mut object = json!({
            "revision": plan.revision,
            "changes": plan.changes.iter().map(change_json).collect::<Vec<_>>(),
            "actions": plan.actions,
            "waiting": plan.waiting,
            "notes": plan.notes,
            "slots": slots.collect::<Vec<_>>(),
            "worst_case_ms": plan.worst_case_ms,
            "tolerance": unless_empty(&plan.tolerance),
            "digest": unless_empty(&plan.digest),
            "meaning": plan.meaning,
        });
        if let Some(way_back) =
            plan.way_back.as_deref().and_then(|text| serde_json::from_str::<Value>(text).ok())
        {
            object["way_back"] = way_back;
        }
        add_decisions(&mut object, decisions);
        return print_json(&object);
    }
    let mut lines: Vec<String> =
        first_line.map(str::to_owned).into_iter().chain(change_lines(&plan.changes)).collect();
    lines.extend(plan.actions.iter().map(|action| format!("would: {action}")));
    lines.extend(plan.waiting.iter().map(|waiting| format!("would wait: {waiting}")));
    lines.extend(plan.notes.iter().chain(&unless_empty(&plan.tolerance)).map(|note| format!("note: {note}")));
    lines.extend(plan.describe_worst_case());
    let lines: Vec<String> = lines.iter().map(|line| clean_line(line)).collect();
    let binding = if plan.slots.is_empty() { String::new() } else { describe_binding(&plan.digest) };
    print(&format!("{}{}\n{binding}", format_decisions(decisions, &[], None), lines.join("\n")))
}

/// Returns the last line of a plan, which names its digest. Nodes of older releases send no digest.
pub(super) fn describe_binding(digest: &str) -> String {
    if digest.is_empty() {
        String::new()
    } else {
        format!("to apply this only if the plan is unchanged: --expect {digest}\n")
    }
}

pub(super) fn change_json(change: &proto::FieldChange) -> Value {
    json!({
        "service": change.service,
        "path": change.path,
        "old": change.old,
        "new": change.new,
        "by_hand": change.by_hand,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(service: &str, path: &str, old: &str, new: &str) -> proto::FieldChange {
        let [service, path, old, new] = [service, path, old, new].map(str::to_owned);
        proto::FieldChange { service, path, old, new, by_hand: false }
    }

    #[test]
    fn what_changes_is_told_service_by_service_and_what_was_set_by_hand_is_marked() {
        let scaled = proto::FieldChange { by_hand: true, ..change("web", "replicas", "3", "1") };
        let changes = [
            scaled,
            change("web", "spec.environment.RELEASE", "1", "2"),
            change("api", "service", "", "process x2, normal"),
            change("job", "stopped", "true", "false"),
            change("job", "labels.team", "", "shop"),
            change("job", "spec.environment.OLD", "yes", ""),
        ];
        assert_eq!(
            change_lines(&changes),
            [
                "web: replicas 3 -> 1 (scaled to 3 by hand; --keep-replicas keeps that number), environment RELEASE 1 -> 2",
                "api: new, process x2, normal",
                "job: starts again, label team shop (new), environment OLD yes (removed)",
            ]
        );
        let long = "x".repeat(200);
        let changes = [change("web", "spec.command", "a", &long), change("web", "priority", "low", "high")];
        assert_eq!(change_lines(&changes).len(), 2);
    }
}
