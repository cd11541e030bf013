//! Reads service files, and joins several of them into the one text that a deploy sends.
//!
//! The texts cannot simply be put one after another, because a `group:` document and an anchor would reach into the next
//! file. So each file is parsed by itself and written again with one key or value on each line. The line of an error then
//! identifies its file, line and column.

use std::io::Read;
use std::path::{Path, PathBuf};

use quorate_formats::peer_errors::read_repeated_service;
use quorate_model::document::{
    DocumentNode, DocumentValue, ErrorCollector, MAX_DOCUMENT_BYTES, MapEntry, TextPosition, parse_documents,
};
use quorate_model::spec::{EXECUTORS, ServiceSpec, SpecDefaults, decode_text, parse_services};
use quorate_proto::error::ApiError;

use crate::output_format::json_line;

const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

fn unreadable_error(path: &Path, error: &std::io::Error) -> ApiError {
    ApiError::usage(format!("{} cannot be read: {error}", path.display()), "")
}

/// Reads a service file, in any supported text encoding.
pub(crate) fn read_spec(file: &Path) -> Result<String, ApiError> {
    quorate_cockpit::command_line::check_input(file).map_err(|error| unreadable_error(file, &error))?;
    let source =
        quorate_host::standard_streams::open_input(file).map_err(|error| unreadable_error(file, &error))?;
    read_spec_from(source, file)
}

/// Like [`read_spec`], for a file that is open already.
pub(crate) fn read_spec_from(source: impl Read, file: &Path) -> Result<String, ApiError> {
    let unreadable = |error: std::io::Error| unreadable_error(file, &error);
    let mut bytes = Vec::new();
    source.take(MAX_DOCUMENT_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > MAX_DOCUMENT_BYTES {
        return Err(ApiError::usage(
            format!("{} is larger than {MAX_DOCUMENT_BYTES} bytes", file.display()),
            "split it into several files, and deploy them one by one",
        ));
    }
    let text =
        decode_text(&bytes).map_err(|error| ApiError::usage(format!("{}: {error}", file.display()), ""))?;
    Ok(text.into_owned())
}

/// Lists the service files of a folder by name. A broken link is listed too, so that reading it fails and `--prune` does not
/// delete its services.
pub(crate) fn list_service_files(folder: &Path) -> Result<Vec<PathBuf>, ApiError> {
    let unreadable = |error: std::io::Error| unreadable_error(folder, &error);
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        let path = entry.path();
        let is_hidden = entry.file_name().to_string_lossy().starts_with(['.', '#', '~']);
        let has_extension = path.extension().is_some_and(|own| EXTENSIONS.iter().any(|known| own == *known));
        if has_extension && !is_hidden && !path.is_dir() {
            files.push(path);
        }
    }
    if files.is_empty() {
        return Err(ApiError::usage(
            format!("the folder {} has no Compose file and no *.yaml, *.yml or *.json", folder.display()),
            "name a file, or the folder that contains the files; subfolders are not read",
        ));
    }
    files.sort();
    Ok(files)
}

/// The services of one or more files, as one text.
#[derive(Debug, Default)]
pub struct ServiceText {
    /// What the node gets.
    pub text: String,
    /// The names of the joined files. Empty if the text is one file as it was written.
    files: Vec<String>,
    /// For each line of a joined text, the index of its file and its position there.
    origins: Vec<(usize, TextPosition)>,
}

impl From<String> for ServiceText {
    fn from(text: String) -> Self {
        Self { text, ..Self::default() }
    }
}

impl ServiceText {
    /// Joins files, each given as its name and its text.
    pub(crate) fn join(files: impl IntoIterator<Item = (String, String)>) -> Result<Self, ApiError> {
        let start = TextPosition { line: 1, column: 1 };
        let mut joined = Self::default();
        joined.write_line("[", start);
        for (name, text) in files {
            let services = list_service_documents(&name, &text)?;
            joined.files.push(name);
            for service in &services {
                joined.write_node(service)?;
            }
        }
        joined.write_line("]", start);
        Ok(joined)
    }

