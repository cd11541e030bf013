//! Takes the values that came from files of variables out of a service. The service keeps the file's own `${NAME}`, and
//! the values go into a secret, from which the node inserts them. Each text is checked to give exactly what Compose gives.

use std::collections::BTreeMap;

use quorate_model::document::{Field, TextPosition, YamlValue, yaml_text, yaml_text_list};
use quorate_model::env_file::Variables;
use quorate_model::spec::{
    HealthProbe, SPLIT_MARK, SecretValues, ServiceSpec, USER_PATH, WORKING_DIR_PATH, Workload,
    escape_references, may_refer_to_setting, split_words,
};

use super::extension_keys::list_scalars;
use super::project::ComposeProject;
use super::variable_sources::VariableSources;
use crate::configs::store_inserted_values;
use crate::context::InsertedTexts;
use crate::draft::ServiceDraft;
use crate::names::join_path;
use crate::placeholders::replace_placeholders_in;

const COMMAND: &str = "spec.command";
const ENTRYPOINT: &str = "spec.entrypoint";
const CHECK: &str = "health.exec.command";
pub(crate) const LABELS_PATH: &str = "spec.labels";

fn find_field<'a>(parent: &Field<'a>, key: &str) -> Option<Field<'a>> {
    parent.entries().into_iter().find(|(name, _)| *name == key).map(|(_, field)| field)
}

fn list_words(draft: &ServiceDraft, path: &str) -> Vec<String> {
    draft.find_value(path).map(list_scalars).unwrap_or_default()
}

fn list_pairs(draft: &ServiceDraft, path: &str) -> Variables {
    let texts = draft.list_values(path).filter_map(|(name, value)| match value {
        YamlValue::Text(text) | YamlValue::Unquoted(text) => Some((name.to_owned(), text.clone())),
        YamlValue::List(_) | YamlValue::Map(_) => None,
    });
    texts.collect()
}

/// True if the service was deployed without references, and would be replaced only to get them.
fn runs_already(deployed: &ServiceSpec, draft: &ServiceDraft) -> bool {
    let Workload::Container(container) = &deployed.workload else { return false };
    let check = match deployed.health.check.as_ref().map(|check| &check.probe) {
        Some(HealthProbe::Exec { command }) => &command[..],
        _ => &[],
    };
    !deployed.has_inserted_values()
        && list_words(draft, "spec.image") == [container.image.as_str()]
        && list_words(draft, COMMAND) == container.command
        && list_words(draft, ENTRYPOINT) == container.entrypoint
        && list_words(draft, CHECK) == check
        && list_pairs(draft, "spec.environment") == container.environment
        && list_pairs(draft, LABELS_PATH) == container.labels
        && list_words(draft, USER_PATH) == container.user.as_slice()
        && list_words(draft, WORKING_DIR_PATH).first().map(|path| join_path("", path))
            == container.working_dir
}

/// Collects the values of one service.
struct ReferenceWriter<'a> {
    sources: &'a VariableSources,
    values: SecretValues,
    /// The file of each value, or `None` if the value is a whole text.
    files: Vec<Option<&'a str>>,
}

impl<'a> ReferenceWriter<'a> {
    /// Takes the values of the text at `place` if `is_right` accepts them. Included files may give one name two values.
    fn take_values(&mut self, place: TextPosition, is_right: impl Fn(&SecretValues) -> bool) -> bool {
        let sources: &'a VariableSources = self.sources;
        let Some(written) = sources.find_written(place) else { return false };
        let known = self.values.expose();
        let agrees = |(name, value): (&String, &String)| known.get(name).is_none_or(|old| old == value);
        let is_taken = written.values.expose().iter().all(agrees) && is_right(&written.values);
        if is_taken {
            self.values.extend(written.values.expose().clone());
            self.files.extend(sources.list_files(place).map(Some));
        }
        is_taken
    }

    /// Keeps a whole text secret, if the file's words do not give it.
    fn hide_text(&mut self, key: &str, text: &str) -> String {
        self.files.push(None);
        self.values.add_whole_text(key, text)
    }

    fn write_text(&mut self, key: &str, place: Option<TextPosition>, text: &str) -> String {
        let sources = self.sources;
        let Some((place, written)) = place.and_then(|place| Some((place, sources.find_written(place)?)))
        else {
            return escape_references(text);
        };
        // An item of a list is written as NAME=value.
        let forms = [Some(written.text.as_str()), written.text.split_once('=').map(|(_, value)| value)];
        for form in forms.into_iter().flatten() {
            if self.take_values(place, |values| values.insert_into(form).is_ok_and(|filled| filled == text)) {
                return form.to_owned();
            }
        }
        self.hide_text(key, text)
    }

    fn write_pairs(&mut self, field: Option<Field<'_>>, pairs: &Variables) -> Variables {
        let entries = field.as_ref().map(Field::entries).unwrap_or_default();
        let places = BTreeMap::from_iter(entries.iter().map(|(name, field)| (*name, field.position())));
        let write = |(name, text): (&String, &String)| {
            (name.clone(), self.write_text(name, places.get(name.as_str()).copied(), text))
        };
        pairs.iter().map(write).collect()
    }

    /// Writes `user` or `working_dir`. Returns its value, and what takes its place.
    fn write_setting(
        &mut self,
        draft: &ServiceDraft,
        path: &str,
        field: Option<Field<'_>>,
    ) -> Option<(String, String)> {
        let text = list_words(draft, path).pop()?;
        let place = field.map(|field| field.position()).filter(|_| may_refer_to_setting(path, &text));
        let written = self.write_text(path, place, &text);
        Some((text, written))
    }

