//! Lists, sets and removes single variables of a Compose project. A change is an edit of the deployed release's files,
//! as in the cockpit, so it needs neither the project's folder nor a build.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, IsTerminal, Read};
use std::path::Path;

use clap::Args;
use quorate_cockpit::command_line::ProjectEdit;
use quorate_cockpit::project_source::ProjectSource;
use quorate_cockpit::released_source::{SourceStore, fetch_released_source};
use quorate_host::standard_streams::open_input;
use quorate_import::{edit_variable, read_variables};
use quorate_model::asset::MAX_CONFIG_BYTES;
use quorate_model::document::decode_text;
use quorate_model::ids::GroupName;
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{ConfigValue, GetConfigRequest, ListReleasesResponse, PutConfigRequest};
use serde_json::json;

use crate::client::{ApiClient, write_call};
use crate::deploy::release_edit;
use crate::import::shorten_path;
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::releases::fetch::{fetch_releases, find_releases};
use crate::report::{print_plan, report_write};
use crate::table::TextTable;
use crate::wait::WaitArgs;

#[derive(Debug, Args)]
pub struct VariableArgs {
    /// Name of the Compose project
    project: String,
    /// Name of the variable
    name: String,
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
    newest_release: Option<u64>,
    commit: Option<String>,
}

fn unreadable_error(file: &str, why: impl std::fmt::Display) -> ApiError {
    ApiError::rejected(
        format!("{}: {why}", shorten_path(file)),
        "correct the file, and store or deploy it again",
    )
}

fn list_names(file: &str, text: &str) -> Result<Vec<String>, ApiError> {
    Ok(read_variables(text).map_err(|why| unreadable_error(file, why))?.expose().keys().cloned().collect())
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
        let released = match newest_release {
            Some(_) => Some(fetch_released_source(client, &group, None).await?.source),
            None if stored.is_some() => None,
            None => {
                return Err(ApiError::not_found(
                    format!("no Compose project {project}"),
                    format!(
                        "see `quorate services`; before its first deploy, run `quorate config put {stored_name} --secret -f FILE`"
                    ),
                ));
            }
        };
        Ok(Self { released, stored, stored_name, newest_release, commit })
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
        format!("{}/.env", folder.map_or("", |(folder, _)| folder))
    })
}

pub(super) async fn list_variables(client: &mut ApiClient, project: &str) -> Result<(), ApiError> {
    let ProjectVariables { released, stored, stored_name, .. } =
        ProjectVariables::fetch(client, project).await?;
    let mut places: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let source = released.unwrap_or_default();
    for (path, names) in list_files(&source)? {
        let file = if source.stored.contains(path) { stored_name.clone() } else { shorten_path(path) };
        names.into_iter().for_each(|name| places.entry(name).or_default().push(file.clone()));
    }
    let deployed = places.clone();
    for name in list_names(&stored_name, &stored.unwrap_or_default().1)? {
        places.entry(name).or_insert_with(|| vec![stored_name.clone()]);
    }
    if client.output == OutputFormat::Json {
        let items = places.iter().map(
            |(name, files)| json!({"name": name, "files": files, "deployed": deployed.contains_key(name)}),
        );
        return print_json(&json!({"items": Vec::from_iter(items)}));
    }
    let mut table = TextTable::new(["VARIABLE", "FROM"]);
    for (name, files) in places {
        let pending = if deployed.contains_key(&name) { "" } else { " (not deployed yet)" };
        table.add_row([name, files.join(", ") + pending]);
    }
    print(&table.render(&format!("no variables: quorate config set-var {project} NAME")))
}

/// Reads one line from a terminal, and everything from a pipe. The final line end is not part of the value.
fn read_value(name: &str) -> Result<String, ApiError> {
    let unreadable =
        |error: std::io::Error| ApiError::usage(format!("standard input cannot be read: {error}"), "");
    let input = open_input(Path::new("-")).map_err(unreadable)?;
    let is_typed = input.is_terminal();
    let mut input = BufReader::new(input).take(MAX_CONFIG_BYTES as u64);
    let mut bytes = Vec::new();
    if is_typed {
        print_note(&format!("type the value of {name}, and press enter"));
        input.read_until(b'\n', &mut bytes).map_err(unreadable)?;
    } else {
        input.read_to_end(&mut bytes).map_err(unreadable)?;
    }
    // The previous command in the pipeline has probably failed.
    if bytes.is_empty() {
        return Err(ApiError::usage("standard input was empty", "to set an empty value, send an empty line"));
    }
    let text = decode_text(&bytes).ok().filter(|text| bytes.len() < MAX_CONFIG_BYTES && !text.contains('\0'));
    let text = text.ok_or_else(|| {
        let message = format!("a value has to be text of less than {} KiB", MAX_CONFIG_BYTES >> 10);
        ApiError::usage(message, "encode it with base64, or pass it as a file under secrets")
    })?;
    let text = text.trim_start_matches('\u{feff}');
    Ok(text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(text).to_owned())
}

/// Sets a variable to the value on standard input, or removes it.
pub(super) async fn change_variable(
    client: &mut ApiClient,
    VariableArgs { project, name, wait }: VariableArgs,
    is_set: bool,
    is_dry_run: bool,
) -> Result<(), ApiError> {
    // The error must not repeat what may be NAME=value.
    edit_variable("", &name, None).map_err(|why| {
        ApiError::usage(
            why,
            format!("send the value on standard input: quorate config set-var {project} NAME <FILE"),
        )
    })?;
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
    let ProjectVariables { released, stored, stored_name, newest_release, commit } =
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
        let is_stored =
            *path == main_file && released.options.is_archive && released.options.env_files.is_empty();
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
    release_edit(
        client,
        ProjectEdit { released, edited, stored_variables, newest_release, commit },
        wait,
        is_dry_run,
    )
    .await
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