    fn write_line(&mut self, line: &str, place: TextPosition) {
        self.text.push_str(line);
        self.text.push('\n');
        self.origins.push((self.files.len().saturating_sub(1), place));
    }

    fn write_node(&mut self, node: &DocumentNode) -> Result<(), ApiError> {
        let quote = |text: &String| json_line(text).map_err(|error| ApiError::from_error(&error.into()));
        match &node.value {
            DocumentValue::Null => self.write_line(" null,", node.place),
            DocumentValue::Scalar { text, plain: true } if is_single_word(text) => {
                self.write_line(&format!(" {text},"), node.place);
            }
            DocumentValue::Scalar { text, .. } => self.write_line(&format!(" {},", quote(text)?), node.place),
            DocumentValue::List(items) => {
                self.write_line(" [", node.place);
                for item in items {
                    self.write_node(item)?;
                }
                self.write_line(" ],", node.place);
            }
            DocumentValue::Map(entries) => {
                self.write_line(" {", node.place);
                for entry in entries {
                    self.write_line(&format!(" {}:", quote(&entry.key)?), entry.place);
                    self.write_node(&entry.node)?;
                }
                self.write_line(" },", node.place);
            }
        }
        if self.text.len() + "]\n".len() > MAX_DOCUMENT_BYTES {
            return Err(ApiError::usage(
                format!("together, the files are larger than the {MAX_DOCUMENT_BYTES} bytes of one deploy"),
                "deploy them in several parts, such as one for each group",
            ));
        }
        Ok(())
    }

    /// True if the text comes from a folder or from several files.
    pub fn is_joined(&self) -> bool {
        !self.files.is_empty()
    }

    /// Parses the services without a cluster. Tries each default executor, because only the node knows the real one, and
    /// also returns the one that fits.
    pub fn parse(&self) -> Result<(Vec<ServiceSpec>, &'static str), ApiError> {
        let parse = |executor: &'static str| {
            let defaults = SpecDefaults { executor: executor.to_owned(), ..SpecDefaults::default() };
            parse_services(&self.text, &defaults).map(|specs| (specs, executor))
        };
        parse(EXECUTORS[0])
            .or_else(|errors| EXECUTORS[1..].iter().find_map(|name| parse(name).ok()).ok_or(errors))
            .map_err(|errors| self.locate_error(ApiError::usage(errors.to_string(), "")))
    }

    /// Replaces positions in the joined text with positions in the files.
    pub(crate) fn locate_error(&self, mut error: ApiError) -> ApiError {
        if self.is_joined() {
            let locate = |line: &str| self.locate_line(line).unwrap_or_else(|| line.to_owned());
            let mut lines: Vec<String> = error.message.lines().map(locate).collect();
            lines.dedup();
            error.message = lines.join("\n");
        }
        error
    }

    fn locate_line(&self, message: &str) -> Option<String> {
        let find_origin = |line: &str| {
            let (file, place) = self.origins.get(line.parse::<usize>().ok()?.checked_sub(1)?)?;
            Some((self.files.get(*file)?, *place))
        };
        let (line, rest) = message.strip_prefix("line ")?.split_once(", column ")?;
        let (file, TextPosition { line, column }) = find_origin(line)?;
        let (_, problem) = rest.split_once(": ")?;
        let repeated = read_repeated_service(problem).and_then(|(before, first_line, remedy)| {
            let (first_file, first) = find_origin(first_line)?;
            Some(format!("{before} described in {first_file} on line {};{remedy}", first.line))
        });
        Some(format!("{file}: line {line}, column {column}: {}", repeated.as_deref().unwrap_or(problem)))
    }
}

