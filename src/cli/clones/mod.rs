//! Deploys and deletes the clones of projects.
//!
//! The files are translated and checked as those of the original. The node derives the clone from the result, so that
//! nothing which a client sends can open the seal.

mod pages;
pub(crate) mod proof;
pub(crate) mod rehearsal;

use std::time::{Duration, Instant};

use clap::Args;
use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{Revision, ServiceName};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::Millis;
use quorate_proto::error::ApiError;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{
    DeployCloneRequest, DeployCloneResponse, DeployServiceRequest, ServiceRequest, ViewSelection,
};

use quorate_view::{ClonePhase, CloneView, ClusterView};
use serde_json::json;

use crate::batch::{BatchVerb, ServiceBatch};
use crate::client::{ApiClient, write_call};
use crate::deploy::{FileArgs, check_import};
use crate::fetch::fetch_selection;
use crate::import::GivenFiles;
use crate::import::deploy::WantedNotes;
use crate::import::existing_data::IntakeMode;
use crate::output_format::{OutputFormat, print};
use crate::progress_line::ProgressLine;
use crate::releases::follow::{BegunRelease, wait_for_release};
use crate::report::{WriteReport, print_plan, report_write};
use crate::restore_point::{RestorePoint, parse_restore_point};
use crate::wait::{WaitArgs, timeout_error};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const HEADING: &str = "Clones and rehearsals";

#[derive(Debug, Default, Args)]
pub(crate) struct CloneArgs {
    /// Deploy a sealed clone of this project, under the name of --name; without a file, it runs the project's own release
    #[arg(long, value_name = "PROJECT", requires = "name", help_heading = HEADING,
        conflicts_with_all = ["restrict_to", "prune", "node", "any_node", "rehearse", "no_rehearsal"])]
    data_from: Option<String>,
    /// Give the clone a backup instead of the present data: an id, latest, or the newest up to a time such as 2h
    #[arg(long, value_name = "BACKUP", value_parser = parse_restore_point, requires = "data_from", help_heading = HEADING)]
    backup: Option<RestorePoint>,
    /// Erase the clone this long after its latest deploy; the default is 3d
    #[arg(long, value_name = "TIME", requires = "data_from", help_heading = HEADING)]
    expires: Option<Millis>,
    /// Serve the clone under this host name instead of one below the project's
    #[arg(long, value_name = "NAME", requires = "data_from", help_heading = HEADING)]
    host: Option<String>,
    /// Erase the clone's data, and give it new ones
    #[arg(long, requires = "data_from", help_heading = HEADING)]
    refresh: bool,
    /// Release to a fresh clone first, and deploy only if that succeeds
    #[arg(long, help_heading = HEADING)]
    rehearse: bool,
    /// Deploy without the rehearsal that the file asks for
    #[arg(long, conflicts_with = "rehearse", help_heading = HEADING)]
    no_rehearsal: bool,
    /// The clone in which the files have passed their rehearsal.
    #[arg(skip)]
    pub(crate) rehearsed_in: Option<String>,
}

impl CloneArgs {
    pub(crate) fn is_given(&self) -> bool {
        self.data_from.is_some()
    }

    pub(crate) fn wants_rehearsal(&self, services: &[ServiceSpec]) -> bool {
        self.rehearse || (!self.no_rehearsal && services.iter().any(|spec| spec.before_release.rehearses()))
    }
}

fn begin_request(args: &mut FileArgs) -> Result<DeployCloneRequest, ApiError> {
    let CloneArgs { data_from, backup, expires, host, refresh, .. } = &*args.clone;
    if *expires == Some(Millis(0)) {
        return Err(ApiError::usage("a clone cannot expire at once", "choose a time of up to 366d"));
    }
    let original = data_from.clone().unwrap_or_default();
    Ok(DeployCloneRequest {
        name: args.choices.take_clone_name(&original).unwrap_or_default(),
        original,
        backup: match backup {
            Some(RestorePoint::Backup(WantedBackup::Latest)) => "latest".to_owned(),
            Some(RestorePoint::Backup(WantedBackup::Id(id))) => id.to_string(),
            Some(RestorePoint::Until(_)) | None => String::new(),
        },
        until_ms: if let Some(RestorePoint::Until(time)) = backup { time.0 } else { 0 },
        lifetime_ms: expires.map_or(0, |span| span.0),
        host: host.clone().unwrap_or_default(),
        is_refresh: *refresh,
        ..DeployCloneRequest::default()
    })
}

async fn fetch_project(client: &mut ApiClient, name: &str) -> Result<std::sync::Arc<ClusterView>, ApiError> {
    Ok(fetch_selection(client, false, ViewSelection::of_services(&[name])).await?.view.into())
}

