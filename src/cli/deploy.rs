//! `quorate deploy` and `quorate plan`.
//!
//! A Compose project passes these stages: it is read or unpacked, translated and checked; its images are built; it waits
//! for its turn and is checked again with those images; its files are stored; and it is deployed.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use quorate_cockpit::change_words::{change_lines, word_changes};
use quorate_cockpit::command_line::{HandedInput, ProjectEdit, find_data_dir, with_cockpit};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::Millis;
use quorate_proto::error::ApiError;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{DeployServiceRequest, PlanResponse, ViewSelection, WriteOptions, WriteResponse};
use quorate_view::VerdictWord;
use serde_json::json;

use crate::client::{ApiClient, write_call};
use crate::clones::rehearsal::rehearse_if_wanted;
use crate::clones::{self, CloneArgs};
use crate::data_list::KnownBackupGaps;
use crate::deleted;
use crate::deploy_summary::{AcceptedDeploy, print_summary};
use crate::fetch::fetch_selection;
use crate::front_wait::wait_for_fronts;
use crate::host_labels::note_on_hosts;
use crate::import::builds::BuildFlags;
use crate::import::deploy::{ImportedDeploy, WantedNotes};
use crate::import::existing_data::{DataIntake, IntakeMode};
use crate::import::restriction::ProjectKey;
use crate::import::{ForeignFiles, GivenFiles, TranslationArgs};
use crate::output_format::{OutputFormat, print, print_note};
use crate::prune::UnlistedServices;
use crate::releases::follow::{BegunRelease, wait_for_release};
use crate::releases::host_queue::await_earlier_deploys;
use crate::releases::turns::{DeployTurn, EditTurn, await_turn, fetch_newest_number};
use crate::report::{WriteReport, describe_binding, print_plan, report_write};
use crate::service_files::ServiceText;
use crate::wait::{WaitArgs, WaitGoal, wait_for_goal};

const PLAN_PATIENCE: Duration = Duration::from_secs(2);

/// Arguments of `quorate deploy`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate deploy -f web.yaml
  quorate deploy -f web.yaml --wait --timeout 60s
  quorate deploy web.yaml db.yaml
  quorate deploy shop/ --prune     also delete the rest of the group
  quorate deploy -f docker-compose.yml
  quorate deploy web.yaml --pull   also take a newer image of the same tag
  cat web.yaml | quorate deploy -f -
  git archive HEAD | ssh HOST sudo quorate deploy - --wait
  git archive HEAD | ssh HOST sudo quorate deploy - -f deploy/compose.yaml
  quorate deploy . --rehearse --wait               release to a clone first
  quorate deploy . --name shop-pr12 --data-from shop --wait

Either all services in the files are accepted, or none. With --wait, the command exits with 0 when
every instance is healthy or has completed, and with 1 as soon as the new version fails.")]
pub struct DeployArgs {
    #[command(flatten)]
    pub(super) file: FileArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Arguments of `quorate plan`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate plan -f web.yaml
  quorate plan shop/ --prune")]
pub struct PlanArgs {
    #[command(flatten)]
    pub(super) file: FileArgs,
}

#[derive(Debug, Default, Args)]
pub(super) struct FileArgs {
    /// Service files in YAML or JSON, a folder of them, or a Compose file, crontab or unit; `-` reads stdin; if that is a tar archive, the other files are paths in it
    #[arg(value_name = "FILE", required_unless_present_any = ["file", "data_from"])]
    paths: Vec<PathBuf>,
    /// Read this file or folder, like an argument without -f; may be repeated
    #[arg(short, long)]
    file: Vec<PathBuf>,
    /// Delete the services of the files' groups that are in none of the files; their data are kept
    #[arg(long)]
    prune: bool,
    /// Keep the current number of instances of existing services, ignoring the file
    #[arg(long)]
    keep_replicas: bool,
    /// Resolve the tags of images again, and roll out the services whose image has changed
    #[arg(long)]
    pull: bool,
    /// Build every service of a Compose file that has `build`, even if it names an image
    #[arg(long)]
    build: bool,
    /// Deploy a Compose file without copying in the volumes and folders that Compose has on this host
    #[arg(long)]
    ignore_existing_data: bool,
    /// Accept only an archive of this deployed project, and no change that reaches beyond it; for SSH's forced command
    #[arg(long, value_name = "PROJECT", conflicts_with_all = ["prune", "ignore_existing_data"])]
    restrict_to: Option<String>,
    /// Let a restricted deploy use this repository of images, and those below it; may be repeated
    #[arg(long, value_name = "NAME", requires = "restrict_to")]
    allow_image: Vec<String>,
    #[command(flatten)]
    pub(super) choices: Box<TranslationArgs>,
    #[command(flatten)]
    pub(super) clone: Box<CloneArgs>,
}

impl FileArgs {
    /// A request with the flags, and no text yet.
    pub(super) fn begin_request(&self) -> DeployServiceRequest {
        DeployServiceRequest { keep_replicas: self.keep_replicas, pull: self.pull, ..Default::default() }
    }

