//! The commands that list a service's versions, roll it back, and control a rollout in progress.

use clap::{Args, Subcommand};
use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{FieldChange, ServiceSpec, diff_services};
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_proto::{RollBackServiceRequest, SteerRolloutRequest, ViewSelection};
use quorate_state::command::RolloutAction;
use quorate_view::{ClusterView, VersionView};
use serde_json::{Value, json};

use crate::args::parse_service_name;
use crate::client::ApiClient;
use crate::fetch::fetch_any_selection;
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::releases::fetch::find_releases;
use crate::releases::follow::{BegunRelease, wait_for_release};
use crate::releases::versions::{StackOwner, show_releases};
use crate::releases::with_data::roll_back_with_data;
use crate::report::{WriteReport, report_deploy, report_write};
use crate::stacks::{is_stack, list_running_members};
use crate::table::{TextTable, format_time};
use crate::wait::{WaitArgs, WaitGoal, wait_for_goal};

/// If the changes are longer than this, the list shows only their keys; `--diff` shows the values.
const MAX_CHANGES_WIDTH: usize = 70;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate versions web
  quorate versions web --diff 3 5
  quorate versions web --show > web.yaml     the current service file
  quorate versions web --show 3
  quorate versions shop                      the releases of a Compose project")]
pub struct VersionsArgs {
    /// Name of the service or project
    #[arg(value_parser = parse_service_name)]
    service: String,
    /// Compare two versions, or one version with the newest
    #[arg(long, value_name = "VERSION", num_args = 1..=2, action = clap::ArgAction::Set, value_parser = parse_version)]
    diff: Vec<u64>,
    /// Print the current service file, or that of an earlier version
    #[arg(long, value_name = "VERSION", conflicts_with = "diff", value_parser = parse_version)]
    show: Option<Option<u64>>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate rollback web --wait
  quorate rollback web --to 3 --dry-run
  quorate rollback shop            a whole Compose project, to its previous release
  quorate rollback shop --with-data --wait

A rollback keeps the current number of instances, and the current secrets of a project. It does not
wait for canaries, approval or a maintenance window.")]
pub struct RollbackArgs {
    #[command(flatten)]
    target: RolloutTarget,
    /// Version or release to roll back to, from `quorate versions`; by default the last good one
    #[arg(long, value_name = "VERSION", value_parser = parse_version)]
    to: Option<u64>,
    /// Also bring back the variables and secrets that a Compose project had then
    #[arg(long)]
    with_values: bool,
    /// Also restore the project's backup from before the undone release; this loses every write since
    #[arg(long)]
    with_data: bool,
    /// Skip the prompt of --with-data by repeating the project's name
    #[arg(long, value_name = "PROJECT", requires = "with_data")]
    confirm: Option<String>,
}

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  quorate rollout promote web --wait
  quorate rollout undo web --dry-run")]
pub enum RolloutCommand {
    /// Pause the rollout; no more instances are replaced
    Pause {
        /// Name of the service
        #[arg(value_parser = parse_service_name)]
        service: String,
    },
    /// Resume a paused rollout
    Resume(RolloutTarget),
    /// Continue the rollout without waiting for canaries, a maintenance window or other services in the group
    Promote(RolloutTarget),
    /// Roll back this service, and the services of its group that were updated in the same deploy
    Undo(RolloutTarget),
}

#[derive(Debug, Args)]
pub struct RolloutTarget {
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
    pub(super) fn to_change(&self) -> Change {
        Change::RollBack(self.to_request())
    }

