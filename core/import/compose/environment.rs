//! Translates `environment`, `env_file`, `secrets` and `configs`.

use quorate_model::asset::MAX_CONFIG_BYTES;
use quorate_model::document::{Field, YamlValue, yaml_text};
use quorate_model::env_file::Variables;

use super::ComposeProject;
use super::keys::{ComposeKeys, read_items, read_pairs, read_text};
use super::merge::keep_last;
use super::variables::parse_env_file;
use crate::configs::{MAX_VARIABLES, VariableFiles};
use crate::context::SourceKey;
use crate::draft::{ServiceDraft, yaml_map};
use crate::input::InputFile;
use crate::names::{join_path, make_name};

pub(super) fn translate_environment<'a>(
    project: &ComposeProject<'a>,
    keys: &mut ComposeKeys<'a>,
    draft: &mut ServiceDraft,
) {
    let context = project.context;
    let written = read_pairs(keys.take("environment"), MAX_VARIABLES);
    let mut own = Variables::new();
    for (name, field) in &written {
        let value = if field.is_null() { project.variables.get(*name).cloned() } else { read_text(field) };
        match value.filter(|value| context.count_bytes(&field.into(), value.len()).is_some()) {
            Some(value) => {
                draft.set_variable(name, &value, field);
                own.insert((*name).to_owned(), value);
            }
            None => context.note(field, format!("${name} is not set, so it is not passed on")),
        }
    }
    let Some(list) = keys.take("env_file") else { return };
    let mut files = VariableFiles::default();
    for item in read_items(Some(list.clone())) {
        if let Some((file, variables)) =
            read_env_file(project, &item, &[&project.variables, &own, &files.wanted])
        {
            files.add_file(context, draft, &project.name, &file, variables);
        }
    }
    for (name, field) in &written {
        files.wanted.remove(*name);
        if !own.contains_key(*name) && files.stored.contains_key(*name) {
            context.note(field, format!("{name} gets its value from env_file; Compose would leave it unset"));
        }
    }
    files.write_differences(context, draft, &(&list).into());
}

fn read_env_file<'a>(
    project: &ComposeProject<'a>,
    item: &Field<'a>,
    outer: &[&Variables],
) -> Option<(InputFile, Variables)> {
    let context = project.context;
    let at = SourceKey::from(item);
    let mut keys = ComposeKeys::of_item(context, item, "path");
    let is_required = keys.take_bool("required").unwrap_or(true);
    let path = context.resolve_path(&at, &keys.take_text("path").unwrap_or_default())?;
    let Some(file) = context.read_text(&at, &path, is_required) else {
        context.note(item, format!("dropped, because {path} does not exist"));
        return None;
    };
    let variables = parse_env_file(context, &file, outer)?;
    Some((file, variables))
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
        context.note(
            item,
            format!("this needs a stored configuration: quorate config put {name} -f FILE{flag}"),
        );
        return Some(describe(&name));
    }
    if let Some(text) = keys.take_text("content") {
        context.count_bytes(&item.into(), text.len())?;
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
            "mount it under volumes",
        );
    }
    Some(describe(&context.add_config(&project.name, &path, &file.bytes, is_secret)))
}
