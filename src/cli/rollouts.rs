//! Versions of a service, the way back to one, and what is done with a running rollout.

use clap::{Args, Subcommand};
use quorate_core::command::RolloutAction;
use quorate_core::spec::{FieldChange, ServiceSpec, diff_services};
use quorate_core::view::{ClusterView, VersionView};
use serde_json::{Value, json};

use super::actions::{report_write, write_call};
use super::client::ApiClient;
use super::deploy::report_deploy;
use super::table::{TextTable, format_time};
use super::wait::{WaitArgs, WaitGoal};
use super::{parse_service_name, show};
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::service_service_client::ServiceServiceClient;
use crate::api::proto::{RollBackServiceRequest, SteerRolloutRequest, WriteOptions};
use crate::output_format::{OutputFormat, print, print_json};

/// Longer changes are named in the list, and shown by `--diff`.
const MAX_CHANGES_WIDTH: usize = 70;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate versions web
  quorate versions web --diff 3 5
  quorate versions web --show 3 > web.yaml")]
pub(super) struct VersionsArgs {
    /// Name of the service
    #[arg(value_parser = parse_service_name)]
    service: String,
    /// What differs between two versions, or between one and the newest
    #[arg(long, value_name = "VERSION", num_args = 1..=2, action = clap::ArgAction::Set, value_parser = parse_version)]
    diff: Vec<u64>,
    /// Print one version as a service file
    #[arg(long, value_name = "VERSION", conflicts_with = "diff", value_parser = parse_version)]
    show: Option<u64>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate rollback web --wait
  quorate rollback web --to 3 --dry-run

The number of instances stays. The way back waits for no canary, approval or maintenance window.")]
pub(super) struct RollbackArgs {
    #[command(flatten)]
    target: RolloutTarget,
    /// As `quorate versions` shows it; the last good one by default
    #[arg(long, value_name = "VERSION", value_parser = parse_version)]
    to: Option<u64>,
}

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  quorate rollout promote web --wait
  quorate rollout undo web --dry-run")]
pub(super) enum RolloutCommand {
    /// Replace no further instance
    Pause {
        /// Name of the service
        #[arg(value_parser = parse_service_name)]
        service: String,
    },
    /// Go on after a pause
    Resume(RolloutTarget),
    /// Wait no longer: for the maintenance window, for its turn in the group, or for the canaries
    Promote(RolloutTarget),
    /// Go back to the last good version, with all of its group that were deployed with it
    Undo(RolloutTarget),
}

#[derive(Debug, Args)]
pub(super) struct RolloutTarget {
    /// Name of the service
    #[arg(value_parser = parse_service_name)]
    service: String,
    #[command(flatten)]
    wait: WaitArgs,
}

fn parse_version(text: &str) -> Result<u64, String> {
    text.trim_start_matches(['v', 'V'])
        .parse()
        .map_err(|_| "write its number, as `quorate versions` shows it".to_owned())
}

impl RollbackArgs {
    pub(super) fn to_request(&self, options: Option<WriteOptions>) -> RollBackServiceRequest {
        RollBackServiceRequest { service: self.target.service.clone(), to: self.to, options }
    }
}

impl RolloutCommand {
    pub(super) fn to_request(&self, options: Option<WriteOptions>) -> SteerRolloutRequest {
        let (action, service) = match self {
            Self::Pause { service } => (RolloutAction::Pause, service),
            Self::Resume(it) => (RolloutAction::Resume, &it.service),
            Self::Promote(it) => (RolloutAction::Promote, &it.service),
            Self::Undo(it) => (RolloutAction::Undo, &it.service),
        };
        SteerRolloutRequest { service: service.clone(), action: action.name().to_owned(), options }
    }
}

pub(super) async fn roll_back_service(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &RollbackArgs,
) -> Result<(), ApiError> {
    let RolloutTarget { service, wait } = &args.target;
    let answer = write_call!(
        client,
        ServiceServiceClient::roll_back_service,
        args.to_request(Some(client.write_options()))
    )?;
    report_deploy(client, output, &format!("rolling {service} back"), vec![service.clone()], answer, wait)
        .await
}

pub(super) async fn steer_rollout(
    client: &mut ApiClient,
    output: OutputFormat,
    command: &RolloutCommand,
) -> Result<(), ApiError> {
    let request = command.to_request(Some(client.write_options()));
    let answer = write_call!(client, ServiceServiceClient::steer_rollout, request.clone())?;
    let (done, target) = match command {
        RolloutCommand::Pause { .. } => ("paused", None),
        RolloutCommand::Resume(it) => ("resumed", Some(it)),
        RolloutCommand::Promote(it) => ("promoted", Some(it)),
        RolloutCommand::Undo(it) => ("undoing", Some(it)),
    };
    let wait = target.map(|it| (&it.wait, WaitGoal::Services(vec![it.service.clone()])));
    report_write(client, output, &format!("{done} the rollout of {}", request.service), answer, wait).await
}

fn spec_of<'a>(service: &'a ServiceSpec, version: &'a VersionView) -> &'a ServiceSpec {
    version.spec.as_deref().unwrap_or(service)
}

fn changes_json(changes: &[FieldChange]) -> Value {
    changes.iter().map(|it| json!({"path": it.path, "old": it.old, "new": it.new})).collect()
}

pub(super) async fn show_versions(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &VersionsArgs,
) -> Result<(), ApiError> {
    let (view, name) = (show::fetch_any_view(client, false).await?.view, &args.service);
    let service = name.parse().ok().and_then(|name| view.find_deployments(&name));
    let (service, versions) = service.ok_or_else(|| {
        ApiError::new(ErrorCode::NotFound, format!("no service {name:?}"), "see `quorate services`")
    })?;
    let find_spec = |number: u64| {
        let found =
            versions.iter().find(|known| known.version.0 == number).map(|known| spec_of(service, known));
        found.ok_or_else(|| {
            ApiError::new(
                ErrorCode::NotFound,
                format!("version {number} of {name} is not remembered"),
                format!("see `quorate versions {name}`"),
            )
        })
    };
    let (text, json) = if let Some(number) = args.show {
        let text = find_spec(number)?.to_yaml();
        (text.clone(), json!({"version": number, "spec": text}))
    } else if let Some(from) = args.diff.first() {
        let changes =
            diff_services(find_spec(*from)?, args.diff.get(1).map_or(Ok(service), |to| find_spec(*to))?);
        let lines = changes.iter().map(|change| format!("{change}\n"));
        (
            if changes.is_empty() { "nothing differs\n".to_owned() } else { lines.collect() },
            json!({"changes": changes_json(&changes)}),
        )
    } else {
        list_versions(&view, service, versions)
    };
    if output == OutputFormat::Json { print_json(&json) } else { print(&text) }
}

/// For people and for scripts.
fn list_versions(view: &ClusterView, service: &ServiceSpec, versions: &[VersionView]) -> (String, Value) {
    let (mut table, mut items) =
        (TextTable::new(["VERSION", "INSTANCES", "TIME", "BY", "CAUSE", "CHANGES"]), Vec::new());
    for (at, it) in versions.iter().enumerate() {
        let before = versions.get(at + 1).map(|before| spec_of(service, before));
        let changes = before.map(|before| diff_services(before, spec_of(service, it))).unwrap_or_default();
        // Scaling makes a row of the same number.
        let is_newest = at == 0 || versions[at - 1].version != it.version;
        let placed = view.instances.values().filter(|one| one.service == service.name && one.node.is_some());
        let instances = placed.filter(|one| is_newest && one.version == it.version).count();
        let mut summary = changes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        if summary.len() > MAX_CHANGES_WIDTH {
            summary = changes.iter().map(|change| change.path.as_str()).collect::<Vec<_>>().join(", ");
        }
        table.add_row([
            it.version.to_string(),
            instances.to_string(),
            format_time(it.at.0),
            it.by.clone(),
            it.cause.clone(),
            summary,
        ]);
        items.push(json!({
            "version": it.version,
            "instances": instances,
            "at": it.at,
            "by": it.by,
            "cause": it.cause,
            "changes": changes_json(&changes),
        }));
    }
    let rollback = view.services.get(&service.name).and_then(|it| it.rollout.as_ref()?.rollback.as_ref());
    let note = rollback.map(|it| format!("{}\n", it.sentence)).unwrap_or_default();
    (table.render("") + &note, json!({"revision": view.revision, "items": items}))
}
