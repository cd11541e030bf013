//! Deploys service files, and tells before and after what that changes.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_core::spec::{EXECUTORS, SpecDefaults, decode_text, parse_services};
use serde_json::{Value, json};

use super::actions::{WriteReport, report_write, write_call};
use super::deleted;
use super::wait::{WaitArgs, WaitGoal};
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto;
use crate::api::proto::service_service_client::ServiceServiceClient;
use crate::cli::client::ApiClient;
use crate::output_format::OutputFormat;

/// No spec file may be larger; the node refuses more too.
const MAX_SPEC_BYTES: u64 = 1024 * 1024;
/// What changes in a service stands in one line if it is no longer than this.
const MAX_LINE: usize = 110;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate deploy -f web.yaml
  quorate deploy -f web.yaml --wait --timeout 60s
  cat web.yaml | quorate deploy -f -

A file is deployed whole or not at all. With --wait the command ends with 0 when every instance is
healthy or has finished its work, and with 1 as soon as the new version turns out not to run.")]
pub(super) struct DeployArgs {
    #[command(flatten)]
    pub(super) file: FileArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate plan -f web.yaml")]
pub(super) struct PlanArgs {
    #[command(flatten)]
    pub(super) file: FileArgs,
}

#[derive(Debug, Args)]
pub(super) struct FileArgs {
    /// YAML or JSON, one service or several; `-` reads stdin
    #[arg(short, long)]
    file: PathBuf,
    /// Leave the number of instances of services that are there, whatever the file says
    #[arg(long)]
    keep_replicas: bool,
}

/// The text of a service file, whatever saved it.
pub(super) fn read_spec(file: &Path) -> Result<String, ApiError> {
    use std::io::Read;
    let unreadable = |error: std::io::Error| {
        ApiError::new(ErrorCode::Usage, format!("{} cannot be read: {error}", file.display()), "")
    };
    let mut bytes = Vec::new();
    let source: Box<dyn Read> = if file.as_os_str() == "-" {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(file).map_err(unreadable)?)
    };
    source.take(MAX_SPEC_BYTES + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > MAX_SPEC_BYTES {
        return Err(ApiError::new(
            ErrorCode::Usage,
            format!("{} is larger than {MAX_SPEC_BYTES} bytes", file.display()),
            "split it into several files",
        ));
    }
    let text = decode_text(&bytes)
        .map_err(|error| ApiError::new(ErrorCode::Usage, format!("{}: {error}", file.display()), ""))?;
    Ok(text.into_owned())
}

pub(super) async fn deploy_services(
    client: &mut ApiClient,
    output: OutputFormat,
    args: DeployArgs,
) -> Result<(), ApiError> {
    let DeployArgs { file: FileArgs { file, keep_replicas }, wait } = args;
    let spec = read_spec(&file)?;
    deleted::tell_left_data(client, output, &guess_names(&spec)).await?;
    let options = Some(client.write_options());
    let answer = write_call!(
        client,
        ServiceServiceClient::deploy_service,
        proto::DeployServiceRequest { spec: spec.clone(), options: options.clone(), keep_replicas }
    )?;
    let mut names: Vec<String> = answer.services.iter().map(|service| service.name.clone()).collect();
    if names.is_empty() {
        names = guess_names(&spec);
    }
    report_deploy(client, output, &format!("deployed {}", names.join(", ")), names, answer, &wait).await
}

/// The services of a file, as far as they can be told without the node: for what is said before it answers, and for a
/// node of release 0.1, whose answer does not name them.
fn guess_names(spec: &str) -> Vec<String> {
    let parsed = EXECUTORS.iter().find_map(|executor| {
        let defaults = SpecDefaults { executor: (*executor).to_owned(), ..SpecDefaults::default() };
        parse_services(spec, &defaults).ok()
    });
    parsed.unwrap_or_default().iter().map(|service| service.name.to_string()).collect()
}

/// Prints what a deploy or a start did, with its changes, and follows the services if that was asked for.
pub(super) async fn report_deploy(
    client: &mut ApiClient,
    output: OutputFormat,
    what: &str,
    names: Vec<String>,
    answer: proto::WriteResponse,
    wait: &WaitArgs,
) -> Result<(), ApiError> {
    let services = answer.services.iter().map(|service| {
        let operation = (service.operation > 0).then_some(service.operation);
        json!({"name": service.name, "changed": service.changed, "operation": operation})
    });
    let report = WriteReport {
        what,
        details: change_lines(&answer.changes),
        json: vec![
            ("services", services.collect()),
            ("changes", answer.changes.iter().map(change_json).collect()),
        ],
    };
    report_write(client, output, report, answer, Some((wait, WaitGoal::Services(names)))).await
}

pub(super) async fn plan_deploy(
    client: &mut ApiClient,
    output: OutputFormat,
    args: FileArgs,
) -> Result<(), ApiError> {
    let FileArgs { file, keep_replicas } = args;
    let spec = read_spec(&file)?;
    let plan = write_call!(
        client,
        ServiceServiceClient::plan_service,
        proto::DeployServiceRequest { spec: spec.clone(), options: None, keep_replicas }
    )?;
    super::dry_run::print_plan(output, &plan, plan.changes.is_empty().then_some("nothing changes"))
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

/// `web: replicas 3 -> 1, environment RELEASE 1 -> 2`; a line for each change where that gets too long.
pub(super) fn change_lines(changes: &[proto::FieldChange]) -> Vec<String> {
    let mut lines = Vec::new();
    for of_service in changes.chunk_by(|one, other| one.service == other.service) {
        let texts: Vec<String> = of_service.iter().map(describe_change).collect();
        let name = &of_service[0].service;
        let line = format!("{name}: {}", texts.join(", "));
        if line.chars().count() <= MAX_LINE || texts.len() == 1 {
            lines.push(line);
        } else {
            lines.extend(texts.iter().map(|text| format!("{name}: {text}")));
        }
    }
    lines
}

fn describe_change(change: &proto::FieldChange) -> String {
    let text = change.to_text();
    if change.by_hand && change.path == "replicas" {
        return format!("{text} (scaled to {} by hand; --keep-replicas leaves that)", change.old);
    }
    text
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
                "web: replicas 3 -> 1 (scaled to 3 by hand; --keep-replicas leaves that), environment RELEASE 1 -> 2",
                "api: new, process x2, normal",
                "job: starts again, label team shop (new), environment OLD yes (removed)",
            ]
        );
        let long = "x".repeat(MAX_LINE);
        let changes = [change("web", "spec.command", "a", &long), change("web", "priority", "low", "high")];
        assert_eq!(change_lines(&changes).len(), 2);
    }

    #[test]
    fn a_file_without_an_executor_names_its_services_too() {
        assert_eq!(guess_names("name: web\nspec: {image: nginx}"), ["web"]);
    }
}
