//! Reads the files of a project into one tree: with variables replaced, and `extends` and `include` resolved.

use std::collections::BTreeSet;

use quorate_model::document::{
    DocumentError, DocumentNode, DocumentValue, ErrorCollector, TextPosition, parse_tagged_documents,
};
use quorate_model::env_file::Variables;

use super::database_variables::{ReplacedVariable, add_placeholders, asks_for_database};
use super::extension_keys::EXTENSION;
use super::merge::{
    MergeTags, entries_mut, find_child, find_child_mut, list_entries, list_items, normalize_service,
    remove_child, scalar_text, text_value,
};
use super::numbers::respell_service;
use super::variable_sources::{VariableScope, VariableSources};
use super::variables::{Interpolation, parse_env_file};
use super::volumes_from::expand_volumes_from;
use crate::context::{ImportContext, SourceKey};
use crate::input::InputFile;
use crate::names::{file_name, join_path, parent_folder};

/// The longest chain of `extends` or `include`.
const MAX_CHAIN: usize = 16;
const RESET: &str = "!reset";
const TAGS: &[&str] = &[RESET, "!override"];
pub(super) const MAX_SERVICES: usize = 200;

pub(super) struct LoadedProject {
    pub name: String,
    pub variables: Variables,
    pub sources: VariableSources,
    pub root: DocumentNode,
    /// The later lines are in the files that `include` and `extends` name.
    pub own_lines: u32,
    pub replaced_variables: Vec<ReplacedVariable>,
}

struct ProjectLoader<'a> {
    context: &'a ImportContext<'a>,
    tags: MergeTags,
    sources: VariableSources,
}

pub(super) fn load_project(context: &ImportContext<'_>, files: &[InputFile]) -> Option<LoadedProject> {
    let folder = parent_folder(&files.first()?.path);
    let mut loader =
        ProjectLoader { context, tags: MergeTags::default(), sources: VariableSources::default() };
    // The main file comes first, so that remarks about the whole project name it.
    let mut documents = loader.parse_file(files.first()?, folder);
    let start = context.options.start_folder.as_deref().unwrap_or(folder);
    let scope = read_start_variables(context, start);
    let chosen = super::settings::choose_files(context, files, start, &scope.values);
    let main = &chosen.first()?.path;
    let is_main_read = *main == files[0].path;
    if !is_main_read {
        documents.clear();
    }
    let folder = parent_folder(main);
    let mut scope = add_project_variables(context, folder, scope);
    documents.extend(
        chosen.iter().skip(usize::from(is_main_read)).flat_map(|file| loader.parse_file(file, folder)),
    );
    context.errors.is_empty().then_some(())?;
    let name = loader.choose_name(&documents, folder, &scope.values)?;
    scope.values.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
    scope.files.remove("COMPOSE_PROJECT_NAME");
    let replaced_variables = if asks_for_database(&documents, &loader.tags, &scope.values) {
        add_placeholders(context, &mut scope)
    } else {
        Vec::new()
    };
    let own_lines = context.count_lines();
    let mut root = loader.merge_documents(documents, &scope, 0)?;
    for (place, key) in loader.tags.futile_resets.take() {
        context.refuse(
            SourceKey { place, key },
            "despite !reset, Compose keeps an entry that an earlier list or merge has set",
            "remove the earlier entry, or replace all entries with !override",
        );
    }
    expand_volumes_from(context, &mut root);
    let mut sources = loader.sources;
    sources.finish(context, &root, &scope);
    context.errors.is_empty().then_some(LoadedProject {
        name,
        variables: scope.values,
        sources,
        root,
        own_lines,
        replaced_variables,
    })
}

pub(crate) fn read_project_name(context: &ImportContext<'_>, files: &[InputFile]) -> Option<String> {
    let folder = parent_folder(&files.first()?.path);
    let mut loader =
        ProjectLoader { context, tags: MergeTags::default(), sources: VariableSources::default() };
    let documents = Vec::from_iter(files.iter().flat_map(|file| loader.parse_file(file, folder)));
    let start = context.options.start_folder.as_deref().unwrap_or(folder);
    let scope = add_project_variables(context, folder, read_start_variables(context, start));
    context.errors.is_empty().then_some(())?;
    loader.choose_name(&documents, folder, &scope.values)
}

/// The variables that choose the files: the caller's, and those of the folder in which Compose would be started.
pub(super) fn read_start_variables(context: &ImportContext<'_>, folder: &str) -> VariableScope {
    let outer = VariableScope { values: context.options.variables.clone(), ..VariableScope::default() };
    read_variables(context, folder, list_env_files(context, folder), &outer)
}