/// True if the text needs no quotes. Numbers and booleans have to stay without them.
fn is_single_word(text: &str) -> bool {
    text.contains(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._+-".contains(c))
}

/// Returns the documents of a file's services, each with the group that a `group:` document before it names.
fn list_service_documents(name: &str, text: &str) -> Result<Vec<DocumentNode>, ApiError> {
    let errors = ErrorCollector::default();
    let documents = parse_documents(text, &errors);
    if !errors.is_empty() {
        let errors = errors.into_sorted();
        let lines = Vec::from_iter(errors.iter().map(|error| format!("{name}: {error}")));
        return Err(ApiError::usage(lines.join("\n"), ""));
    }
    let items = documents.into_iter().flat_map(|document| match document.value {
        DocumentValue::List(items) => items,
        _ => vec![document],
    });
    let mut services = Vec::new();
    let mut group: Option<MapEntry> = None;
    for mut item in items {
        match &mut item.value {
            DocumentValue::Null => continue,
            DocumentValue::Map(entries) if !entries.is_empty() => {
                if entries.iter().all(|entry| entry.key.starts_with("x-")) {
                    continue;
                }
                if let [only] = &entries[..]
                    && only.key == "group"
                {
                    // Without a name, the document is passed on, so that the parser reports it.
                    if only.node.value != DocumentValue::Null {
                        group = Some(only.clone());
                        continue;
                    }
                } else {
                    entries.retain(|entry| entry.key != "group" || entry.node.value != DocumentValue::Null);
                    if entries.iter().all(|entry| entry.key != "group") {
                        entries.extend(group.clone());
                    }
                }
            }
            _ => {}
        }
        services.push(item);
    }
    if services.is_empty() {
        return Err(ApiError::usage(
            format!("{name} describes no service"),
            "remove or rename the file; a group or an anchor applies only within its own file",
        ));
    }
    Ok(services)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn join(files: &[(&str, &str)]) -> Result<Vec<ServiceSpec>, ApiError> {
        let files = files.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
        Ok(ServiceText::join(files)?.parse()?.0)
    }

    #[test]
    fn a_folder_gives_its_service_files_by_name() {
        let folder = tempfile::tempdir().unwrap();
        assert!(list_service_files(folder.path()).is_err());
        for name in ["c.json", "a.yml", "b.yaml", ".d.yaml", "b.yaml~", "#b.yaml#", "b.yaml.bak", "README.md"]
        {
            std::fs::write(folder.path().join(name), "").unwrap();
        }
        std::fs::create_dir(folder.path().join("old.yaml")).unwrap();
        std::os::unix::fs::symlink("nowhere", folder.path().join("link.yaml")).unwrap();
        let expected = ["a.yml", "b.yaml", "c.json", "link.yaml"].map(|name| folder.path().join(name));
        assert_eq!(list_service_files(folder.path()).unwrap(), expected);
    }

    #[test]
    fn joined_files_mean_what_each_means_alone() {
        let shop = "\u{feff}x-run: &run\n  command: [sh, -c, 'echo \"a, b\" # c', -1]\n---\ngroup: shop\n---\n\
                    name: web\nreplicas: 2\nexclusive: false\nspec:\n  <<: *run\n  environment:\n    A: |\n      é\n      b\n\
                    ---\nname: api\ngroup: other\nspec: *run";
        let alone = r#"[{"name": "db", "spec": {"command": ["db"]}}]"#;
        let each = [shop, alone].map(|text| parse_services(text, &SpecDefaults::default()).unwrap()).concat();
        assert_eq!(each[2].group, None);
        assert_eq!(join(&[("a.yaml", shop), ("b.json", alone)]).unwrap(), each);
    }

    #[test]
    fn an_error_names_its_own_file_and_line() {
        let web = "# The shop.\nname: web\nspec: &run {command: [web]}\n";
        for (text, expected) in [
            ("name: db\nspec: {command: [db]}\nreplicas: many", "b.yaml: line 3, column 11: replicas"),
            ("name: db\nspec: *run", "b.yaml: line 2, column 7"),
            ("name: web\nspec: {command: [db]}", "already described in a.yaml on line 2;"),
            ("group: shop", "b.yaml describes no service"),
        ] {
            let message = join(&[("a.yaml", web), ("b.yaml", text)]).unwrap_err().message;
            assert!(message.contains(expected), "{message}");
        }
        let large = format!("name: {}", "x".repeat(600_000));
        let message = join(&[("a.yaml", &large), ("b.yaml", &large)]).unwrap_err().message;
        assert!(message.starts_with("together"), "{message}");
    }
}