/// The command itself reports a cluster that does not answer.
pub(crate) async fn is_clone(client: &mut ApiClient, name: &str) -> bool {
    let fetched = fetch_selection(client, true, ViewSelection::of_services(&[name])).await;
    fetched.is_ok_and(|it| {
        it.view.find_clone(name).is_some() && it.view.list_specs().all(|spec| spec.name.as_str() != name)
    })
}

/// Waits until nothing that was erased by this revision is in the way of a new clone with this name.
async fn await_erasure(
    client: &mut ApiClient,
    name: &str,
    wait: &WaitArgs,
    revision: u64,
) -> Result<(), ApiError> {
    let until = Instant::now() + Duration::from_millis(wait.timeout.0);
    let mut line = ProgressLine::new(client.output);
    let text = format!("erasing the clone {name}");
    loop {
        let view = crate::batch::fetch_services(client, false).await?;
        let has_services =
            view.list_specs().any(|spec| spec.group.as_ref().is_some_and(|it| it.as_str() == name));
        let is_in_the_way = view.find_clone(name).is_some_and(|clone| match clone.stage {
            ClonePhase::Open => false,
            ClonePhase::Emptying => has_services,
            ClonePhase::Ending | ClonePhase::Other(_) => true,
        });
        if view.revision >= Revision(revision) && !is_in_the_way {
            return Ok(());
        }
        if Instant::now() >= until {
            return Err(timeout_error(wait, &text));
        }
        line.show(&text, &text);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn empty_clone(client: &mut ApiClient, name: &str, wait: &WaitArgs) -> Result<(), ApiError> {
    if fetch_project(client, name).await?.find_clone(name).is_none() {
        return Ok(());
    }
    let request = ServiceRequest { service: name.to_owned(), options: Some(client.write_options()) };
    let answer = write_call!(client, ServiceServiceClient::empty_clone, request)?;
    await_erasure(client, name, wait, answer.revision).await
}

/// Checks that the clone would be accepted with these files, and stores what they refer to.
async fn prepare_files(
    client: &mut ApiClient,
    given: Option<&mut GivenFiles>,
    args: &FileArgs,
    request: &DeployCloneRequest,
) -> Result<DeployServiceRequest, ApiError> {
    let mut prepared = args.begin_request();
    let text = match given {
        Some(GivenFiles::Foreign(files)) => {
            files.clone = Some(Box::new(request.clone()));
            // The deploy that follows a rehearsal prints the notes.
            let notes = if request.is_rehearsal { WantedNotes::None } else { WantedNotes::All };
            let checked = check_import(client, files, args, IntakeMode::Ignore, notes).await;
            files.clone = None;
            prepared.commit = files.find_commit().unwrap_or_default();
            prepared.spec = checked?.0.store_files(client, &mut prepared).await?.0;
            return Ok(prepared);
        }
        Some(GivenFiles::Own(text)) => Some(&*text),
        None => None,
    };
    prepared.spec = text.map(|text| text.text.clone()).unwrap_or_default();
    let request = DeployCloneRequest { files: Some(prepared.clone()), ..request.clone() };
    match (write_call!(client, ServiceServiceClient::plan_clone, request), text) {
        (Ok(_), _) => Ok(prepared),
        (Err(error), Some(text)) => Err(text.locate_error(error)),
        (Err(error), None) => Err(error),
    }
}

async fn submit_clone(
    client: &mut ApiClient,
    request: &DeployCloneRequest,
    files: DeployServiceRequest,
) -> Result<DeployCloneResponse, ApiError> {
    let files = Some(DeployServiceRequest { options: Some(client.write_options()), ..files });
    write_call!(client, ServiceServiceClient::deploy_clone, DeployCloneRequest { files, ..request.clone() })
}

/// Returns at once if the deploy has changed nothing.
async fn await_release(
    client: &mut ApiClient,
    name: &str,
    answer: &quorate_proto::WriteResponse,
    wait: &WaitArgs,
) -> Result<(), ApiError> {
    if answer.release == 0 {
        return Ok(());
    }
    let services = crate::releases::fetch::fetch_releases(client, name).await?.services;
    let begun = BegunRelease { project: name, number: answer.release, revision: answer.revision, services };
    wait_for_release(client, wait, begun).await
}

async fn read_given_files(client: &mut ApiClient, args: &FileArgs) -> Result<Option<GivenFiles>, ApiError> {
    if args.has_files() { args.read_files(client).await.map(Some) } else { Ok(None) }
}

pub(crate) async fn deploy_clone(
    client: &mut ApiClient,
    mut args: FileArgs,
    wait: &WaitArgs,
) -> Result<(), ApiError> {
    let request = begin_request(&mut args)?;
    let DeployCloneRequest { name, original, .. } = &request;
    let mut given = read_given_files(client, &args).await?;
    await_erasure(client, name, wait, 0).await?;
    if let Some(GivenFiles::Foreign(files)) = &mut given
        && files.may_build()
    {
        files.clone = Some(Box::new(request.clone()));
        let (checked, _) = check_import(client, files, &args, IntakeMode::Ignore, WantedNotes::None).await?;
        checked.build_images(files, args.build_flags()).await?;
    }
    let files = prepare_files(client, given.as_mut(), &args, &request).await?;
    drop(given);
    if request.is_refresh {
        empty_clone(client, name, wait).await?;
    }
    let DeployCloneResponse { write, hosts, password } = submit_clone(client, &request, files).await?;
    let answer = write.unwrap_or_default();
    let what = match answer.release {
        0 => format!("deployed {name}, a sealed clone of {original}"),
        number => format!("deploying release {number} of {name}, a sealed clone of {original}"),
    };
    let password = Some(password).filter(|password| !password.is_empty());
    let mut report = WriteReport::of_project(&what, name, &answer);
    report.json.extend([("hosts", json!(hosts)), ("user", json!(name)), ("password", json!(password))]);
    report_write(client, report, answer.clone(), None).await?;
    if client.output == OutputFormat::Table {
        let mut lines = String::from_iter(hosts.iter().map(|host| format!("  https://{host}\n")));
        lines.extend(password.map(|it| format!("  user {name}, password {it} (shown only this once)\n")));
        print(&lines)?;
    }
    if !wait.wait {
        return Ok(());
    }
    await_release(client, name, &answer, wait).await?;
    let view = crate::batch::fetch_services(client, false).await?;
    let own = view.list_specs().filter(|spec| spec.group.as_ref().is_some_and(|it| it.as_str() == name));
    crate::front_wait::wait_for_fronts(client, &Vec::from_iter(own.cloned())).await
}

pub(crate) async fn plan_clone(client: &mut ApiClient, mut args: FileArgs) -> Result<(), ApiError> {
    let mut request = begin_request(&mut args)?;
    let plan = match read_given_files(client, &args).await? {
        Some(GivenFiles::Foreign(mut files)) => {
            files.clone = Some(Box::new(request));
            let (checked, _) =
                check_import(client, &mut files, &args, IntakeMode::Ignore, WantedNotes::All).await?;
            checked.complete_plan(client, &files, args.build_flags()).await?.0
        }
        given => {
            let spec = if let Some(GivenFiles::Own(text)) = given { text.text } else { String::new() };
            request.files = Some(DeployServiceRequest { spec, ..args.begin_request() });
            write_call!(client, ServiceServiceClient::plan_clone, request)?
        }
    };
    let is_idle = plan.actions.is_empty() && plan.changes.is_empty();
    print_plan(client.output, &plan, is_idle.then_some("nothing changes"))
}

/// Names the clones that outlive the deletion of these services. Whoever erases a project expects no copy of it to stay.
pub(crate) fn describe_left_clones(view: &ClusterView, deleted: &[ServiceName]) -> Vec<String> {
    let is_deleted =
        |project: &str| ServiceName::of_stack(project).is_ok_and(|stack| deleted.contains(&stack));
    let left = view.cluster.clones.iter().filter(|clone| clone.stage == ClonePhase::Open);
    let left = left.filter(|clone| is_deleted(clone.original.as_str()) && !is_deleted(clone.name.as_str()));
    let describe = |CloneView { name, original, .. }: &CloneView| {
        format!(
            "the clone {name} keeps its copy of {original} until it expires; to erase it: quorate delete {name}"
        )
    };
    left.map(describe).collect()
}

/// Asks no question, since the data of a clone are copies that expire anyway.
pub(crate) async fn delete_clone(
    client: &mut ApiClient,
    name: &str,
    wait: &WaitArgs,
    is_dry_run: bool,
) -> Result<(), ApiError> {
    if is_dry_run {
        return ServiceBatch::new(BatchVerb::Purge, vec![name.to_owned()], []).print_dry_run(client).await;
    }
    let answer = client.submit(BatchVerb::Delete.to_change(name)).await?;
    let revision = answer.revision;
    report_write(client, &format!("deleting the clone {name} with its data"), answer, None).await?;
    if wait.wait { await_erasure(client, name, wait, revision).await } else { Ok(()) }
}
