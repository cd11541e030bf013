//! `quorate state`: where the data of instances are, and an operator's decision to start one on other data.

use std::io::{IsTerminal, Write};

use clap::{ArgGroup, Args};
use quorate_core::command::DataChange;
use quorate_core::ids::{NodeId, ServiceName, SlotId, Token};
use quorate_core::plan_report::{format_bytes, format_data_age};
use quorate_core::view::{ClusterView, DataCopyView, DataView, describe_data, list_ways_out};

use super::actions::{report_write, write_call};
use super::client::ApiClient;
use super::show;
use super::table::TextTable;
use super::wait::{WaitArgs, WaitGoal};
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::ChooseDataRequest;
use crate::api::proto::service_service_client::ServiceServiceClient;
use crate::output_format::{OutputFormat, print, print_json};

/// `status` names so many services, and counts the others.
const MAX_NAMED: usize = 10;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("decision").args(["use_copy", "empty", "keep"]).requires("subject")))]
#[command(after_help = "No decision erases anything: a folder that is in the way is put aside.

Examples:
  quorate state                          where the data of each instance are
  quorate state db/0                     every copy on every node, and what you can do
  quorate state db/0 --use-copy n2       start on the copy that n2 has
  quorate state db/0 --empty --confirm db/0
  quorate state db/0 --keep              keep the current data, and clear the mark")]
pub(super) struct StateArgs {
    /// A service or job, or one instance as SERVICE/ORDINAL
    subject: Option<String>,
    /// Start the instance on this copy instead of its newest data
    #[arg(long, value_name = "NODE[@GENERATION]", value_parser = parse_copy)]
    use_copy: Option<(NodeId, Option<Token>)>,
    /// Start the instance with an empty state folder
    #[arg(long)]
    empty: bool,
    /// Keep the current data and clear the mark, or withdraw a choice that is not carried out yet
    #[arg(long)]
    keep: bool,
    /// Confirm --use-copy or --empty with the instance's name, instead of being asked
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
    /// Does it change anything, or only show?
    pub(super) fn is_decision(&self) -> bool {
        self.use_copy.is_some() || self.empty || self.keep
    }

    pub(super) fn choose_output(&self, global: OutputFormat) -> OutputFormat {
        if self.json { OutputFormat::Json } else { global }
    }
}

pub(super) async fn run_state_command(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &StateArgs,
) -> Result<(), ApiError> {
    let output = args.choose_output(output);
    if args.is_decision() {
        return decide(client, output, args).await;
    }
    let seen = show::fetch_any_view(client, false).await?;
    let view = &seen.view;
    let rows = select_rows(view, args.subject.as_deref())?;
    match (output, &rows[..]) {
        (OutputFormat::Json, _) => print_json(&serde_json::json!({
            "revision": view.revision,
            "source": seen.source,
            "age_ms": seen.age_ms,
            "items": rows,
        })),
        (OutputFormat::Table, [one]) if args.subject.is_some() => print(&instance_text(view, one)),
        (OutputFormat::Table, _) => print(&(overview_table(view, &rows) + &status_lines(view))),
    }
}

fn select_rows<'a>(view: &'a ClusterView, subject: Option<&str>) -> Result<Vec<&'a DataView>, ApiError> {
    if view.cluster.max_loss.is_none() {
        let message = format!("{} runs a release before 0.6, which does not report where data are", view.me);
        return Err(ApiError::new(ErrorCode::Failed, message, "upgrade it, or ask another node"));
    }
    let Some(subject) = subject else { return Ok(view.data.values().map(AsRef::as_ref).collect()) };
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
        Some((spec, _)) if spec.state_dir.is_none() => {
            (format!("{service} has no state folder"), "add state.dir to its file if it stores data")
        }
        Some(_) if slot.is_none() => return Ok(rows),
        Some(_) => (format!("{subject} has no data: it has never started"), "see `quorate state`"),
    };
    Err(ApiError::new(ErrorCode::NotFound, message, remedy))
}