    /// The words end with the items of the field. A health check drops its first item, or gets a shell in front.
    fn write_words(&mut self, key: &str, field: &Field<'_>, words: &[String]) -> Vec<String> {
        let items = if field.is_list() {
            field.parse_list(usize::MAX).unwrap_or_default()
        } else {
            vec![field.clone()]
        };
        let places = items.iter().rev().map(|item| Some(item.position())).chain(std::iter::repeat(None));
        let mut written = Vec::from_iter(
            words.iter().rev().zip(places).map(|(word, place)| self.write_text(key, place, word)),
        );
        written.reverse();
        written
    }

    /// Compose splits a command after it has inserted the values, which may have blanks or quotes.
    fn write_line(&mut self, key: &str, place: TextPosition, words: &[String]) -> Vec<String> {
        let sources = self.sources;
        let Some(written) = sources.find_written(place) else {
            return words.iter().map(|word| escape_references(word)).collect();
        };
        let split = split_words(&written.text).map(|(words, _)| words).unwrap_or_default();
        for form in [split, vec![format!("{SPLIT_MARK}{}", written.text)]] {
            if self.take_values(place, |values| values.insert_into_command(&form).is_ok_and(|it| it == words))
            {
                return form;
            }
        }
        words.iter().map(|word| self.hide_text(key, word)).collect()
    }
}

/// Rewrites the texts of a draft that can have references. Returns false, and changes nothing, if they get no references.
/// `environment` has all the variables that the service sets itself.
pub(super) fn write_references(
    project: &ComposeProject<'_>,
    name: &str,
    service: &Field<'_>,
    environment: &Variables,
    draft: &mut ServiceDraft,
) -> bool {
    let context = project.context;
    // The node inserts into every container that uses a database, so each of its `$` has to be escaped.
    let uses_database = project.database.is_some();
    let is_unchanged = !context.options.refers_always
        && project.find_deployed(name).is_some_and(|deployed| runs_already(deployed, draft));
    if !uses_database && (!context.options.has_inserted_values() || is_unchanged) {
        return false;
    }
    let mut writer =
        ReferenceWriter { sources: &project.sources, values: SecretValues::default(), files: Vec::new() };
    let is_stored =
        |path: &Option<&str>| path.zip(context.host).is_some_and(|(path, host)| host.is_stored(path));
    let filled_labels = list_pairs(draft, LABELS_PATH);
    let labels = writer.write_pairs(find_field(service, "labels"), &filled_labels);
    let label_files = writer.files.len();
    let inserted_labels =
        InsertedTexts { filled: filled_labels, are_stored: writer.files.iter().all(is_stored) };
    let user = writer.write_setting(draft, USER_PATH, find_field(service, "user"));
    let inserted_user = InsertedTexts {
        filled: user.iter().map(|(text, _)| (USER_PATH.to_owned(), text.clone())).collect(),
        are_stored: writer.files[label_files..].iter().all(is_stored),
    };
    let folder = writer.write_setting(draft, WORKING_DIR_PATH, find_field(service, "working_dir"));
    let settings = [(USER_PATH, user), (WORKING_DIR_PATH, folder)]
        .into_iter()
        .filter_map(|(path, setting)| Some((path.to_owned(), yaml_text(setting?.1))));
    let environment = writer.write_pairs(find_field(service, "environment"), environment);
    let command = find_field(service, "command");
    // The command takes the place of an empty entry point.
    let entrypoint = find_field(service, "entrypoint")
        .filter(|field| !list_scalars(&field.to_yaml_value()).concat().trim().is_empty())
        .or(command.clone());
    let check = find_field(service, "healthcheck").and_then(|section| find_field(&section, "test"));
    let mut commands = Vec::new();
    for (path, field) in [(COMMAND, command), (ENTRYPOINT, entrypoint), (CHECK, check)] {
        let Some(field) = field.filter(|_| draft.has(path)) else { continue };
        let words = list_words(draft, path);
        let written = if field.is_scalar() && path != CHECK {
            writer.write_line(path, field.position(), &words)
        } else {
            writer.write_words(path, &field, &words)
        };
        commands.push((path.to_owned(), yaml_text_list(&written)));
    }
    if writer.values.is_empty() && !uses_database {
        return false;
    }
    let pairs = [("labels", labels), ("environment", environment)].into_iter().flat_map(|(key, pairs)| {
        pairs.into_iter().map(move |(name, text)| (format!("spec.{key}.{name}"), yaml_text(text)))
    });
    let texts = pairs.chain(commands).map(|(path, value)| (path, replace_placeholders_in(value)));
    for (path, value) in texts.chain(settings) {
        draft.set(&path, value, draft.find_origin(&path));
    }
    let qualified = project.qualify(name);
    let own_file = context.find_path(&draft.origin());
    let file = writer.files.iter().flatten().next().copied().unwrap_or(&own_file);
    store_inserted_values(context, draft, &format!("{qualified}-variables"), file, &writer.values);
    let judged = [(LABELS_PATH, inserted_labels), (USER_PATH, inserted_user)];
    context
        .inserted_texts
        .borrow_mut()
        .extend(judged.map(|(path, texts)| ((qualified.clone(), path), texts)));
    true
}
