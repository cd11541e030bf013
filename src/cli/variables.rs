//! Lists, sets and removes single variables of a Compose project. A change is an edit of the deployed release's files,
//! as in the cockpit, so it needs neither the project's folder nor a build.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use quorate_cockpit::command_line::{ProjectEdit, with_cockpit};
use quorate_cockpit::project_source::ProjectSource;
use quorate_cockpit::released_source::{SourceStore, fetch_released_source};
use quorate_host::standard_streams::open_input;
use quorate_import::{edit_variable, read_variables};
use quorate_model::asset::MAX_CONFIG_BYTES;
use quorate_model::document::decode_text;
use quorate_model::ids::GroupName;
use quorate_model::spec::SecretValues;
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{ConfigValue, GetConfigRequest, ListReleasesResponse, PutConfigRequest};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};
use serde::Serialize;
use serde_json::json;

use crate::client::{ApiClient, write_call};
use crate::deploy::release_edit;
use crate::import::shorten_path;
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::releases::fetch::{fetch_releases, find_releases};
use crate::releases::turns::EditTurn;
use crate::report::{print_plan, report_write};
use crate::table::TextTable;
use crate::wait::WaitArgs;

#[derive(Debug, Args)]
pub struct VariableArgs {
    /// Name of the Compose project
    project: String,
    /// Name of the variable
    name: String,
    /// Taken only to be refused, because the parser's own error would repeat a value.
    #[arg(hide = true)]
    surplus: Vec<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

impl SourceStore for ApiClient {
    async fn fetch_secret(&mut self, config: String, version: u64) -> Result<Option<ConfigValue>, ApiError> {
        let request = GetConfigRequest { config, version, project_variables: true };
        match write_call!(self, ConfigServiceClient::get_config, request) {
            Err(error) if error.code == ErrorCode::NotFound => Ok(None),
            fetched => fetched.map(Some),
        }
    }

    async fn fetch_releases(&mut self, project: &GroupName) -> Result<ListReleasesResponse, ApiError> {
        fetch_releases(self, project.as_str()).await
    }
}

/// The two places that have the variables of a project.
struct ProjectVariables {
    /// The files of the deployed release.
    released: Option<ProjectSource>,
    /// The version and the text of `PROJECT.env`, which the next deploy of an archive reads.
    stored: Option<(u64, String)>,
    stored_name: String,
    commit: Option<String>,
}

fn unreadable_error(file: &str, why: impl std::fmt::Display) -> ApiError {
    ApiError::rejected(
        format!("{}: {why}", shorten_path(file)),
        "correct the file, and store or deploy it again",
    )
}

fn read_values(file: &str, text: &str) -> Result<SecretValues, ApiError> {
    read_variables(text).map_err(|why| unreadable_error(file, why))
}

fn list_names(file: &str, text: &str) -> Result<Vec<String>, ApiError> {
    Ok(read_values(file, text)?.expose().keys().cloned().collect())
}

impl ProjectVariables {
    async fn fetch(client: &mut ApiClient, project: &str) -> Result<Self, ApiError> {
        let group: GroupName = project.parse()?;
        let stored_name = format!("{project}.env");
        let mut stored = None;
        if let Some(found) = client.fetch_secret(stored_name.clone(), 0).await? {
            let text = decode_text(&found.value).map_err(|why| unreadable_error(&stored_name, why))?;
            stored = Some((found.version, text.into_owned()));
        }
        let list = find_releases(client, project).await?.unwrap_or_default();
        let newest_release = list.items.first().map(|release| release.number);
        let deployed = list.candidate.as_ref().map_or(list.current, |candidate| candidate.number);
        let commit =
            list.items.into_iter().find(|release| release.number == deployed).and_then(|it| it.commit);
        if newest_release.is_some() && crate::clones::is_clone(client, project).await {
            return Err(ApiError::rejected_because(
                format!("{project} is a clone, which gets its variables only from its deploys"),
                format!("deploy its files again with --name {project} --data-from and --env-file"),
            ));
        }
        let released = match newest_release {
            Some(_) => Some(fetch_released_source(client, &group, None).await?.source),
            None if stored.is_some() => None,
            None => {
                return Err(ApiError::not_found(
                    format!("no Compose project {project}"),
                    format!(
                        "name a group of `quorate groups`, not a service; before the project's first deploy, run `quorate config put {stored_name} --secret -f FILE`"
                    ),
                ));
            }
        };
        Ok(Self { released, stored, stored_name, commit })
    }
}

/// The released files of variables, each with its names.
fn list_files(source: &ProjectSource) -> Result<Vec<(&str, Vec<String>)>, ApiError> {
    let files =
        source.variable_files.iter().filter_map(|path| Some((path.as_str(), source.find_text(path)?)));
    files.map(|(path, file)| Ok((path, list_names(path, &file.text)?))).collect()
}

/// The file that supplies `${NAME}`, whether or not it exists.
fn find_main_file(source: &ProjectSource) -> String {
    source.options.env_files.last().cloned().unwrap_or_else(|| {
        let folder = source.compose_files.first().and_then(|path| path.rsplit_once('/'));
        let folder = source.options.start_folder.as_deref().or(folder.map(|(folder, _)| folder));
        format!("{}/.env", folder.unwrap_or_default())
    })
}

fn is_replaced_by_stored(source: &ProjectSource, path: &str) -> bool {
    source.stored.contains(path)
        || (source.options.is_archive
            && source.options.env_files.is_empty()
            && path == find_main_file(source))
}

/// How a variable of `PROJECT.env` differs from the one that runs.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum PendingChange {
    Added,
    Changed,
    Removed,
}