fn size_and_age(view: &ClusterView, copy: Option<&DataCopyView>) -> (String, String) {
    let size = copy.and_then(|copy| copy.bytes).map(format_bytes);
    let age = copy.and_then(|copy| copy.written_at).map(|at| format_data_age(at, view.at));
    (size.unwrap_or_default(), age.unwrap_or_default())
}

fn overview_table(view: &ClusterView, rows: &[&DataView]) -> String {
    let mut table =
        TextTable::new(["INSTANCE", "NODE", "SIZE", "WRITTEN", "MAX LOSS", "OTHER COPIES", "NOTES"]);
    for data in rows {
        let (size, age) = size_and_age(view, data.newest_copy());
        let mut others: Vec<&str> = data.other_copies().map(|copy| copy.node.as_str()).collect();
        others.sort_unstable();
        others.dedup();
        let notes = [
            data.waits.then(|| "WAITS for its data".to_owned()),
            data.newest_copy().filter(|_| !data.waits).and_then(describe_trouble).map(str::to_owned),
            data.displaced.last().map(|displaced| displaced.describe()),
            data.choice.as_ref().map(|choice| choice.describe()),
        ];
        table.add_row([
            data.instance.clone(),
            data.node.iter().map(ToString::to_string).collect(),
            size,
            age,
            data.max_loss.to_string(),
            others.join(" "),
            notes.into_iter().flatten().collect::<Vec<_>>().join("; "),
        ]);
    }
    let hint = rows.iter().find(|data| data.is_unsettled());
    let hint = hint.map(|data| format!("\nto see what you can do: quorate state {}\n", data.instance));
    table.render("no data: no instance with state.dir has started yet") + &hint.unwrap_or_default()
}

fn describe_trouble(copy: &DataCopyView) -> Option<&'static str> {
    match (copy.reachable, copy.missing) {
        (false, _) => Some("out of reach"),
        (true, true) => Some("missing on its node"),
        (true, false) => None,
    }
}

fn instance_text(view: &ClusterView, data: &DataView) -> String {
    let instance = &data.instance;
    let wait = data.wait_reason.iter().map(|why| format!("{instance} waits for its data: {why}"));
    let lines =
        wait.chain(describe_data(data, view.at)).chain([format!("state.max_loss is {}", data.max_loss)]);
    let mut text: String = lines.map(|line| quorate_core::view::clean_line(&line) + "\n").collect();
    let mut table = TextTable::new(["NODE", "GENERATION", "KIND", "SIZE", "WRITTEN", "NOTES", "FOLDER"]);
    for copy in &data.copies {
        let (size, age) = size_and_age(view, Some(copy));
        let notes: Vec<&str> =
            copy.aside.then_some("put aside").into_iter().chain(describe_trouble(copy)).collect();
        let (kind, path) = (copy.kind.name().to_owned(), copy.path.clone().unwrap_or_default());
        table.add_row([
            copy.node.to_string(),
            copy.generation.clone(),
            kind,
            size,
            age,
            notes.join(", "),
            path,
        ]);
    }
    text += &format!("\n{}\nwhat you can do:\n", table.render("no folder yet"));
    if let Some(lost) = data.newest_copy().filter(|copy| data.waits && !copy.reachable) {
        text += &format!("  wait\n      it starts with all its data when {} is back\n", lost.node);
    }
    let ways = list_ways_out(data, view.at).into_iter();
    text.extend(ways.map(|way| format!("  {}\n      {}\n", way.command, way.outcome)));
    text
}

/// For `status`: the services that only the cluster's setting lets start without their data.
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

/// A decision with the data that it is about.
struct Decision<'a> {
    data: &'a DataView,
    change: DataChange,
    /// What the instance will start on, unless it keeps its data.
    start: Option<String>,
}

