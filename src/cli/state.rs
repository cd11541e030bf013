//! `quorate state`: where the data of instances are, and an operator's decision to start one on other data.

use clap::{ArgGroup, Args};
use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{NodeId, ServiceName, SlotId, Token};
use quorate_model::job::format_utc;
use quorate_model::level::FeatureLevel;
use quorate_model::project_database::DatabaseVersion;
use quorate_model::stack_volumes::RestoreScope;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_proto::{ChooseDataRequest, ViewSelection, ViewTable};
use quorate_state::command::{DataChange, DatabaseAction, DatabaseChange};
use quorate_view::{ClusterView, DataCopyView, DataView};

use crate::backup_notes::list_restore_gaps;
use crate::backups::list_instance_backups;
use crate::client::ApiClient;
use crate::fetch::{fetch_any_selection, fetch_selection};
use crate::output_format::{OutputFormat, print, print_json};
use crate::releases::with_data::wait_for_release_on_data;
use crate::report::report_write;
use crate::restore_point::{RestorePoint, parse_restore_point};
use crate::state_confirm::{
    ERASURE_WARNING, confirm, describe_missing_proof, fetch_question, list_confirmed_volumes,
};
use crate::state_database::{describe_way_back, find_database_row};
use crate::state_restore::{await_download, list_warnings_since, refuse_unchecked_backups};
use crate::state_steps::{describe_mismatches, report_mismatches};
use crate::state_text::{instance_text, overview_table};
use crate::wait::{WaitArgs, WaitGoal};

/// `status` names this many services, and only counts the rest.
const MAX_NAMED: usize = 10;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("decision").args(["empty_database", "disown_database", "use_copy", "use_database", "restore", "empty", "keep", "erase_volume", "accept_steps"]).requires("subject")))]
#[command(
    after_help = "Only --erase-volume and --erase-first erase files. A replaced folder is kept, and `quorate deleted` lists it.
A replaced database is kept until --keep.

Examples:
  quorate state                          show which nodes hold each instance's data
  quorate state db/0                     list all copies of the data, and your options
  quorate state db/0 --use-copy n2       start the instance with the copy on n2
  quorate state db/0 --restore latest    start the instance with its newest backup
  quorate state shop --restore 2h --volume uploads
  quorate state db/0 --empty --confirm db/0
  quorate state db/0 --keep              keep the current data, and give up those left behind"
)]
pub struct StateArgs {
    /// A stack, service or job, or one instance as SERVICE/ORDINAL
    subject: Option<String>,
    /// Start the instance with the data stored on NODE, even if there is a newer copy
    #[arg(long, value_name = "NODE[@GENERATION]", value_parser = parse_copy)]
    use_copy: Option<(NodeId, Option<Token>)>,
    /// Restart a project on a replaced database that `quorate state PROJECT` lists, and keep its files as they are
    #[arg(long, value_name = "VERSION")]
    use_database: Option<DatabaseVersion>,
    /// Start the instance with this backup: an id that `quorate state INSTANCE` lists, latest, or the newest up to a time such as 2h or 2026-02-28T14:30
    #[arg(long, value_name = "BACKUP", value_parser = parse_restore_point)]
    restore: Option<RestorePoint>,
    /// Restore only this volume of a stack, and keep the others as they are; may be repeated
    #[arg(long, value_name = "NAME", requires = "restore", conflicts_with_all = ["use_copy", "empty", "keep", "erase_volume"])]
    volume: Vec<String>,
    /// Restore only the database of a project, and any volumes that --volume names
    #[arg(long, requires = "restore", conflicts_with_all = ["use_copy", "use_database", "empty", "keep", "erase_volume"])]
    database: bool,
    /// Let the volumes of a stack that the backup lacks start empty; a database that it lacks stays as it is
    #[arg(long, requires = "restore")]
    allow_empty: bool,
    /// If the backup does not fit beside the current data, back those up and erase them before the download
    #[arg(long, requires = "restore", conflicts_with_all = ["use_copy", "empty", "keep", "erase_volume"])]
    erase_first: bool,
    /// Also start the release of the project that the backup or the copy belongs to
    #[arg(long, requires = "decision", conflicts_with_all = ["empty", "keep", "erase_volume", "accept_steps", "use_database"])]
    with_release: bool,
    /// Erase a volume that no service of the stack uses any more
    #[arg(long, value_name = "NAME")]
    erase_volume: Option<String>,
    /// Start the instance with an empty state folder
    #[arg(long)]
    empty: bool,
    /// Accept the data now in use and clear the data loss alert; also cancels a pending --use-copy, --restore or --empty
    #[arg(long)]
    keep: bool,
    /// Let the release keep running on data that do not have its steps, and clear that alert
    #[arg(long)]
    accept_steps: bool,
    /// Let a project whose database is missing continue with an empty one
    #[arg(long)]
    empty_database: bool,
    /// Give up the database that a project's file no longer names; the server keeps it
    #[arg(long)]
    disown_database: bool,
    /// Skip the prompt of --use-copy, --restore or --empty by repeating the instance's name
    #[arg(long, value_name = "INSTANCE", requires = "decision")]
    confirm: Option<String>,
    /// Print JSON, as -o json does
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

fn parse_copy(text: &str) -> Result<(NodeId, Option<Token>), String> {
    let (node, generation) = text.split_once('@').map_or((text, None), |(node, rest)| (node, Some(rest)));
    let wrong =
        |_| "write a node, such as n2, or a copy as `quorate state` lists it, such as n2@1.42".to_owned();
    Ok((node.parse().map_err(wrong)?, generation.map(str::parse).transpose().map_err(wrong)?))
}

impl StateArgs {
    /// True if the command changes something instead of only showing data.
    pub(super) fn is_decision(&self) -> bool {
        self.use_copy.is_some()
            || self.use_database.is_some()
            || self.restore.is_some()
            || self.empty
            || self.keep
            || self.accept_steps
            || self.erase_volume.is_some()
            || self.find_database_action().is_some()
    }

