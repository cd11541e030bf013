//! Translates `environment`, `env_file`, `label_file`, `secrets` and `configs`.

use quorate_model::asset::MAX_CONFIG_BYTES;
use quorate_model::document::{Field, YamlValue, yaml_text};
use quorate_model::env_file::Variables;
use quorate_model::project_database::variables::{
    DATABASE_VARIABLES, HOST_VARIABLE, NAME_VARIABLE, URL_VARIABLE,
};

use super::database_variables::ReplacedVariable;
use super::keys::{ComposeKeys, read_items, read_pairs, read_text};
use super::merge::{keep_last, replace_in_place};
use super::project::ComposeProject;
use super::references::write_references;
use super::variables::{parse_env_file, parse_raw_file};
use crate::configs::{MAX_VARIABLES, VariableFiles};
use crate::context::{ImportContext, SourceKey};
use crate::draft::{ServiceDraft, yaml_map};
use crate::names::{join_path, make_name};
use crate::placeholders::has_placeholder;

pub(super) fn translate_environment<'a>(
    project: &ComposeProject<'a>,
    keys: &mut ComposeKeys<'a>,
    draft: &mut ServiceDraft,
    service: &str,
    definition: &Field<'_>,
) {
    let context = project.context;
    let mut own = Variables::new();
    let mut secret = Variables::new();
    let mut unset = Vec::new();
    for (name, field) in read_pairs(keys.take("environment"), MAX_VARIABLES) {
        let value = if field.is_null() { project.variables.get(name).cloned() } else { read_text(&field) };
        let Some(value) = value.filter(|value| context.count_bytes(&(&field).into(), value.len()).is_some())
        else {
            unset.push((name, field));
            continue;
        };
        if project.database.is_some() && name == URL_VARIABLE && !has_placeholder(&value) {
            project.judge_replaced_variable(&ReplacedVariable {
                name: URL_VARIABLE,
                value,
                origin: (&field).into(),
            });
            continue;
        }
        if project.sources.list_secret_names(field.position()).is_empty() {
            draft.set_variable(name, &value, &field);
        } else {
            secret.insert(name.to_owned(), value.clone());
        }
        own.insert(name.to_owned(), value);
    }
    let mut passed = Vec::new();
    let overridden = own.keys().filter(|name| !secret.contains_key(*name)).cloned().collect();
    let mut files = VariableFiles::new(context, overridden);
    let listed = read_items(keys.take("env_file")).into_iter().filter_map(|item| read_entry(project, &item));
    for entry in replace_in_place(listed.collect(), |entry| format!("{} {}", entry.spelling, entry.path)) {
        let Some(file) = context.read_text(&entry.origin, &entry.path, entry.is_required) else {
            context.note_about(&entry.origin, "optional files that do not exist are dropped", &entry.path);
            continue;
        };
        let outer = [&project.variables, &own];
        let parsed = if entry.is_raw {
            parse_raw_file(context, &file, &outer)
        } else {
            parse_env_file(context, &file, &outer, &files.variables)
        };
        let Some(mut variables) = parsed else { continue };
        // A name without a value under environment also removes what a file sets.
        variables.retain(|name, _| unset.iter().all(|(other, _)| *other != name.as_str()));
        if project.database.is_some() {
            for name in [URL_VARIABLE, HOST_VARIABLE, NAME_VARIABLE] {
                if let Some(value) = variables.get(name).filter(|value| !has_placeholder(value)) {
                    project.judge_replaced_variable(&ReplacedVariable::in_file(context, name, value.clone()));
                }
            }
            // The container gets the cluster's value for each of these that the file sets.
            for name in DATABASE_VARIABLES.into_iter().filter(|name| variables.remove(*name).is_some()) {
                passed.extend(project.variables.get(name).map(|placeholder| (name, placeholder.clone())));
            }
        }
        files.add_file(draft, &project.name, &file, variables, &entry.origin);
    }
    for (name, placeholder) in passed {
        own.entry(name.to_owned()).or_insert(placeholder);
    }
    for (name, field) in &unset {
        context.note_about(field, "as in Compose, variables that are not set are not passed on", name);
    }
    if write_references(project, service, definition, &own, draft) {
        return;
    }
    secret.retain(|name, value| files.variables.get(name) != Some(&*value));
    let at = draft.origin();
    files.add_values(
        draft,
        &format!("{}-environment", project.qualify(service)),
        &context.find_path(&at),
        secret,
        &at,
    );
}

struct EnvFileEntry {
    /// Compose takes two entries for one only if they are spelled alike. Empty for the shortest spelling of the path.
    spelling: String,
    path: String,
    is_required: bool,
    is_raw: bool,
    origin: SourceKey,
}

