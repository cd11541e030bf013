//! Plans and runs the cockpit's deploys with the command line's `deploy`, and fetches the files of releases.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use quorate_model::ids::{GroupName, ServiceName};
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{ConfigValue, GetConfigRequest, ListReleasesRequest, ListReleasesResponse};
use quorate_tui::{
    DeployInput, DeployNews, DeployOrder, DeployPreview, DeployReceipt, DeployRequest, Feed, Msg,
    ReleasedFile,
};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::command_line::{CockpitCall, HandedInput, ProjectEdit, run_call};
use crate::node_channel::NodeChannel;
use crate::plan_preview::deploy_to_preview;
use crate::programs::within_timeout;
use crate::released_source::{ReleasedSource, SourceStore, fetch_released_source};
use crate::view_stream::AttachedNode;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// A plan measures the volumes that would be copied.
const PLAN_TIMEOUT: Duration = Duration::from_secs(900);
const MAX_LISTED_NAMES: usize = 5_000;

pub(super) async fn answer_request(attached: Arc<AttachedNode>, feed: Feed, request: DeployRequest) {
    let word = |error: anyhow::Error| format!("{error:#}");
    let news = match request {
        DeployRequest::ListFolder(folder) => {
            let path = expand_path(&folder);
            let names = tokio::task::spawn_blocking(move || list_names(&path)).await.unwrap_or_default();
            DeployNews::Listed { folder, names }
        }
        DeployRequest::Open { id, project } => {
            let opened = within_timeout(open_release(&attached, &project)).await;
            DeployNews::Opened { id, outcome: opened.and_then(|files| files).map_err(word) }
        }
        DeployRequest::Plan { id, order } => {
            DeployNews::Planned { id, outcome: plan_deploy(&attached, *order).await.map_err(word) }
        }
        DeployRequest::Run { id, order, digest } => {
            let (progress, notes) = watch::channel(Vec::new());
            let _forwarding = AbortOnDropHandle::new(tokio::spawn(forward_progress(id, notes, feed.clone())));
            DeployNews::Ended {
                id,
                outcome: run_deploy(&attached, *order, digest, progress).await.map_err(word),
            }
        }
    };
    feed.send(Msg::Deploy(Box::new(news)));
}

async fn forward_progress(id: u64, mut notes: watch::Receiver<Vec<String>>, feed: Feed) {
    while notes.changed().await.is_ok() {
        let lines = notes.borrow_and_update().clone();
        feed.send(Msg::Deploy(Box::new(DeployNews::Progress { id, lines })));
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
}

/// Makes a typed path absolute, so that it is neither an option nor standard input.
fn expand_path(typed: &str) -> PathBuf {
    let path = match (Path::new(typed).strip_prefix("~"), std::env::var_os("HOME")) {
        (Ok(below), Some(home)) => Path::new(&home).join(below),
        _ => Path::new(".").join(typed),
    };
    std::path::absolute(&path).unwrap_or(path)
}

fn list_names(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().take(MAX_LISTED_NAMES);
    let mut names = Vec::from_iter(entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok().filter(|name| !name.contains(char::is_control))?;
        Some(if entry.path().is_dir() { name + "/" } else { name })
    }));
    names.sort();
    names
}

impl SourceStore for &AttachedNode {
    async fn fetch_secret(&mut self, config: String, version: u64) -> Result<Option<ConfigValue>, ApiError> {
        let request = GetConfigRequest { config, version, project_variables: true };
        match ConfigServiceClient::new(connect(self).await?).get_config(request).await {
            Ok(answer) => Ok(Some(answer.into_inner())),
            Err(status) => match ApiError::from_status(&status) {
                error if error.code == ErrorCode::NotFound => Ok(None),
                error => Err(error),
            },
        }
    }

    async fn fetch_releases(&mut self, project: &GroupName) -> Result<ListReleasesResponse, ApiError> {
        let project = ServiceName::of_stack(project.as_str())?.to_string();
        let request = ListReleasesRequest { project, brief: true, ..Default::default() };
        let answer = ServiceServiceClient::new(connect(self).await?).list_releases(request).await;
        Ok(answer.map_err(|status| ApiError::from_status(&status))?.into_inner())
    }
}

async fn connect(attached: &AttachedNode) -> Result<NodeChannel, ApiError> {
    attached.wait_for_channel().await.ok_or_else(|| ApiError::failed("no node answers", ""))
}

async fn fetch_variables(
    mut attached: &AttachedNode,
    project: &GroupName,
) -> anyhow::Result<Option<ConfigValue>> {
    attached.fetch_secret(format!("{project}.env"), 0).await.map_err(|error| anyhow!(error.message))
}

async fn fetch_source(
    mut attached: &AttachedNode,
    project: &GroupName,
    version: Option<u64>,
) -> anyhow::Result<ReleasedSource> {
    fetch_released_source(&mut attached, project, version).await.map_err(|error| anyhow!(error.message))
}