    pub(super) fn find_database_action(&self) -> Option<(&str, DatabaseAction)> {
        let empty = self.empty_database.then_some(DatabaseAction::CreateEmpty);
        self.subject.as_deref().zip(empty.or(self.disown_database.then_some(DatabaseAction::Disown)))
    }

    fn list_implied_volumes(&self, view: &ClusterView, data: &DataView) -> Vec<String> {
        let given = self
            .confirm
            .as_deref()
            .filter(|_| self.restore.is_some() && self.volume.is_empty() && !self.database);
        list_confirmed_volumes(view, data, self.subject.as_deref(), given)
    }

    pub(super) fn choose_output(&self, global: OutputFormat) -> OutputFormat {
        if self.json { OutputFormat::Json } else { global }
    }
}

pub(super) async fn run_state_command(client: &mut ApiClient, args: &StateArgs) -> Result<(), ApiError> {
    client.output = args.choose_output(client.output);
    let output = client.output;
    if let Some(action) = args.find_database_action() {
        return crate::database_actions::decide(client, action, args.confirm.as_deref(), &args.wait).await;
    }
    if args.is_decision() {
        return decide(client, args).await;
    }
    let fetched = fetch_any_selection(client, false, select_subject(args)).await?;
    let view = &fetched.view;
    let rows = select_rows(view, args.subject.as_deref())?;
    match (output, &rows[..]) {
        (OutputFormat::Json, _) => print_json(&serde_json::json!({
            "revision": view.revision,
            "source": fetched.source,
            "age_ms": fetched.age_ms,
            "items": rows,
        })),
        (OutputFormat::Table, [one]) if args.subject.is_some() => print(&instance_text(view, one)),
        (OutputFormat::Table, [first, ..])
            if args.subject.is_some() && find_database_row(view, first).is_some() =>
        {
            print(
                &(overview_table(view, &rows)
                    + &list_instance_backups(view, first)
                    + &describe_mismatches(first)
                    + &describe_way_back(view, first)),
            )
        }
        (OutputFormat::Table, _) => print(&(overview_table(view, &rows) + &status_lines(view))),
    }
}

fn select_subject(args: &StateArgs) -> ViewSelection {
    ViewSelection {
        services: args.subject.iter().filter_map(|it| it.split('/').next()).map(str::to_owned).collect(),
        with_stacks: true,
        ..ViewSelection::of_tables(&[
            ViewTable::Nodes,
            ViewTable::Services,
            ViewTable::Jobs,
            ViewTable::Data,
            ViewTable::Instances,
        ])
    }
}

fn select_rows<'a>(view: &'a ClusterView, subject: Option<&str>) -> Result<Vec<&'a DataView>, ApiError> {
    if view.cluster.max_loss.is_none() {
        let message = format!("{} runs a release before 0.6, which does not report where data are", view.me);
        return Err(ApiError::failed(message, "upgrade it, or ask another node"));
    }
    let Some(subject) = subject else { return Ok(view.data.values().map(AsRef::as_ref).collect()) };
    let stack = subject.split('/').next().and_then(|name| view.find_stack_of(name));
    let subject = stack.map_or(subject, |owner| owner.name.as_str());
    let slot = subject.contains('/').then(|| subject.parse::<SlotId>()).transpose()?;
    let service: ServiceName =
        slot.as_ref().map_or_else(|| subject.parse(), |slot| Ok(slot.service.clone()))?;
    let is_meant = |row: &&DataView| slot.as_ref().is_none_or(|slot| row.instance == slot.to_string());
    let rows: Vec<&DataView> = view.data_of(&service).filter(is_meant).collect();
    let (message, remedy) = match view.find_deployments(&service) {
        _ if !rows.is_empty() => return Ok(rows),
        None => {
            (format!("there is no service or job {service}"), "see `quorate state` and `quorate deleted`")
        }
        Some((spec, _)) if spec.state.dir.is_none() => {
            (format!("{service} has no state folder"), "add state.dir to its file if it stores data")
        }
        Some(_) if slot.is_none() => return Ok(rows),
        Some(_) => (format!("{subject} has no data: it has never started"), "see `quorate state`"),
    };
    Err(ApiError::not_found(message, remedy))
}