fn read_entry<'a>(project: &ComposeProject<'a>, item: &Field<'a>) -> Option<EnvFileEntry> {
    let origin = SourceKey::from(item);
    let mut keys = ComposeKeys::of_item(project.context, item, "path");
    let is_required = keys.take_bool("required").unwrap_or(true);
    let is_raw =
        keys.take_word("format").and_then(|(_, field)| field.parse_choice(&[("raw", true)])).is_some();
    let written_path = keys.take_text("path").unwrap_or_default();
    let path = project.context.resolve_path(&origin, &written_path)?;
    // Compose respells the paths of an included or extended file.
    let is_shortest =
        origin.place.line > project.own_lines || !written_path.split('/').any(|part| part == ".");
    let spelling = if is_shortest && !written_path.starts_with('/') { String::new() } else { written_path };
    Some(EnvFileEntry { spelling, path, is_required, is_raw, origin })
}

/// Has to run before `labels` are copied, because those take precedence.
pub(super) fn translate_label_files(
    context: &ImportContext<'_>,
    keys: &mut ComposeKeys<'_>,
    draft: &mut ServiceDraft,
) {
    let mut labels = Variables::new();
    for item in read_items(keys.take("label_file")) {
        let at = SourceKey::from(&item);
        let path = read_text(&item).and_then(|path| context.resolve_path(&at, &path));
        let file = path.and_then(|path| context.read_text(&at, &path, true));
        let parsed = file.and_then(|file| parse_env_file(context, &file, &[&labels], &Variables::new()));
        for (name, value) in parsed.unwrap_or_default() {
            if labels.len() > MAX_VARIABLES {
                return context.refuse(at, "the files have too many labels", "remove some");
            }
            draft.set(&format!("spec.labels.{name}"), yaml_text(&value), &at);
            labels.insert(name, value);
        }
    }
}

pub(super) fn translate_files<'a>(
    project: &ComposeProject<'a>,
    keys: &mut ComposeKeys<'a>,
    draft: &mut ServiceDraft,
) {
    for (section, folder) in [("secrets", "/run/secrets"), ("configs", "/")] {
        let uses = read_items(keys.take(section)).into_iter().map(|item| {
            let mut keys = ComposeKeys::of_item(project.context, &item, "source");
            let source = keys.take_text("source").unwrap_or_default();
            (join_path(folder, &keys.take_text("target").unwrap_or(source.clone())), source, item)
        });
        for (target, source, item) in keep_last(uses.collect(), |it| it.0.clone()) {
            if let Some(config) = describe_file(project, section, &source, &target, &item) {
                draft.push("configs", config, &item);
            }
        }
    }
}

/// Returns the item of `configs` for a declared secret or config.
fn describe_file(
    project: &ComposeProject<'_>,
    section: &'static str,
    source: &str,
    target: &str,
    item: &Field<'_>,
) -> Option<YamlValue> {
    let context = project.context;
    let is_secret = section == "secrets";
    let mut keys = project.open_declaration(section, source, item)?;
    let describe = |name: &str| yaml_map([("name", yaml_text(name)), ("path", yaml_text(target))]);
    if let Some(name) = keys.take_external_name(source) {
        let flag = if is_secret { " --secret" } else { "" };
        let message =
            format!("store each of the external {section} with `quorate config put NAME -f FILE{flag}`");
        context.note_about(item, message, &name);
        return Some(describe(&name));
    }
    let store_secret = |text: &str, field: &Field<'_>| -> Option<YamlValue> {
        if text.len() > MAX_CONFIG_BYTES {
            return field
                .report_error(format!("the value has more than {MAX_CONFIG_BYTES} bytes"), "shorten it");
        }
        let name = format!("{}-{source}", project.name);
        Some(describe(&context.add_generated_secret(&name, &context.find_path(&field.into()), text)))
    };
    if let Some((variable, field)) = keys.take_word("environment") {
        return match project.sources.declared_values.get(&field.position()) {
            Some(value) => store_secret(value, &field),
            None => field.report_error(format!("${variable} is not set"), context.advise_on_variable()),
        };
    }
    if let Some(field) = keys.take("content") {
        let text = read_text(&field)?;
        context.count_bytes(&item.into(), text.len())?;
        // A deploy replaces no container only to encrypt what the cluster has already.
        let is_deployed =
            !context.options.refers_always
                && context.options.deployed.iter().flat_map(|spec| &spec.assets.configs).any(|config| {
                    config.path.as_deref() == Some(target) && config.text.as_ref() == Some(&text)
                });
        let has_values =
            context.options.has_inserted_values() && project.sources.find_written(field.position()).is_some();
        if (has_values && !is_deployed) || !project.sources.list_secret_names(field.position()).is_empty() {
            return store_secret(&text, &field);
        }
        return Some(yaml_map([
            ("name", yaml_text(make_name(source))),
            ("path", yaml_text(target)),
            ("text", yaml_text(text)),
        ]));
    }
    let Some((path, field)) = keys.take_word("file") else {
        return item.report_error(
            format!("{source} has no file"),
            format!("name one under the top-level key {section}"),
        );
    };
    let at = SourceKey::from(&field);
    let path = context.resolve_path(&at, &path)?;
    let file = context.read_file(&at, &path, true)?;
    if file.bytes.len() > MAX_CONFIG_BYTES {
        return context.fail(
            at,
            format!("{path} has more than {MAX_CONFIG_BYTES} bytes"),
            "mount it under volumes, with :ro",
        );
    }
    Some(describe(&context.add_config(&project.name, &path, &file.bytes, is_secret)))
}