impl<'a> Decision<'a> {
    fn read(view: &'a ClusterView, args: &StateArgs) -> Result<Self, ApiError> {
        let subject = args.subject.as_deref().unwrap_or_default();
        let data = match select_rows(view, Some(subject))?[..] {
            [one] => one,
            [] => return Err(ApiError::new(ErrorCode::NotFound, format!("{subject} has no data yet"), "")),
            [first, ..] => {
                let message = format!("{subject} has the data of several instances");
                return Err(ApiError::new(
                    ErrorCode::Usage,
                    message,
                    format!("name one, such as {}", first.instance),
                ));
            }
        };
        let (change, start) = match &args.use_copy {
            Some((node, generation)) => {
                let copy = find_copy(data, node, *generation)?;
                let change = DataChange::UseCopy { node: node.clone(), generation: copy.generation.parse()? };
                (change, Some(copy.describe(view.at)))
            }
            None if args.empty => (DataChange::StartEmpty, Some("an empty folder".to_owned())),
            None => (DataChange::KeepCurrent, None),
        };
        Ok(Self { data, change, start })
    }

    fn to_request(&self) -> ChooseDataRequest {
        ChooseDataRequest::for_change(self.data.instance.clone(), &self.change, None).unwrap_or_default()
    }
}

/// Without a generation, the node's most valuable copy is meant.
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
        ApiError::new(ErrorCode::NotFound, message, remedy)
    })
}

/// The request that a dry run asks about.
pub(super) async fn build_request(
    client: &mut ApiClient,
    args: &StateArgs,
) -> Result<ChooseDataRequest, ApiError> {
    Ok(Decision::read(&show::fetch_view(client, false).await?.view, args)?.to_request())
}

async fn decide(client: &mut ApiClient, output: OutputFormat, args: &StateArgs) -> Result<(), ApiError> {
    let view = show::fetch_view(client, false).await?.view;
    let decision = Decision::read(&view, args)?;
    let (data, instance) = (decision.data, &decision.data.instance);
    let what = match &decision.start {
        Some(start) => {
            let instead = data.newest_copy().map(|copy| format!(" instead of {}", copy.describe(view.at)));
            let what = format!("{instance} will start on {start}{}", instead.unwrap_or_default());
            confirm(instance, args.confirm.as_deref(), &what)?;
            what
        }
        None if data.choice.is_some() => format!("withdrew the choice of other data for {instance}"),
        None => format!("{instance} keeps its current data"),
    };
    let request = ChooseDataRequest { options: Some(client.write_options()), ..decision.to_request() };
    let answer = write_call!(client, ServiceServiceClient::choose_data, request)?;
    let goal = if args.keep { WaitGoal::None } else { WaitGoal::DataChosen(instance.clone()) };
    report_write(client, output, &what, answer, Some((&args.wait, goal))).await
}

/// Has the instance's name typed, since what it wrote last will be missing.
fn confirm(instance: &str, given: Option<&str>, what: &str) -> Result<(), ApiError> {
    let refuse = |why: String| {
        let remedy = format!("to confirm it without being asked, add --confirm {instance}");
        Err(ApiError::new(ErrorCode::Usage, format!("{why}; nothing was changed"), remedy))
    };
    match given {
        Some(name) if name == instance => return Ok(()),
        Some(name) => return refuse(format!("--confirm names {name}, but the instance is {instance}")),
        None if !std::io::stdin().is_terminal() => return refuse(format!("not confirmed that {what}")),
        None => {}
    }
    let (mut stderr, mut typed) = (std::io::stderr().lock(), String::new());
    let asked =
        write!(stderr, "{what}.\nA running instance is stopped for that. Type {instance} to confirm: ");
    match asked.and_then(|()| stderr.flush()).and_then(|()| std::io::stdin().read_line(&mut typed)) {
        Ok(_) if typed.trim() == instance => Ok(()),
        _ => refuse("not confirmed".to_owned()),
    }
}