async fn open_release(attached: &AttachedNode, project: &GroupName) -> anyhow::Result<Vec<ReleasedFile>> {
    let ReleasedSource { release, version, source } = fetch_source(attached, project, None).await?;
    let included = source.texts.keys().filter(|path| path.ends_with(".yaml") || path.ends_with(".yml"));
    let paths = Vec::from_iter(source.compose_files.iter().chain(included).chain(&source.variable_files));
    let mut files: Vec<ReleasedFile> = Vec::new();
    for path in paths {
        let Some(recorded) = source.find_text(path) else { continue };
        if files.iter().any(|file| file.path == *path) {
            continue;
        }
        let mut file = ReleasedFile {
            project: project.clone(),
            release,
            source_version: version,
            path: path.clone(),
            text: recorded.text.clone(),
            host: (!source.options.is_archive).then(|| source.host.clone()),
            has_variables: source.variable_files.contains(path),
            stored_version: None,
        };
        // The edit will replace the stored variables, which may be newer than the release.
        if source.stored.contains(path)
            && let Some(stored) = fetch_variables(attached, project).await?
        {
            file.text = String::from_utf8(stored.value.to_vec()).context("the variables are not UTF-8")?;
            file.stored_version = Some(stored.version);
        }
        files.push(file);
    }
    Ok(files)
}

async fn prepare_call(
    attached: &AttachedNode,
    order: DeployOrder,
) -> anyhow::Result<(Vec<String>, CockpitCall)> {
    let mut call = CockpitCall::default();
    let mut words = vec!["deploy".to_owned()];
    call.deploy.expected_revision = order.expected_revision.map_or(0, |revision| revision.0);
    match order.input {
        DeployInput::Path { path, options } => {
            words.push(expand_path(&path).to_string_lossy().into_owned());
            words.extend(options);
        }
        DeployInput::Text { text, folder } => {
            words.push("-".to_owned());
            call.deploy.input = Some(HandedInput::Text { text, folder: expand_path(&folder) });
        }
        DeployInput::Edit(file) => {
            words.push("-".to_owned());
            let released = within_timeout(fetch_source(attached, &file.project, Some(file.source_version)))
                .await??
                .source;
            if let Some(version) = file.stored_version {
                let name = format!("{}.env", file.project);
                let newest = within_timeout(fetch_variables(attached, &file.project)).await??;
                ensure!(
                    newest.is_some_and(|stored| stored.version == version),
                    "{name} was changed after this edit began; `quorate configs {name}` shows by whom. Open the variables again"
                );
            }
            call.deploy.changes.extend(released.describe_changed_variables(&file.path, &file.text));
            let edited = released.with_edit(&file.path, &file.text);
            let stored_variables = file.stored_version.map(|version| (version, file.text));
            call.deploy.input = Some(HandedInput::Edit(Box::new(ProjectEdit {
                released,
                edited,
                stored_variables,
                commit: None,
            })));
        }
    }
    Ok((words, call))
}

async fn plan_deploy(attached: &AttachedNode, order: DeployOrder) -> anyhow::Result<DeployPreview> {
    let (mut words, call) = prepare_call(attached, order).await?;
    words.insert(0, "--dry-run".to_owned());
    let ended = tokio::time::timeout(PLAN_TIMEOUT, run_call(attached, words, call)).await;
    let (outcome, mut call) = ended.context("the plan took too long")??;
    let Some(plan) = call.plan.take().filter(|_| outcome.is_ok()) else { bail!("{}", call.text().trim()) };
    Ok(DeployPreview {
        plan: deploy_to_preview(plan),
        project: call.deploy.project,
        folder: call.deploy.folder,
        changes: call.deploy.changes,
        conflicts: call.deploy.conflicts,
        notes: call.notes,
    })
}

/// Has no timeout, because a build or a copy takes as long as it needs.
async fn run_deploy(
    attached: &AttachedNode,
    order: DeployOrder,
    digest: String,
    progress: watch::Sender<Vec<String>>,
) -> anyhow::Result<DeployReceipt> {
    let (mut words, mut call) = prepare_call(attached, order).await?;
    if !digest.is_empty() {
        words.insert(0, format!("--expect={digest}"));
    }
    call.progress = Some(progress);
    let (outcome, call) = run_call(attached, words, call).await?;
    let output = call.text().trim().to_owned();
    ensure!(matches!(outcome, Ok(0)), output);
    let deploy = call.deploy;
    Ok(DeployReceipt {
        output,
        release: deploy.project.filter(|_| deploy.is_release),
        must_be_read: deploy.must_be_read,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typed_path_is_never_standard_input_and_only_a_lone_tilde_is_the_home_folder() {
        let here = std::env::current_dir().unwrap();
        assert_eq!(expand_path("-"), here.join("-"));
        assert_eq!(expand_path("~shop"), here.join("~shop"));
        assert_eq!(expand_path("/srv/shop"), Path::new("/srv/shop"));
    }
}