    fn to_request(&self) -> RollBackServiceRequest {
        RollBackServiceRequest {
            service: self.target.service.clone(),
            to: self.to,
            with_values: self.with_values,
            with_data: self.with_data,
            ..Default::default()
        }
    }
}

impl RolloutCommand {
    pub(super) fn to_change(&self) -> Change {
        let (action, service) = match self {
            Self::Pause { service } => (RolloutAction::Pause, service),
            Self::Resume(it) => (RolloutAction::Resume, &it.service),
            Self::Promote(it) => (RolloutAction::Promote, &it.service),
            Self::Undo(it) => (RolloutAction::Undo, &it.service),
        };
        Change::Steer(SteerRolloutRequest {
            service: service.clone(),
            action: action.name().to_owned(),
            options: None,
        })
    }
}

pub(super) async fn roll_back_service(client: &mut ApiClient, args: &RollbackArgs) -> Result<(), ApiError> {
    let RolloutTarget { service, wait } = &args.target;
    if args.with_data {
        return roll_back_with_data(client, args.to_request(), args.confirm.as_deref(), wait).await;
    }
    let has_members = is_stack(client, service).await?;
    let answer = client.submit(args.to_change()).await?;
    if has_members || answer.release > 0 {
        let project = ServiceName::find_stack_in(service).unwrap_or(service);
        let (number, revision) = (answer.release, answer.revision);
        let as_release = if number > 0 { format!(", as release {number}") } else { String::new() };
        let what = format!("rolling {project} back{as_release}");
        report_write(client, WriteReport::of_project(&what, project, &answer), answer, None).await?;
        if !wait.wait {
            return Ok(());
        }
        let services = match find_releases(client, project).await? {
            Some(list) => list.services,
            None => list_running_members(client, service).await?,
        };
        return match number {
            0 => wait_for_goal(client, wait, WaitGoal::Services(services), revision).await,
            _ => wait_for_release(client, wait, BegunRelease { project, number, revision, services }).await,
        };
    }
    report_deploy(client, &format!("rolling {service} back"), vec![service.clone()], answer, wait).await
}

pub(super) async fn steer_rollout(client: &mut ApiClient, command: &RolloutCommand) -> Result<(), ApiError> {
    let answer = client.submit(command.to_change()).await?;
    let (done, service, target) = match command {
        RolloutCommand::Pause { service } => ("paused", service, None),
        RolloutCommand::Resume(it) => ("resumed", &it.service, Some(it)),
        RolloutCommand::Promote(it) => ("promoted", &it.service, Some(it)),
        RolloutCommand::Undo(it) => ("undoing", &it.service, Some(it)),
    };
    let wait = target.map(|it| (&it.wait, WaitGoal::Services(vec![it.service.clone()])));
    report_write(client, &format!("{done} the rollout of {service}"), answer, wait).await
}

fn spec_of<'a>(service: &'a ServiceSpec, version: &'a VersionView) -> &'a ServiceSpec {
    version.spec.as_deref().unwrap_or(service)
}

fn changes_json(changes: &[FieldChange]) -> Value {
    changes.iter().map(|it| json!({"path": it.path, "old": it.old, "new": it.new})).collect()
}

pub(super) async fn show_versions(client: &mut ApiClient, args: &VersionsArgs) -> Result<(), ApiError> {
    let view = fetch_any_selection(client, false, ViewSelection::of_services(&[&args.service])).await?.view;
    let name = &args.service;
    let service = name.parse().ok().and_then(|name| view.find_deployments(&name));
    if view.cluster.level >= FeatureLevel::V0_13 && !client.past.is_asked() {
        let may_be_project = service.is_none_or(|(spec, _)| spec.stack.is_some());
        let owner = service.map(|(spec, _)| {
            let placed = view.instances.values().filter(|one| one.service == spec.name && one.node.is_some());
            StackOwner { instances: placed.count() }
        });
        if may_be_project && show_releases(client, (name, owner), args.show, &args.diff).await? {
            return Ok(());
        }
        let group = service.and_then(|(spec, _)| spec.group.as_ref());
        if client.output == OutputFormat::Table
            && group.is_some_and(|group| group.as_str() == name)
            && matches!(find_releases(client, name).await, Ok(Some(_)))
        {
            print_note(&format!(
                "note: this is only the service {name}; `quorate versions {name}.stack` shows the whole project"
            ));
        }
    }
    let (service, versions) = service
        .ok_or_else(|| ApiError::not_found(format!("no service {name:?}"), "see `quorate services`"))?;
    let find_spec = |number: u64| {
        let found =
            versions.iter().find(|known| known.version.0 == number).map(|known| spec_of(service, known));
        found.ok_or_else(|| {
            ApiError::not_found(
                format!("version {number} of {name} is not remembered"),
                format!("see `quorate versions {name}`"),
            )
        })
    };
    let (text, json) = if let Some(number) = args.show {
        let text = number.map_or(Ok(service), find_spec)?.to_yaml();
        let number = number.or(versions.first().map(|newest| newest.version.0));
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
    if client.output == OutputFormat::Json { print_json(&json) } else { print(&text) }
}

/// Returns the list of versions as a table and as JSON.
fn list_versions(view: &ClusterView, service: &ServiceSpec, versions: &[VersionView]) -> (String, Value) {
    let mut table = TextTable::new(["VERSION", "INSTANCES", "TIME", "BY", "CAUSE", "CHANGES"]);
    let mut items = Vec::new();
    for (at, it) in versions.iter().enumerate() {
        let before = versions.get(at + 1).map(|before| spec_of(service, before));
        let changes = before.map(|before| diff_services(before, spec_of(service, it))).unwrap_or_default();
        // Scaling adds a row with the same version number.
        let is_newest = at == 0 || versions[at - 1].version != it.version;
        let placed = view.instances.values().filter(|one| one.service == service.name && one.node.is_some());
        let instances = placed.filter(|one| is_newest && one.version == it.version).count();
        let mut summary = changes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        if summary.len() > MAX_CHANGES_WIDTH {
            summary = changes.iter().map(|change| change.path.as_str()).collect::<Vec<_>>().join(", ");
        }
        let pin = spec_of(service, it).image_pin.as_deref();
        // A new tag or a first version shows no digest among its changes.
        let is_new_pin = before.is_none_or(|before| before.image_pin.as_deref() != pin);
        if let Some(pin) =
            pin.filter(|_| is_new_pin && changes.iter().all(|it| it.path != "spec.image_digest"))
        {
            let separator = if summary.is_empty() { "" } else { ", " };
            summary = format!("{summary}{separator}image_digest {}", pin.format_short());
        }
        table.add_row([
            it.version.to_string(),
            instances.to_string(),
            format_time(it.at.0),
            it.by.clone(),
            it.cause.to_string(),
            summary,
        ]);
        items.push(json!({
            "version": it.version,
            "instances": instances,
            "at": it.at,
            "by": it.by,
            "cause": it.cause.to_string(),
            "image": pin,
            "changes": changes_json(&changes),
        }));
    }
    let rollback = view.services.get(&service.name).and_then(|it| it.rollout.as_ref()?.rollback.as_ref());
    let note = rollback.map(|it| format!("{}\n", it.sentence)).unwrap_or_default();
    let mut json = json!({"revision": view.revision, "items": items});
    if service.stack.is_some() {
        // The name of a stack also asks for releases, and none is recorded yet.
        json["current"] = Value::Null;
    }
    (table.render("") + &note, json)
}
