//! Reads the files of a project into one tree: with variables replaced, and `extends` and `include` resolved.

use quorate_model::document::{DocumentError, DocumentNode, DocumentValue, ErrorCollector, parse_documents};
use quorate_model::env_file::Variables;

use super::merge::{MergeTags, entries_mut, find_child, normalize_service, remove_child, scalar_text};
use super::numbers::respell_variable;
use super::variables::{Interpolation, parse_env_file};
use crate::context::{ImportContext, SourceKey};
use crate::input::InputFile;
use crate::names::{file_name, join_path, parent_folder};

/// The longest chain of `extends` or `include`.
const MAX_CHAIN: usize = 16;
pub(super) const MAX_SERVICES: usize = 200;

pub(super) struct LoadedProject {
    pub name: String,
    pub variables: Variables,
    pub root: DocumentNode,
}

struct ProjectLoader<'a> {
    context: &'a ImportContext<'a>,
    tags: MergeTags,
}

pub(super) fn load_project(context: &ImportContext<'_>, files: &[InputFile]) -> Option<LoadedProject> {
    let folder = parent_folder(&files.first()?.path);
    let mut loader = ProjectLoader { context, tags: MergeTags::default() };
    let documents = Vec::from_iter(files.iter().flat_map(|file| loader.parse_file(file, folder)));
    context.errors.is_empty().then_some(())?;
    let mut variables = loader.read_variables(folder, &context.options.env_files, &context.options.variables);
    check_file_list(context, files, &variables);
    let name = loader.choose_name(&documents, folder, &variables)?;
    variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
    let root = loader.merge_documents(documents, &variables, 0)?;
    context.errors.is_empty().then_some(LoadedProject { name, variables, root })
}