impl PendingChange {
    fn between(deployed: Option<&String>, stored: Option<&String>) -> Option<Self> {
        match (deployed, stored) {
            (None, Some(_)) => Some(Self::Added),
            (Some(_), None) => Some(Self::Removed),
            _ => (deployed != stored).then_some(Self::Changed),
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Self::Added => " (not deployed yet)",
            Self::Changed => " (has another value, which the next deploy will use)",
            Self::Removed => " (no longer has it, so the next deploy will remove it)",
        }
    }
}

pub(super) async fn list_variables(client: &mut ApiClient, project: &str) -> Result<(), ApiError> {
    let ProjectVariables { released, stored, stored_name, .. } =
        ProjectVariables::fetch(client, project).await?;
    let source = released.unwrap_or_default();
    let mut places: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut running = SecretValues::default();
    for (path, names) in list_files(&source)? {
        let mut file = shorten_path(path);
        // A deploy of an archive reads `PROJECT.env` in place of this file.
        if source.stored.contains(path) || (stored.is_some() && is_replaced_by_stored(&source, path)) {
            file.clone_from(&stored_name);
            running = read_values(path, source.find_text(path).map_or("", |file| &file.text))?;
        }
        names.into_iter().for_each(|name| places.entry(name).or_default().push(file.clone()));
    }
    // `PROJECT.env` may stand in for two files.
    places.values_mut().for_each(Vec::dedup);
    let deployed = places.clone();
    let next = read_values(&stored_name, &stored.unwrap_or_default().1)?;
    for name in next.expose().keys() {
        places.entry(name.clone()).or_insert_with(|| vec![stored_name.clone()]);
    }
    let find_change = |name: &String| {
        let change = PendingChange::between(running.expose().get(name), next.expose().get(name));
        change.filter(|_| places[name].contains(&stored_name))
    };
    if client.output == OutputFormat::Json {
        let items = places.iter().map(|(name, files)| {
            json!({"name": name, "files": files, "deployed": deployed.contains_key(name), "pending": find_change(name)})
        });
        return print_json(&json!({"items": Vec::from_iter(items)}));
    }
    let mut table = TextTable::new(["VARIABLE", "FROM"]);
    for (name, files) in &places {
        table.add_row([
            name.clone(),
            files.join(", ") + find_change(name).map_or("", PendingChange::describe),
        ]);
    }
    print(&table.render(&format!("no variables: quorate config set-var {project} NAME")))
}