/// Returns the line for `status` that names the services which may start without their data only because of the
/// cluster-wide setting.
pub(super) fn status_lines(view: &ClusterView) -> String {
    let endangered = view.list_endangered_services();
    let mut names: Vec<String> = endangered.iter().take(MAX_NAMED).map(ToString::to_string).collect();
    names.extend((endangered.len() > MAX_NAMED).then(|| format!("{} more", endangered.len() - MAX_NAMED)));
    if names.is_empty() {
        return String::new();
    }
    format!(
        "-- state.max_loss is all: after the loss of a node, {} would start elsewhere on an older copy or empty. To \
         have instances wait for their data: quorate settings set state.max_loss=0s\n",
        names.join(", ")
    )
}

/// An operator's decision, and the data that it applies to.
struct Decision<'a> {
    data: &'a DataView,
    change: DataChange,
    /// Describes the data that the instance will start on; `None` if it keeps its current data.
    start: Option<String>,
    with_release: bool,
}

impl<'a> Decision<'a> {
    fn read(view: &'a ClusterView, args: &StateArgs) -> Result<Self, ApiError> {
        let subject = args.subject.as_deref().unwrap_or_default();
        let rows = select_rows(view, Some(subject))?;
        let is_for_all = args.restore.is_some() || args.accept_steps || (args.keep && rows.len() > 1);
        let database = rows.first().and_then(|row| find_database_row(view, row)).filter(|_| is_for_all);
        let data = match database.map_or(rows, |row| vec![row])[..] {
            [one] => one,
            [] => return Err(ApiError::not_found(format!("{subject} has no data yet"), "")),
            [first, ..] => {
                let message = format!("{subject} has the data of several instances");
                return Err(ApiError::usage(message, format!("name one, such as {}", first.instance)));
            }
        };
        if let Some(version) = args.use_database {
            let start = Some(format!("the replaced database {version}, with its present files"));
            return Ok(Self {
                with_release: false,
                data,
                change: DataChange::ChangeDatabase(DatabaseChange::Use(version)),
                start,
            });
        }
        let (change, start) = match (&args.use_copy, args.restore) {
            (Some((node, generation)), _) => {
                let copy = find_copy(data, node, *generation)?;
                let change = DataChange::UseCopy { node: node.clone(), generation: copy.generation.parse()? };
                (change, Some(copy.describe(view.at)))
            }
            (None, Some(point)) => {
                choose_restore(view, data, args, point).map(|(change, start)| (change, Some(start)))?
            }
            (None, None) if args.accept_steps => (DataChange::AcceptSteps, None),
            (None, None) if args.empty => (DataChange::StartEmpty, Some("an empty folder".to_owned())),
            (None, None) => {
                (args.erase_volume.clone().map_or(DataChange::KeepCurrent, DataChange::EraseVolume), None)
            }
        };
        // An earlier node would ignore the flag, and change only the data.
        if args.with_release && view.cluster.level < FeatureLevel::V0_14 {
            let message = "--with-release needs a cluster whose upgrade to 0.14 is finished";
            return Err(ApiError::usage(message, "run `quorate version --finish-upgrade`"));
        }
        Ok(Self { data, change, start, with_release: args.with_release })
    }