/// Compose reads the files that `COMPOSE_FILE` lists. Without one of them, a different project would be deployed.
fn check_file_list(context: &ImportContext<'_>, files: &[InputFile], variables: &Variables) {
    let mut listed = variables.get("COMPOSE_FILE").into_iter().flat_map(|list| list.split_terminator(':'));
    if let Some(unread) =
        listed.find(|path| files.iter().all(|file| file_name(&file.path) != file_name(path)))
    {
        let remedy = "name all of its files, or run the command with an empty COMPOSE_FILE";
        context.refuse(SourceKey::at_line(1, ""), format!("COMPOSE_FILE also lists {unread}"), remedy);
    }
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

impl ProjectLoader<'_> {
    fn parse_file(&mut self, file: &InputFile, folder: &str) -> Vec<DocumentNode> {
        let (first_line, text) = self.context.add_file(file, folder);
        let mut errors = ErrorCollector::default();
        let mut documents = parse_documents(&text, &errors);
        if !errors.is_empty() {
            errors = ErrorCollector::default();
            documents = parse_documents(&self.remove_tags_and_tabs(&text, first_line), &errors);
        }
        let shift = first_line - 1;
        for error in errors.into_sorted() {
            self.context.errors.push(DocumentError { line: error.line + shift, ..error });
        }
        documents.retain(|document| document.value != DocumentValue::Null);
        for document in &mut documents {
            visit_values(document, "", &mut |node, _| {
                node.place.line += shift;
                for entry in entries_mut(node) {
                    // A remark about a value should name the line of its key, not that of its first item.
                    entry.node.place = entry.place;
                    entry.place.line += shift;
                }
            });
        }
        documents
    }

    /// Removes what the YAML parser refuses: Compose's two tags, which are recorded, and indentation by tabs. A file
    /// that also indents by spaces keeps its tabs, because their width would be a guess.
    fn remove_tags_and_tabs(&mut self, text: &str, first_line: u32) -> String {
        let is_content = |line: &str| !matches!(line.trim_start().chars().next(), None | Some('#'));
        let has_spaces = text.lines().any(|line| line.starts_with(' ') && is_content(line));
        let mut cleaned = String::new();
        for (number, line) in (first_line..).zip(text.lines()) {
            let rest = if has_spaces { line } else { line.trim_start_matches('\t') };
            let tag = rest.split_once(':').and_then(|(_, value)| value.split_whitespace().next());
            let tag = tag.filter(|tag| ["!reset", "!override"].contains(tag)).unwrap_or_default();
            self.tags.resets.extend((tag == "!reset").then_some(number));
            self.tags.overrides.extend((tag == "!override").then_some(number));
            cleaned.extend([
                "  ".repeat(line.len() - rest.len()),
                rest.replacen(tag, "", 1),
                "\n".to_owned(),
            ]);
        }
        cleaned
    }

    /// Reads the named files, or else the folder's `.env`. The variables in `outer` take precedence.
    fn read_variables(&self, folder: &str, named: &[String], outer: &Variables) -> Variables {
        let default = Vec::from_iter(self.context.host.map(|_| join_path(folder, ".env")));
        let mut variables = Variables::new();
        for path in if named.is_empty() { &default } else { named } {
            let file = self.context.read_text(&SourceKey::at_line(1, ""), path, !named.is_empty());
            let parsed = file.and_then(|file| parse_env_file(self.context, &file, &[outer, &variables]));
            variables.extend(parsed.unwrap_or_default());
        }
        variables.extend(outer.clone());
        variables
    }

    fn choose_name(&self, documents: &[DocumentNode], folder: &str, variables: &Variables) -> Option<String> {
        let context = self.context;
        let written = documents.iter().rev().find_map(|document| find_child(document, "name"));
        let at = SourceKey::at_line(written.map_or(1, |node| node.place.line), "name");
        let given = context.options.name.as_ref().or(variables.get("COMPOSE_PROJECT_NAME"));
        let mut name = match (given.filter(|name| !name.is_empty()), written.and_then(scalar_text)) {
            (Some(name), _) => name.clone(),
            (None, Some(text)) => Interpolation { context, at: &at, scopes: &[variables] }.expand(text)?,
            (None, None) => file_name(folder).to_owned(),
        };
        name.retain(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
        match name.trim_start_matches(['-', '_']) {
            "" => context.fail(at, "the Compose project needs a name", "add a first line such as name: shop"),
            name if name.len() > 60 => context.fail(at, "the project's name is too long", "shorten it"),
            name => Some(name.to_ascii_lowercase()),
        }
    }

    fn interpolate(&self, document: &mut DocumentNode, variables: &Variables) {
        visit_values(document, "", &mut |node, key| {
            if let Some(text) = scalar_text(node).filter(|text| text.contains('$')) {
                let at = SourceKey::at_line(node.place.line, key);
                let text =
                    Interpolation { context: self.context, at: &at, scopes: &[variables] }.expand(text);
                node.value = DocumentValue::Scalar { text: text.unwrap_or_default(), plain: false };
            } else if key == "environment" {
                entries_mut(node).iter_mut().for_each(|variable| respell_variable(self.context, variable));
            }
        });
        services_mut(document).into_iter().for_each(normalize_service);
    }

    fn merge_documents(
        &mut self,
        documents: Vec<DocumentNode>,
        variables: &Variables,
        depth: usize,
    ) -> Option<DocumentNode> {
        let mut root = DocumentNode { place: SourceKey::at_line(1, "").place, value: DocumentValue::Null };
        for mut document in documents {
            let at = SourceKey::at_line(document.place.line, "");
            // Each merge takes time in proportion to all that came before.
            self.count_copy(&at, &root)?;
            self.interpolate(&mut document, variables);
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
                self.extend_service(service, &unextended, variables, 0)?;
            }
            let includes =
                remove_child(&mut document, "include").map_or(Vec::new(), |node| match node.value {
                    DocumentValue::List(items) => items,
                    _ => vec![node],
                });
            for item in includes {
                let included = self.read_include(&item, variables, depth)?;
                self.tags.merge("", &mut root, included);
            }
            self.tags.merge("", &mut root, document);
            self.tags.remove_resets(&mut root);
        }
        Some(root)
    }

    fn count_copy(&self, at: &SourceKey, node: &DocumentNode) -> Option<()> {
        self.context.count_bytes(at, 4 * node.to_yaml_value().to_inline_yaml().len())
    }

    /// Parses a file that another one names. Also returns its folder.
    fn parse_named_file(&mut self, at: &SourceKey, path: &str) -> Option<(Vec<DocumentNode>, String)> {
        let file = self.context.read_text(at, &self.context.resolve_path(at, path)?, true)?;
        let folder = parent_folder(&file.path);
        Some((self.parse_file(&file, folder), folder.to_owned()))
    }

    fn read_include(&mut self, item: &DocumentNode, outer: &Variables, depth: usize) -> Option<DocumentNode> {
        let at = SourceKey::at_line(item.place.line, "include");
        let path = match &item.value {
            DocumentValue::Map(entries) if entries.len() == 1 => {
                find_child(item, "path").and_then(scalar_text)
            }
            _ => scalar_text(item),
        };
        let Some(path) = path else {
            return self.context.fail(
                at,
                "only a path can be included",
                "import the output of `docker compose config`",
            );
        };
        if depth == MAX_CHAIN {
            return self.context.fail(
                at,
                format!("{path} is in a cycle, or more than {MAX_CHAIN} files deep"),
                "remove this line",
            );
        }
        let (documents, folder) = self.parse_named_file(&at, path)?;
        let variables = self.read_variables(&folder, &[], outer);
        self.merge_documents(documents, &variables, depth + 1)
    }

    fn extend_service(
        &mut self,
        service: &mut DocumentNode,
        document: &DocumentNode,
        variables: &Variables,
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
        let mut others = match find_child(&extends, "file").and_then(scalar_text) {
            Some(path) => self.parse_named_file(&at, path)?.0,
            None => Vec::new(),
        };
        others.iter_mut().for_each(|other| self.interpolate(other, variables));
        let document = others.first().unwrap_or(document);
        let Some(mut base) = find_child(document, "services").and_then(|all| find_child(all, name)).cloned()
        else {
            return self.context.fail(
                at,
                format!("there is no service {name:?} to extend"),
                "correct the name",
            );
        };
        self.count_copy(&at, &base)?;
        self.extend_service(&mut base, document, variables, depth + 1)?;
        base.place = service.place;
        let own = std::mem::replace(service, base);
        self.tags.merge("", service, own);
        Some(())
    }
}