/// Reads one line without showing it. The terminal sends no signal meanwhile, which would leave its echo off.
fn read_typed_line(name: &str, terminal: &File) -> io::Result<Vec<u8>> {
    const CTRL_C: u8 = 3;
    let before = tcgetattr(terminal)?;
    let mut hidden = before.clone();
    hidden.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
    hidden.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
    tcsetattr(terminal, OptionalActions::Now, &hidden)?;
    print_note(&format!("type the value of {name}, which is not shown, and press enter"));
    let mut line = vec![0; MAX_CONFIG_BYTES];
    let count = (&mut &*terminal).read(&mut line);
    // The further lines of a paste would otherwise reach the shell.
    let has_more = rustix::io::ioctl_fionread(terminal).is_ok_and(|waiting| waiting > 0);
    tcsetattr(terminal, OptionalActions::Flush, &before)?;
    line.truncate(count?);
    match line.last() {
        Some(&CTRL_C) => Err(io::ErrorKind::Interrupted.into()),
        // A terminal cuts a line at 4,096 bytes.
        _ if has_more || line.len() >= 4_096 => {
            Err(io::Error::other("send a long value or several lines from a file"))
        }
        _ => Ok(line),
    }
}

/// Reads one line from a terminal, and everything from a pipe.
fn read_input(name: &str) -> io::Result<Vec<u8>> {
    if let Some(typed) = with_cockpit(|call| call.input.take()).flatten() {
        return Ok([typed.expose().as_bytes(), b"\n"].concat());
    }
    let input = open_input(Path::new("-"))?;
    if input.is_terminal() {
        return read_typed_line(name, &input);
    }
    let mut bytes = Vec::new();
    input.take(MAX_CONFIG_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The final line end is not part of the value.
fn read_value(name: &str) -> Result<String, ApiError> {
    let bytes = read_input(name)
        .map_err(|error| ApiError::usage(format!("standard input cannot be read: {error}"), ""))?;
    // The previous command in the pipeline has probably failed.
    if bytes.is_empty() {
        return Err(ApiError::usage("standard input was empty", "to set an empty value, send an empty line"));
    }
    let text = decode_text(&bytes).ok().filter(|text| bytes.len() < MAX_CONFIG_BYTES && !text.contains('\0'));
    let text = text.ok_or_else(|| {
        let message =
            format!("a value has to be text without zero bytes, of less than {} KiB", MAX_CONFIG_BYTES >> 10);
        ApiError::usage(message, "encode it with base64, or pass it as a file under secrets")
    })?;
    let text = text.trim_start_matches('\u{feff}');
    Ok(text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(text).to_owned())
}

/// Sets a variable to the value on standard input, or removes it.
pub(super) async fn change_variable(
    client: &mut ApiClient,
    VariableArgs { project, name, surplus, wait }: VariableArgs,
    is_set: bool,
    is_dry_run: bool,
) -> Result<(), ApiError> {
    // The error must not repeat what may be NAME=value.
    let refusal = edit_variable("", &name, None).err();
    if let Some(why) =
        refusal.or((!surplus.is_empty()).then(|| "the command takes one name, and no value".to_owned()))
    {
        let remedy = match is_set {
            true => format!("send the value on standard input: quorate config set-var {project} NAME <FILE"),
            false => format!("run `quorate config unset-var {project} NAME` for each variable"),
        };
        return Err(ApiError::usage(why, remedy));
    }
    let value = is_set.then(|| read_value(&name)).transpose()?;
    let edit = |file: &str, text: &str| {
        let edited =
            edit_variable(text, &name, value.as_deref()).map_err(|why| unreadable_error(file, why))?;
        if edited.len() > MAX_CONFIG_BYTES {
            let message =
                format!("{} would have more than {} KiB", shorten_path(file), MAX_CONFIG_BYTES >> 10);
            return Err(ApiError::rejected(message, "pass large values as files under secrets"));
        }
        Ok(edited)
    };
    let mut turn = None;
    if !is_dry_run {
        turn = Some(EditTurn::await_project(client, &project, Duration::from_millis(wait.timeout.0)).await?);
    }
    let ProjectVariables { released, stored, stored_name, commit } =
        ProjectVariables::fetch(client, &project).await?;
    let no_files = ProjectSource::default();
    let files = list_files(released.as_ref().unwrap_or(&no_files))?;
    let mut paths = Vec::from_iter(
        files.iter().filter(|(_, names)| names.contains(&name)).map(|(path, _)| path.to_string()),
    );
    let stored_names = list_names(&stored_name, stored.as_ref().map_or("", |(_, text)| text))?;
    if !is_set && paths.is_empty() && !stored_names.contains(&name) {
        let message = format!("{project} has no variable {name}");
        return Err(ApiError::not_found(message, format!("see `quorate config vars {project}`")));
    }
    let Some(released) = released else {
        let (version, text) = stored.unwrap_or_default();
        let text = edit(&stored_name, &text)?;
        return store_variables(client, stored_name, (version, text), is_dry_run).await;
    };
    let main_file = find_main_file(&released);
    if paths.is_empty() {
        paths.push(main_file.clone());
    }
    let mut texts = released.texts.values().flatten().flatten();
    if is_set && !texts.any(|file| file.text.contains(&name) || file.text.contains("env_file")) {
        print_note(&format!(
            "note: no service of {project} uses {name}; add it under environment in the Compose file"
        ));
    }
    let mut edited = released.clone();
    let mut stored_variables = None;
    for path in &paths {
        let text = released.find_text(path).map_or("", |file| &file.text);
        if !edited.variable_files.contains(path) {
            edited.variable_files.push(path.clone());
        }
        edited = edited.with_edit(path, &edit(path, text)?);
        let is_stored = is_replaced_by_stored(&released, path);
        if is_stored || (*path == main_file && stored.is_some()) {
            let (version, text) = stored.clone().unwrap_or((0, text.to_owned()));
            stored_variables = Some((version, edit(&stored_name, &text)?));
        }
        if !is_stored {
            let file = shorten_path(path);
            print_note(&format!(
                "note: {file} is not changed, so its next deploy will undo this; edit that file too"
            ));
        } else if released.find_text(path).is_none() {
            edited.stored.insert(path.clone());
        } else if stored.is_none() {
            print_note(&format!(
                "note: from now on, deploys use {stored_name} instead of the .env in the archive"
            ));
        }
    }
    release_edit(client, ProjectEdit { released, edited, stored_variables, commit }, wait, turn)
        .await
        .map_err(|mut error| {
            // The importer's own advice is meant for a deploy.
            if error.code == ErrorCode::Usage && !is_set {
                error.message =
                    format!("{project} cannot run without {name}, so nothing was changed: {}", error.message);
            }
            error
        })
}

/// Changes only `PROJECT.env`, for a project that is not deployed yet.
async fn store_variables(
    client: &mut ApiClient,
    config: String,
    (version, text): (u64, String),
    is_dry_run: bool,
) -> Result<(), ApiError> {
    let what = format!("put {config}");
    let request = PutConfigRequest {
        config,
        options: Some(client.write_options()),
        value: text.into_bytes().into(),
        secret: true,
        hold: false,
        replaces: Some(version),
    };
    if is_dry_run {
        let plan = write_call!(client, ConfigServiceClient::plan_config, request)?;
        return print_plan(client.output, &plan, None);
    }
    let answer = write_call!(client, ConfigServiceClient::put_config, request)?;
    report_write(client, &what, answer, None).await
}