    pub(super) fn build_flags(&self) -> BuildFlags {
        BuildFlags { is_forced: self.build, pull: self.pull, is_trusted: self.restrict_to.is_none() }
    }

    pub(super) fn has_files(&self) -> bool {
        !self.paths.is_empty() || !self.file.is_empty()
    }

    pub(super) async fn read_files(&self, client: &mut ApiClient) -> Result<GivenFiles, ApiError> {
        client.data_dir = find_data_dir().or(client.data_dir.take());
        if let Some(input) = with_cockpit(|call| call.deploy.input.take()).flatten() {
            return self.choices.take_input(input);
        }
        let paths = [&self.file[..], &self.paths[..]].concat();
        let mut given = match &self.restrict_to {
            Some(project) => {
                let key = ProjectKey { project: project.clone(), allowed_images: self.allow_image.clone() };
                client.operator = key.name_deployer();
                GivenFiles::Foreign(self.choices.read_restricted_archive(&paths, key)?)
            }
            None => self.choices.read_files_or_archive(&paths)?,
        };
        match &mut given {
            GivenFiles::Foreign(files) if files.is_compose() => {
                if self.build {
                    files.build_all();
                }
                files.complete_archive(client).await?;
            }
            _ if self.build => {
                return Err(ApiError::usage(
                    "--build applies only to a Compose file",
                    "build the image yourself, and deploy with --pull",
                ));
            }
            _ => {}
        }
        Ok(given)
    }
}

pub(super) async fn deploy_services(client: &mut ApiClient, args: DeployArgs) -> Result<(), ApiError> {
    let DeployArgs { file: args, wait } = args;
    if args.clone.is_given() {
        return clones::deploy_clone(client, args, &wait).await;
    }
    let given = args.read_files(client).await?;
    deploy_given(client, given, args, wait, None).await
}

/// Deploys the files of a release after an edit. Without a turn, it only prints the plan.
pub(super) async fn release_edit(
    client: &mut ApiClient,
    edit: ProjectEdit,
    wait: WaitArgs,
    turn: Option<EditTurn>,
) -> Result<(), ApiError> {
    client.data_dir = find_data_dir().or(client.data_dir.take());
    let args = FileArgs::default();
    let given = args.choices.take_input(HandedInput::Edit(Box::new(edit)))?;
    match turn {
        None => plan_given(client, given, args).await,
        Some(_) => deploy_given(client, given, args, wait, turn).await,
    }
}

async fn deploy_given(
    client: &mut ApiClient,
    mut given: GivenFiles,
    mut args: FileArgs,
    wait: WaitArgs,
    edit_turn: Option<EditTurn>,
) -> Result<(), ApiError> {
    let described = match &mut given {
        GivenFiles::Own(text) => guess_services(text),
        GivenFiles::Foreign(files) => files.guess_services(),
    };
    let is_compose = matches!(&given, GivenFiles::Foreign(files) if files.is_compose());
    let mut ticket = None;
    let mut known_release = None;
    let may_build = match &mut given {
        GivenFiles::Own(_) => false,
        GivenFiles::Foreign(files) => files.may_build(),
    };
    let shared_project = ServiceSpec::find_shared_project(&described).filter(|_| is_compose);
    if let Some(project) = shared_project.filter(|_| edit_turn.is_none()) {
        ticket =
            await_earlier_deploys(client, project.as_str(), Duration::from_millis(wait.timeout.0)).await?;
        if may_build || args.restrict_to.is_some() || args.clone.wants_rehearsal(&described) {
            known_release = Some(fetch_newest_number(client, project.as_str()).await?);
        }
    }
    if args.restrict_to.is_none() {
        await_deletions(client, &described, &wait).await?;
    }
    if let GivenFiles::Foreign(files) = &mut given
        && may_build
    {
        let (checked, _) = check_import(client, files, &args, IntakeMode::Copy, WantedNotes::None).await?;
        checked.build_images(files, args.build_flags()).await?;
    }
    // An edit in the cockpit changes no code, and whoever makes it is waiting.
    let rehearsed = match edit_turn {
        None => rehearse_if_wanted(client, &mut given, &args, &described, &wait).await?,
        Some(_) => None,
    };
    args.clone.rehearsed_in = rehearsed.as_ref().map(|it| it.name_clone().to_owned());
    let known_gaps = KnownBackupGaps::fetch(client, &described).await;
    let SubmittedDeploy { mut answer, names, project, leftovers } = match edit_turn.zip(shared_project) {
        Some((edit, project)) => {
            edit.refuse_if_overtaken(client, project.as_str()).await?;
            ticket = edit.ticket;
            submit_files(client, &mut given, &args, edit.turn).await?
        }
        None => submit_in_turn(client, &mut given, &described, &args, &wait, known_release).await?,
    };
    let rehearsal = match rehearsed {
        Some(passed) => Some(passed.conclude(client, answer.release).await),
        None => None,
    };
    if let (GivenFiles::Foreign(files), Some(project)) = (&mut given, &project) {
        files.store_source(client, project, answer.release).await;
    }
    with_cockpit(|call| {
        call.deploy.project = project.as_ref().and_then(|project| project.parse().ok());
        call.deploy.is_release = answer.release > 0;
    });
    drop(ticket);
    // An interrupted wait would leave the unpacked archive behind.
    drop(given);
    let number = answer.release;
    let project = project.filter(|_| is_compose || number > 0);
    let mut what = match &project {
        Some(project) if number > 0 => format!("deploying release {number} of {project}"),
        _ => format!("deployed {}", names.join(", ")),
    };
    let pruned = &leftovers.pruned.names;
    if !pruned.is_empty() && number > 0 {
        what = format!("{what}; deleting {} once it is done", pruned.join(", "));
    } else if !pruned.is_empty() {
        // The digest has been checked for the deploy and the deletions together.
        client.expected_plan.clear();
        let deletions = leftovers.pruned.submit(client).await.map_err(|mut error| {
            error.message = format!("{what}, but --prune failed: {}", error.message);
            error
        })?;
        answer.revision = answer.revision.max(deletions.revision);
        answer.changed |= deletions.changed;
        what = format!("{what}; deleting {}", pruned.join(", "));
    }
    let mut report = match &project {
        Some(project) => WriteReport::of_project(&what, project, &answer),
        None => WriteReport::of_services(&what, &answer),
    };
    report.json.extend(rehearsal.map(|rehearsal| ("rehearsal", rehearsal)));
    if args.prune {
        report.json.push(("pruned", json!(pruned)));
    }
    let revision = answer.revision;
    let accepted = AcceptedDeploy {
        services: names.clone(),
        project,
        revision,
        is_compose,
        has_waited: wait.wait,
        is_release: number > 0,
        known_gaps,
    };
    let begun = Instant::now();
    if let Some(project) = accepted.project.as_deref().filter(|_| number > 0 && wait.wait) {
        report_write(client, report, answer, None).await?;
        wait_for_release(client, &wait, BegunRelease { project, number, revision, services: names }).await?;
    } else {
        report_write(client, report, answer, Some((&wait, WaitGoal::Services(names)))).await?;
    }
    if wait.wait {
        wait_for_fronts(client, &described).await?;
    }
    if wait.wait && !pruned.is_empty() {
        let timeout = Millis(wait.timeout.0.saturating_sub(begun.elapsed().as_secs() * 1_000));
        let goal = WaitGoal::All(pruned.iter().cloned().map(WaitGoal::Gone).collect());
        wait_for_goal(client, &WaitArgs { timeout, ..wait }, goal, revision).await?;
    }
    // The summary also tells of the front and of other hosts.
    if args.restrict_to.is_none() {
        print_summary(client, &accepted).await;
    }
    Ok(())
}

struct SubmittedDeploy {
    answer: WriteResponse,
    names: Vec<String>,
    /// The group that all the services share.
    project: Option<String>,
    leftovers: UnlistedServices,
}

/// Waits for the project's turn before anything is stored, and again if another deploy has taken that turn.
async fn submit_in_turn(
    client: &mut ApiClient,
    given: &mut GivenFiles,
    described: &[ServiceSpec],
    args: &FileArgs,
    wait: &WaitArgs,
    known_release: Option<u64>,
) -> Result<SubmittedDeploy, ApiError> {
    let may_be_release =
        described.len() > 1 || matches!(&*given, GivenFiles::Foreign(files) if files.is_compose());
    let Some(project) = ServiceSpec::find_shared_project(described).filter(|_| may_be_release) else {
        return submit_files(client, given, args, DeployTurn::default()).await;
    };
    let until = Instant::now() + Duration::from_millis(wait.timeout.0);
    let expected_plan = client.expected_plan.clone();
    loop {
        let turn = await_turn(client, project.as_str(), until).await?;
        turn.refuse_if_overtaken(project.as_str(), known_release)?;
        let error = match submit_files(client, given, args, turn).await {
            Ok(submitted) => return Ok(submitted),
            Err(error) => error,
        };
        if Instant::now() >= until || !turn.is_lost(client, project.as_str(), &error).await {
            return Err(error);
        }
        client.expected_plan.clone_from(&expected_plan);
    }
}

async fn submit_files(
    client: &mut ApiClient,
    given: &mut GivenFiles,
    args: &FileArgs,
    turn: DeployTurn,
) -> Result<SubmittedDeploy, ApiError> {
    let rehearsed_in = args.clone.rehearsed_in.clone().unwrap_or_default();
    let mut request = DeployServiceRequest { replaces: turn.replaces, rehearsed_in, ..args.begin_request() };
    let translated;
    let (text, leftovers, intake) = match given {
        GivenFiles::Own(text) => (&*text, find_leftovers(client, text, args).await?, DataIntake::default()),
        GivenFiles::Foreign(files) => {
            let (checked, leftovers) =
                check_import(client, files, args, IntakeMode::Copy, WantedNotes::New).await?;
            request.project.clone_from(&checked.project);
            request.commit = files.find_commit().unwrap_or_default();
            let (text, intake) = checked.store_files(client, &mut request).await?;
            translated = ServiceText::from(text);
            (&translated, leftovers, intake)
        }
    };
    request.prune.clone_from(&leftovers.pruned.names);
    client.expected_plan = leftovers.check_digest(&client.expected_plan)?;
    let guessed = guess_services(text);
    check_templates(&guessed)?;
    let mut names: Vec<String> = guessed.iter().map(|service| service.name.to_string()).collect();
    deleted::tell_left_data(client, &names).await?;
    let ended_failovers = if args.restrict_to.is_none() {
        foresee_ended_failovers(client, text, request.clone()).await
    } else {
        None
    };
    let project = if request.project.is_empty() {
        ServiceSpec::find_shared_project(&guessed).map(ToString::to_string)
    } else {
        Some(request.project.clone())
    };
    let expected_revision = with_cockpit(|call| call.deploy.expected_revision).unwrap_or(0);
    let options = Some(WriteOptions { expected_revision, ..client.write_options() });
    let request = DeployServiceRequest { spec: text.text.clone(), options, ..intake.add_to_request(request) };
    let mut answer = write_call!(client, ServiceServiceClient::deploy_service, request)
        .map_err(|error| text.locate_error(error))?;
    drop(intake);
    if args.restrict_to.is_some() {
        // The node writes its notes for an admin.
        answer.notes.clear();
    }
    // A node of release 0.1 does not name the services.
    if !answer.services.is_empty() {
        names = answer.services.iter().map(|service| service.name.clone()).collect();
    }
    answer.notes.extend(guessed.iter().filter_map(note_on_hosts));
    answer.notes.extend(leftovers.word_note());
    answer.notes.extend(ended_failovers);
    Ok(SubmittedDeploy { answer, names, project, leftovers })
}

/// Waits until those of the services that are being deleted are gone, because the cluster refuses them until then.
async fn await_deletions(
    client: &mut ApiClient,
    services: &[ServiceSpec],
    wait: &WaitArgs,
) -> Result<(), ApiError> {
    let names = Vec::from_iter(services.iter().map(|service| service.name.to_string()));
    // The deploy itself reports a cluster that does not answer.
    let Ok(Ok(deleted)) = tokio::time::timeout(PLAN_PATIENCE, list_deleting(client, &names)).await else {
        return Ok(());
    };
    if deleted.is_empty() {
        return Ok(());
    }
    let listed = deleted.join(", ");
    if client.output == OutputFormat::Table {
        print_note(&format!("waiting up to {} for the deletion of {listed}", wait.timeout));
    }
    let goal = WaitGoal::All(deleted.into_iter().map(WaitGoal::Gone).collect());
    wait_for_goal(client, wait, goal, 0).await.map_err(|error| {
        ApiError::rejected_because(
            format!("nothing was deployed, because of the deletion of {listed}: {}", error.message),
            "deploy again once that is complete; `quorate status` shows what it waits for",
        )
    })
}

async fn list_deleting(client: &mut ApiClient, names: &[String]) -> Result<Vec<String>, ApiError> {
    let view = fetch_selection(client, false, ViewSelection::of_services(names)).await?.view;
    let services = view.services.iter().filter(|(_, service)| service.deleting).map(|(name, _)| name);
    let jobs = view.jobs.iter().filter(|(_, job)| job.verdict.word == VerdictWord::Deleting);
    let all = services.chain(jobs.map(|(name, _)| name)).map(ToString::to_string);
    Ok(all.filter(|name| names.contains(name)).collect())
}

/// Says whose failover the deploy takes away. A plan that fails or takes long does not hold the deploy up.
async fn foresee_ended_failovers(
    client: &mut ApiClient,
    text: &ServiceText,
    flags: DeployServiceRequest,
) -> Option<String> {
    if client.output != OutputFormat::Table {
        return None;
    }
    let plan = tokio::time::timeout(PLAN_PATIENCE, request_plan(client, text, flags)).await.ok()?.ok()?;
    (!plan.meaning?.ended_failovers.is_empty()).then_some(plan.tolerance)
}

pub(super) async fn check_import(
    client: &mut ApiClient,
    files: &mut ForeignFiles,
    args: &FileArgs,
    mode: IntakeMode,
    notes: WantedNotes,
) -> Result<(ImportedDeploy, UnlistedServices), ApiError> {
    let mode = if args.ignore_existing_data { IntakeMode::Ignore } else { mode };
    ImportedDeploy::check(client, files, args.begin_request(), args.prune, mode, notes).await
}

/// One file is often only a part of its group, so it is compared with the group only on request.
async fn find_leftovers(
    client: &mut ApiClient,
    text: &ServiceText,
    args: &FileArgs,
) -> Result<UnlistedServices, ApiError> {
    if !args.prune && !text.is_joined() {
        return Ok(UnlistedServices::none());
    }
    match text.parse() {
        Ok((described, _)) => UnlistedServices::find(client, &described, &BTreeSet::new(), args.prune).await,
        Err(error) if args.prune => {
            // The node knows the default executor, so its error is the more exact one.
            request_plan(client, text, args.begin_request()).await?;
            Err(error)
        }
        Err(_) => Ok(UnlistedServices::none()),
    }
}

/// Refuses a service file that contains a template with a syntax error.
pub fn check_templates(services: &[ServiceSpec]) -> Result<(), ApiError> {
    for service in services {
        for config in service.assets.configs.iter().filter(|config| config.is_template) {
            quorate_assets::template::check_syntax(config.text.as_deref().unwrap_or_default()).map_err(
                |why| {
                    ApiError::usage(
                        format!("{}: configs: {}: {why}", service.name, config.name),
                        "correct the template under text",
                    )
                },
            )?;
        }
    }
    Ok(())
}

/// Parses the services for warnings before the deploy. Only the node decides whether the text is valid.
fn guess_services(text: &ServiceText) -> Vec<ServiceSpec> {
    text.parse().map(|(services, _)| services).unwrap_or_default()
}

async fn request_plan(
    client: &mut ApiClient,
    text: &ServiceText,
    flags: DeployServiceRequest,
) -> Result<PlanResponse, ApiError> {
    let request = DeployServiceRequest { spec: text.text.clone(), ..flags };
    write_call!(client, ServiceServiceClient::plan_service, request).map_err(|error| text.locate_error(error))
}

pub(super) async fn plan_deploy(client: &mut ApiClient, args: FileArgs) -> Result<(), ApiError> {
    if args.clone.is_given() {
        return clones::plan_clone(client, args).await;
    }
    let given = args.read_files(client).await?;
    plan_given(client, given, args).await
}

async fn plan_given(client: &mut ApiClient, given: GivenFiles, args: FileArgs) -> Result<(), ApiError> {
    let (mut plan, has_changes, leftovers) = match given {
        GivenFiles::Own(text) => {
            let guessed = guess_services(&text);
            check_templates(&guessed)?;
            let leftovers = find_leftovers(client, &text, &args).await?;
            let flags =
                DeployServiceRequest { prune: leftovers.pruned.names.clone(), ..args.begin_request() };
            let mut plan = request_plan(client, &text, flags).await?;
            plan.notes.extend(guessed.iter().filter_map(note_on_hosts));
            let has_changes = !plan.changes.is_empty();
            (plan, has_changes, leftovers)
        }
        GivenFiles::Foreign(mut files) => {
            let (checked, leftovers) =
                check_import(client, &mut files, &args, IntakeMode::Plan, WantedNotes::All).await?;
            let notes = Vec::from_iter(checked.imported().services.iter().filter_map(note_on_hosts));
            with_cockpit(|call| call.deploy.project = checked.project.parse().ok());
            let (mut plan, has_changes) = checked.complete_plan(client, &files, args.build_flags()).await?;
            plan.notes.extend(notes);
            (plan, has_changes, leftovers)
        }
    };
    leftovers.extend_plan(&mut plan);
    with_cockpit(|call| {
        let changes = match &call.deploy.project {
            Some(project) => change_lines(&word_changes(project.as_str(), &plan.changes)),
            None => change_lines(&plan.changes),
        };
        call.deploy.changes.extend(changes);
    });
    let deletes = !leftovers.pruned.names.is_empty();
    // The same file still runs a step that has failed, or that the data lack.
    let headline = if plan.actions.is_empty() { "nothing changes" } else { "the file is as it is deployed" };
    print_plan(client.output, &plan, (!has_changes && !deletes).then_some(headline))?;
    // A plan names its digest only if the deploy itself starts or stops an instance.
    if deletes && plan.slots.is_empty() && client.output == OutputFormat::Table {
        print(&describe_binding(&plan.digest))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_an_executor_names_its_services_too() {
        let text = ServiceText::from("name: web\nspec: {image: nginx}".to_owned());
        assert_eq!(guess_services(&text)[0].name.as_str(), "web");
    }
}