    fn to_request(&self) -> ChooseDataRequest {
        let request = quorate_cockpit::messages::data_request(self.data.instance.clone(), &self.change);
        ChooseDataRequest { with_release: self.with_release, ..request.unwrap_or_default() }
    }
}

/// Returns the change, and describes the data that the instance will start on.
fn choose_restore(
    view: &ClusterView,
    data: &DataView,
    args: &StateArgs,
    point: RestorePoint,
) -> Result<(DataChange, String), ApiError> {
    let is_stack = view.find_stack_of(data.service.as_str()).is_some();
    let mut volumes = [args.volume.clone(), args.list_implied_volumes(view, data)].concat();
    volumes.extend(args.database.then(|| RestoreScope::DATABASE.to_owned()));
    let mut scope = RestoreScope {
        volumes: volumes.iter().cloned().collect(),
        allows_empty: args.allow_empty,
        until: None,
    };
    let mut own = data.list_backups().iter().filter(|backup| backup.other_cluster.is_none());
    let (wanted, if_latest) = match point {
        // While the instance has its data, its node may be backing up the very damage that is to be undone.
        RestorePoint::Backup(WantedBackup::Latest) if !data.may_have_newer_backups() => {
            own.next().map_or((WantedBackup::Latest, false), |newest| (WantedBackup::Id(newest.id), true))
        }
        RestorePoint::Backup(wanted) => (wanted, false),
        RestorePoint::Until(time) => {
            match data.choose_backup_until(time, view.at) {
                Some(backup) => {
                    refuse_unchecked_backups(data, (time, view.at), &backup.describe())?;
                    (WantedBackup::Id(backup.id), false)
                }
                // Its node also looks into the repositories that its services once had.
                None if is_stack => {
                    scope.until = Some(time);
                    (WantedBackup::Latest, false)
                }
                None => {
                    return Err(ApiError::not_found(
                        format!(
                            "this cluster has no backup of {} from {} or earlier",
                            data.instance,
                            format_utc(time)
                        ),
                        format!("see `quorate state {}`", data.instance),
                    ));
                }
            }
        }
    };
    let mut start = describe_backup(data, wanted)?;
    if let Some(time) = scope.until {
        start = format!("the newest backup up to {}", format_utc(time));
    }
    if !volumes.is_empty() {
        start = format!("{start} for only {}", volumes.join(", "));
    }
    if args.erase_first {
        return Ok((DataChange::RestoreErasing { wanted, if_latest, scope }, start));
    }
    Ok((DataChange::RestoreStack { wanted, if_latest, scope }, start))
}

/// The node that has the data looks for an id that is not listed, because another cluster may have made it since.
fn describe_backup(data: &DataView, wanted: WantedBackup) -> Result<String, ApiError> {
    let instance = &data.instance;
    if data.backups.is_none() {
        return Err(ApiError::not_found(
            format!("{} has no backups", data.service),
            "add state.backup to its file",
        ));
    }
    let backups = data.list_backups();
    match (wanted, backups.first()) {
        (WantedBackup::Latest, None) => Ok("the newest backup in its repository".to_owned()),
        (WantedBackup::Latest, Some(newest)) => Ok(format!("{} or a newer one", newest.describe())),
        (WantedBackup::Id(id), _)
            if !data.may_have_newer_backups() && backups.iter().all(|backup| backup.id != id) =>
        {
            Ok(wanted.describe())
        }
        (WantedBackup::Id(id), _) => {
            backups.iter().find(|it| it.id == id).map(|it| it.describe()).ok_or_else(|| {
                ApiError::not_found(
                    format!("{instance} has no backup {id}"),
                    format!("see `quorate state {instance}`"),
                )
            })
        }
    }
}

/// Finds a copy on this node. Without a generation, returns the node's most valuable copy.
fn find_copy<'a>(
    data: &'a DataView,
    node: &NodeId,
    generation: Option<Token>,
) -> Result<&'a DataCopyView, ApiError> {
    let is_meant = |copy: &&DataCopyView| {
        copy.node == *node && generation.is_none_or(|it| it.to_string() == copy.generation)
    };
    data.other_copies().find(is_meant).ok_or_else(|| {
        let instance = &data.instance;
        let message = match (data.newest_copy().filter(is_meant), generation) {
            (Some(_), _) => {
                format!("the copy on {node} holds the newest data of {instance}, which need no choice")
            }
            (None, Some(generation)) => {
                format!("{node} reports no copy of {instance} with generation {generation}")
            }
            (None, None) => format!("{node} reports no copy of the data of {instance}"),
        };
        let others: Vec<String> = data.other_copies().map(DataCopyView::name).collect();
        let remedy = match others.is_empty() {
            true => format!("no other copy is known; see `quorate state {instance}`"),
            false => format!("name one of: {}", others.join(", ")),
        };
        ApiError::not_found(message, remedy)
    })
}