/// If `COMPOSE_FILE` leads to another folder, the `.env` of that folder supplies the variables that are still missing.
fn add_project_variables(context: &ImportContext<'_>, folder: &str, scope: VariableScope) -> VariableScope {
    let is_elsewhere = context.options.start_folder.as_deref().is_some_and(|start| start != folder);
    if is_elsewhere && list_env_files(context, folder).is_none() {
        read_variables(context, folder, None, &scope)
    } else {
        scope
    }
}

/// The files that replace `.env`, if the caller's options or environment say so.
fn list_env_files(context: &ImportContext<'_>, folder: &str) -> Option<Vec<String>> {
    let options = context.options;
    let find = |name: &str| options.variables.get(name).map(String::as_str).filter(|text| !text.is_empty());
    if !options.env_files.is_empty() {
        return Some(options.env_files.clone());
    }
    if let Some(list) = find("COMPOSE_ENV_FILES") {
        return Some(list.split(',').map(|path| join_path(find("PWD").unwrap_or(folder), path)).collect());
    }
    let is_disabled = find("COMPOSE_DISABLE_ENV_FILE").is_some_and(|text| text.starts_with(['1', 't', 'T']));
    is_disabled.then(Vec::new)
}

/// Reads the named files, or else the folder's `.env`. The variables in `outer` take precedence.
fn read_variables(
    context: &ImportContext<'_>,
    folder: &str,
    named: Option<Vec<String>>,
    outer: &VariableScope,
) -> VariableScope {
    let is_required = named.is_some();
    let default = Vec::from_iter(context.host.map(|_| join_path(folder, ".env")));
    let mut scope = VariableScope::default();
    for path in named.unwrap_or(default).into_iter().filter(|path| path != "/dev/null") {
        let file = context.read_text(&SourceKey::at_line(1, ""), &path, is_required);
        let parsed = file.and_then(|file| parse_env_file(context, &file, &[&outer.values], &scope.values));
        for (name, value) in parsed.unwrap_or_default() {
            scope.files.insert(name.clone(), path.clone());
            scope.values.insert(name, value);
        }
    }
    // A shell that has read the file passes the same values.
    scope
        .files
        .retain(|name, _| outer.values.get(name).is_none_or(|value| scope.values.get(name) == Some(value)));
    scope.files.extend(outer.files.clone());
    scope.values.extend(outer.values.clone());
    scope
}

/// Calls `visit` for every value, with the key that it is under.
fn visit_values(node: &mut DocumentNode, key: &str, visit: &mut impl FnMut(&mut DocumentNode, &str)) {
    visit(node, key);
    match &mut node.value {
        DocumentValue::List(items) => items.iter_mut().for_each(|item| visit_values(item, key, visit)),
        DocumentValue::Map(entries) => {
            entries.iter_mut().for_each(|it| visit_values(&mut it.node, &it.key, visit));
        }
        DocumentValue::Null | DocumentValue::Scalar { .. } => {}
    }
}

fn services_mut(document: &mut DocumentNode) -> Vec<&mut DocumentNode> {
    let section = entries_mut(document).iter_mut().filter(|entry| entry.key == "services");
    section.flat_map(|entry| entries_mut(&mut entry.node)).map(|entry| &mut entry.node).collect()
}

/// Replaces an indentation by tabs, which YAML forbids. A file that also indents by spaces keeps its tabs, because their
/// width would be a guess.
fn replace_tabs(text: &str) -> String {
    let is_content = |line: &str| !matches!(line.trim_start().chars().next(), None | Some('#'));
    if text.lines().any(|line| line.starts_with(' ') && is_content(line)) {
        return text.to_owned();
    }
    let mut replaced = String::new();
    for line in text.split_inclusive('\n') {
        let rest = line.trim_start_matches('\t');
        replaced.extend(["  ".repeat(line.len() - rest.len()).as_str(), rest]);
    }
    replaced
}

fn make_empty_document() -> DocumentNode {
    DocumentNode { place: SourceKey::at_line(1, "").place, value: DocumentValue::Null }
}

impl ProjectLoader<'_> {
    fn parse_file(&mut self, file: &InputFile, folder: &str) -> Vec<DocumentNode> {
        let (first_line, text) = self.context.add_file(file, folder);
        let mut errors = ErrorCollector::default();
        let (mut documents, mut tagged, mut replacing) = parse_tagged_documents(&text, TAGS, &errors);
        if !errors.is_empty() {
            errors = ErrorCollector::default();
            (documents, tagged, replacing) = parse_tagged_documents(&replace_tabs(&text), TAGS, &errors);
        }
        let shift = first_line - 1;
        let misleading =
            BTreeSet::from_iter(replacing.into_iter().filter(|place| tagged.get(place) == Some(&RESET)));
        for (place, tag) in tagged {
            let places = if tag == RESET { &mut self.tags.resets } else { &mut self.tags.overrides };
            places.insert(TextPosition { line: place.line + shift, ..place });
        }
        for error in errors.into_sorted() {
            self.context.errors.push(DocumentError { line: error.line + shift, ..error });
        }
        documents.retain(|document| document.value != DocumentValue::Null);
        for document in &mut documents {
            visit_values(document, "", &mut |node, _| {
                node.place.line += shift;
                for entry in entries_mut(node) {
                    if misleading.contains(&entry.place) {
                        self.context.refuse(
                            SourceKey::at_line(entry.place.line + shift, &entry.key),
                            "despite !reset, Compose keeps the value that << brings",
                            "write !override with an empty value, such as !override []",
                        );
                    }
                    // A remark about a value should name the line of its key, not that of its first item.
                    entry.node.place = entry.place;
                    entry.place.line += shift;
                }
            });
        }
        documents
    }

    fn choose_name(&self, documents: &[DocumentNode], folder: &str, variables: &Variables) -> Option<String> {
        let context = self.context;
        let written = documents.iter().rev().find_map(|document| find_child(document, "name"));
        let at = SourceKey::at_line(written.map_or(1, |node| node.place.line), "name");
        let given = context.options.name.as_ref().or(variables.get("COMPOSE_PROJECT_NAME"));
        let mut name = match (given.filter(|name| !name.is_empty()), written.and_then(scalar_text)) {
            (Some(name), _) => name.clone(),
            (None, Some(text)) => {
                Interpolation { context, at: &at, scopes: &[variables], is_secret: false }.expand(text)?
            }
            (None, None) if context.options.is_archive => String::new(),
            (None, None) => file_name(folder).to_owned(),
        };
        name.retain(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
        match name.trim_start_matches(['-', '_']) {
            // An archive has neither the folder's name nor, usually, its `.env`, so both remedies come at once.
            "" if context.options.is_archive => {
                let remedy = format!(
                    "add a first line such as name: shop. If the project is deployed, use the name in `quorate services`. \
                     If it has variables, also {}",
                    context.advise_storing_variables()
                );
                context.fail(at, "the Compose project needs a name", &remedy)
            }
            "" => context.fail(at, "the Compose project needs a name", "add a first line such as name: shop"),
            name if name.len() > 60 => context.fail(at, "the project's name is too long", "shorten it"),
            name => Some(name.to_ascii_lowercase()),
        }
    }

    fn interpolate(&mut self, document: &mut DocumentNode, scope: &VariableScope) {
        let context = self.context;
        visit_values(document, "", &mut |node, key| {
            if let Some(text) = scalar_text(node).filter(|text| text.contains('$')) {
                let at = SourceKey::at_line(node.place.line, key);
                let expanded = Interpolation { context, at: &at, scopes: &[&scope.values], is_secret: false }
                    .expand(text);
                if expanded.is_some() {
                    self.sources.record(context, node.place, text, scope);
                }
                node.value = text_value(expanded.unwrap_or_default());
            }
        });
        self.sources.read_declarations(context, document, scope);
        for service in services_mut(document) {
            respell_service(context, service);
            self.sources.pass_variables(context, service, scope);
            normalize_service(service);
        }
    }

    fn merge_documents(
        &mut self,
        documents: Vec<DocumentNode>,
        scope: &VariableScope,
        depth: usize,
    ) -> Option<DocumentNode> {
        let mut root = make_empty_document();
        for mut own in documents {
            let at = SourceKey::at_line(own.place.line, "");
            // Each merge takes time in proportion to all that came before.
            self.count_copy(&at, &root)?;
            self.interpolate(&mut own, scope);
            let mut document = make_empty_document();
            for item in list_items(remove_child(&mut own, "include").as_ref()) {
                self.count_copy(&at, &document)?;
                let included = self.read_include(item, scope, depth)?;
                document = self.add_included(document, included);
            }
            self.tags.merge(&[], &mut document, own);
            let unextended = document.clone();
            let services = services_mut(&mut document);
            if services.len() > MAX_SERVICES {
                return self.context.fail(
                    at,
                    format!("there are more than {MAX_SERVICES} services"),
                    "split the project",
                );
            }
            for service in services {
                self.extend_service(service, &unextended, scope, 0)?;
            }
            self.tags.merge(&[], &mut root, document);
            self.tags.remove_resets(&mut root);
        }
        Some(root)
    }

    /// Where two included files define the same, the earlier one wins. Its services also stay first.
    fn add_included(&self, earlier: DocumentNode, mut included: DocumentNode) -> DocumentNode {
        let services = find_child(&earlier, "services").map(list_entries).unwrap_or_default();
        let names = Vec::from_iter(services.iter().map(|service| service.key.clone()));
        self.tags.merge(&[], &mut included, earlier);
        if let Some(services) = find_child_mut(&mut included, "services") {
            let find_rank = |key: &String| names.iter().position(|name| name == key).unwrap_or(names.len());
            entries_mut(services).sort_by_cached_key(|service| find_rank(&service.key));
        }
        included
    }

    fn count_copy(&self, at: &SourceKey, node: &DocumentNode) -> Option<()> {
        self.context.count_bytes(at, 4 * node.to_yaml_value().to_inline_yaml().len())
    }

    /// Parses a file that another one names. Its paths begin in `folder`, or else in its own folder.
    fn parse_named_file(
        &mut self,
        at: &SourceKey,
        path: &str,
        folder: Option<&str>,
    ) -> Option<Vec<DocumentNode>> {
        let file = self.context.read_text(at, path, true)?;
        Some(self.parse_file(&file, folder.unwrap_or(parent_folder(path))))
    }

    fn read_include(
        &mut self,
        item: &DocumentNode,
        outer: &VariableScope,
        depth: usize,
    ) -> Option<DocumentNode> {
        let context = self.context;
        let at = SourceKey::at_line(item.place.line, "include");
        let resolve = |node: Option<&DocumentNode>| -> Option<Vec<String>> {
            let resolve_item = |path: &DocumentNode| match scalar_text(path) {
                Some(text) => context.resolve_path(&at, text),
                None => context.fail(&at, "this is not a path", "write include: [other.yaml]"),
            };
            list_items(node).iter().map(resolve_item).collect()
        };
        let is_known =
            |key: &str| ["path", "project_directory", "env_file"].contains(&key) || key.starts_with("x-");
        if let Some(other) = list_entries(item).iter().find(|entry| !is_known(&entry.key)) {
            return context.fail(at, format!("{} is not a key of include", other.key), "remove it");
        }
        let paths = resolve(find_child(item, "path").or(Some(item)))?;
        let Some(first) = paths.first() else { return context.fail(at, "no file is named", "add a path") };
        if depth == MAX_CHAIN {
            let message = format!("{first} is in a cycle, or more than {MAX_CHAIN} files deep");
            return context.fail(at, message, "remove this line");
        }
        let folder = resolve(find_child(item, "project_directory"))?.pop();
        let folder = folder.as_deref().unwrap_or(parent_folder(first));
        let env_files = Some(resolve(find_child(item, "env_file"))?).filter(|files| !files.is_empty());
        let mut documents = Vec::new();
        for path in &paths {
            documents.extend(self.parse_named_file(&at, path, Some(folder))?);
        }
        let scope = read_variables(context, folder, env_files, outer);
        let mut included = self.merge_documents(documents, &scope, depth + 1)?;
        if let Some(node) = remove_child(&mut included, EXTENSION) {
            let message = "ignored: as in Compose, the top-level extensions of an included file do not apply";
            context.note(SourceKey::at_line(node.place.line, EXTENSION), message);
        }
        Some(included)
    }

    fn extend_service(
        &mut self,
        service: &mut DocumentNode,
        document: &DocumentNode,
        scope: &VariableScope,
        depth: usize,
    ) -> Option<()> {
        let Some(extends) = remove_child(service, "extends") else { return Some(()) };
        let at = SourceKey::at_line(extends.place.line, "extends");
        let name = scalar_text(find_child(&extends, "service").unwrap_or(&extends)).unwrap_or_default();
        if depth == MAX_CHAIN {
            return self.context.fail(
                at,
                format!("{name} is in a cycle, or more than {MAX_CHAIN} services deep"),
                "remove this key",
            );
        }
        let mut other = None;
        if let Some(path) = find_child(&extends, "file").and_then(scalar_text) {
            let path = self.context.resolve_path(&at, path)?;
            for mut part in self.parse_named_file(&at, &path, None)? {
                let merged = other.get_or_insert_with(make_empty_document);
                self.count_copy(&at, merged)?;
                self.interpolate(&mut part, scope);
                self.tags.merge(&[], merged, part);
            }
        }
        let document = other.as_ref().unwrap_or(document);
        let Some(mut base) = find_child(document, "services").and_then(|all| find_child(all, name)).cloned()
        else {
            return self.context.fail(
                at,
                format!("there is no service {name:?} to extend"),
                "correct the name",
            );
        };
        self.count_copy(&at, &base)?;
        self.extend_service(&mut base, document, scope, depth + 1)?;
        self.tags.remove_resets(&mut base);
        base.place = service.place;
        let own = std::mem::replace(service, base);
        self.tags.merge(&["services", name], service, own);
        Some(())
    }
}