/// Builds the request for a dry run, and the notes on what a restore does not bring back.
pub(super) async fn build_request(
    client: &mut ApiClient,
    args: &StateArgs,
) -> Result<(ChooseDataRequest, Vec<String>), ApiError> {
    let view = fetch_selection(client, false, select_subject(args)).await?.view;
    let decision = Decision::read(&view, args)?;
    Ok((decision.to_request(), list_restore_gaps(&view, decision.data, &decision.change)))
}

async fn decide(client: &mut ApiClient, args: &StateArgs) -> Result<(), ApiError> {
    let view = fetch_selection(client, false, select_subject(args)).await?.view;
    let decision = Decision::read(&view, args)?;
    let data = decision.data;
    let instance = &data.instance;
    let restores_database = args.restore.is_some() && find_database_row(&view, data).is_some();
    let gaps = list_restore_gaps(&view, data, &decision.change);
    let mut request = decision.to_request();
    let what = match &decision.start {
        None if args.accept_steps => format!("the data of {instance} stay as they are, and no step runs"),
        None if args.erase_volume.is_some() => {
            let what = format!(
                "the volume {} of {instance} will be erased",
                args.erase_volume.as_deref().unwrap_or_default()
            );
            confirm(
                instance,
                args.confirm.as_deref(),
                std::slice::from_ref(&what),
                "This cannot be undone.",
            )?;
            what
        }
        Some(start) => {
            let name = if restores_database { data.service.as_str() } else { instance.as_str() };
            let what = format!("{name} will get {start}");
            if args.list_implied_volumes(&view, data).is_empty() {
                let warning = match (restores_database, args.erase_first) {
                    (true, _) => "All its members are stopped for that, and their data are put aside.",
                    (false, true) => ERASURE_WARNING,
                    (false, false) => "A running instance is stopped for that.",
                };
                let mut given = args.confirm.as_deref();
                if restores_database {
                    given = given.map(|name| name.strip_suffix("/0").unwrap_or(name));
                }
                let mut lines = vec![format!("{name} will start on {start}")];
                if given.is_none() {
                    lines = fetch_question(client, &mut request, data).await?.unwrap_or(lines);
                }
                lines.extend(gaps.iter().cloned());
                confirm(name, given, &lines, warning)?;
            }
            what + &describe_missing_proof(&view, instance).filter(|_| !restores_database).unwrap_or_default()
        }
        None if data.choice.as_ref().is_some_and(|choice| choice.by != quorate_state::BY_RESTORE) => {
            format!("withdrew the choice of other data for {instance}")
        }
        None if data.would_erase_databases() => {
            // Whoever is just too late to cancel a restore must not erase the way back instead.
            let what =
                format!("{instance} keeps its current data, and its replaced databases will be erased");
            confirm(
                instance,
                args.confirm.as_deref(),
                std::slice::from_ref(&what),
                "This cannot be undone.",
            )?;
            what
        }
        None if data.is_reverted() => {
            format!("{instance} keeps its reverted data, and loses every write since the snapshot")
        }
        None => format!("{instance} keeps its current data"),
    };
    let mut answer = client.submit(Change::ChooseData(request)).await?;
    answer.notes.extend(gaps);
    if let DataChange::RestoreStack { wanted, .. } | DataChange::RestoreErasing { wanted, .. } =
        decision.change
    {
        await_download(
            client,
            &args.wait,
            &select_subject(args),
            (instance.as_str(), wanted),
            answer.revision,
        )
        .await?;
        answer.notes.extend(list_warnings_since(client, instance, answer.revision).await);
    }
    if decision.start.is_none() {
        return report_write(client, &what, answer, Some((&args.wait, WaitGoal::None))).await;
    }
    let revision = answer.revision;
    let goal = if restores_database { WaitGoal::DatabaseRestored } else { WaitGoal::DataChosen };
    report_write(client, &what, answer, Some((&args.wait, goal(instance.clone())))).await?;
    let outcome = if args.with_release && args.wait.wait {
        wait_for_release_on_data(client, &args.wait, data.service.stack_name(), revision).await
    } else {
        crate::stacks::wait_for_members(client, &args.wait, instance, revision).await
    };
    if args.wait.wait {
        report_mismatches(client, select_subject(args)).await?;
    }
    outcome
}
