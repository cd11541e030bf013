//! What one translation collects: its files, notes and errors. The lines of all files are numbered in one sequence, so
//! a value still knows its file after several files were merged.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_model::document::{
    DocumentError, ErrorCollector, Field, MAX_DOCUMENT_BYTES, TextPosition, decode_text,
};
use quorate_model::env_file::Variables;
use quorate_model::spec::{SecretValues, TELLING_CHARS};

use crate::build_request::BuildRequest;
use crate::configs::ImportedConfig;
use crate::input::{ARCHIVE_ROOT, HostFile, ImportHost, ImportOptions, InputFile};
use crate::names::{is_within, join_path};
use crate::origins::ComposeOrigins;
use crate::placeholders::replace_placeholders;

/// What a file with `backup.from` says about the copy.
pub(crate) struct ProjectCopy {
    pub name: String,
    pub original: String,
    pub origin: SourceKey,
    pub accepted: Vec<String>,
}

/// The limit for all that is read or repeated: files, the values of variables, and extended services.
const MAX_EXPANDED_BYTES: usize = 8 * MAX_DOCUMENT_BYTES;
/// What opening a file counts towards that limit.
const BYTES_PER_FILE: usize = 4_096;
const MAX_SHOWN_CHARS: usize = 600;
/// The most subjects that one note names.
const MAX_SUBJECTS: usize = 8;
/// Shorter values stay in a refusal and in the output of a build, since replacing them would garble other words.
pub const MIN_HIDDEN_CHARS: usize = 4;
pub(crate) const USE_COMMAND_LINE: &str = "save the file, and run quorate deploy -f FILE";

/// A note or a refusal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remark {
    /// The path of the file that it is about.
    pub file: String,
    /// Its place in that file, and its words.
    pub detail: DocumentError,
    /// True for a warning that data may be lost or unprotected, which every deploy repeats.
    pub is_about_data: bool,
}

/// Formats the remark without its file.
impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DocumentError { line, field, message, remedy, .. } = &self.detail;
        write!(f, "line {line}: ")?;
        if !field.is_empty() {
            write!(f, "{field:.MAX_SHOWN_CHARS$}: ")?;
        }
        write!(f, "{message:.MAX_SHOWN_CHARS$}")?;
        if remedy.is_empty() { Ok(()) } else { write!(f, "; {remedy:.MAX_SHOWN_CHARS$}") }
    }
}

/// The key of an imported file that a value or a remark comes from.
#[derive(Debug, Clone)]
pub(crate) struct SourceKey {
    pub place: TextPosition,
    pub key: String,
}

impl SourceKey {
    pub fn at_line(line: u32, key: &str) -> Self {
        Self { place: TextPosition { line, column: 1 }, key: format!("{key:.MAX_SHOWN_CHARS$}") }
    }

    pub fn describe(self, message: String, remedy: String) -> DocumentError {
        DocumentError { line: self.place.line, column: self.place.column, field: self.key, message, remedy }
    }
}

impl From<&Field<'_>> for SourceKey {
    fn from(field: &Field<'_>) -> Self {
        Self { place: field.position(), key: field.path().to_owned() }
    }
}

impl From<&SourceKey> for SourceKey {
    fn from(origin: &SourceKey) -> Self {
        origin.clone()
    }
}

#[derive(Debug, Clone, Default)]
struct NumberedFile {
    path: String,
    /// The folder that its relative paths begin in.
    folder: String,
    lines_before: u32,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct NumberedFiles(Vec<NumberedFile>);

impl NumberedFiles {
    fn find(&self, line: u32) -> NumberedFile {
        self.0.iter().rfind(|file| file.lines_before < line).cloned().unwrap_or_default()
    }

    /// Turns a line of the one sequence into a file and its line.
    pub fn locate(&self, detail: DocumentError, is_about_data: bool) -> Remark {
        let file = self.find(detail.line);
        let detail = DocumentError { line: detail.line - file.lines_before, ..detail };
        Remark { file: file.path, detail, is_about_data }
    }
}

/// The notes that have the same message.
struct FoldedNote {
    first: SourceKey,
    /// The file, line and key of each. A file that is read twice counts once.
    places: BTreeSet<(String, u32, String)>,
    /// The variables, volumes or services that they are about.
    subjects: BTreeSet<String>,
    is_about_data: bool,
}

impl FoldedNote {
    fn describe(mut self, mut message: String) -> DocumentError {
        if self.places.len() > 1 && !self.first.key.is_empty() {
            self.first.key = format!("{} and {} more", self.first.key, self.places.len() - 1);
        }
        if !self.subjects.is_empty() {
            let named = Vec::from_iter(self.subjects.iter().take(MAX_SUBJECTS).map(String::as_str));
            message = format!("{message}: {}", named.join(", "));
        }
        if self.subjects.len() > MAX_SUBJECTS {
            message = format!("{message} and {} more", self.subjects.len() - MAX_SUBJECTS);
        }
        self.first.describe(message, String::new())
    }
}

/// What a restricted deploy has to know about a key of a service with references.
pub(crate) struct InsertedTexts {
    pub filled: Variables,
    /// True if all their values come from the stored variables, which the files cannot change.
    pub are_stored: bool,
}

/// A variable can be in the name of an item such as `NAME=value`, but not in that of a service or of its key.
fn hide_in_key(key: &mut String, values: &SecretValues, least: usize) {
    let start =
        if key.starts_with("services.") { key.match_indices('.').nth(2).map(|(at, _)| at) } else { Some(0) };
    let mut rest = key.split_off(start.unwrap_or(key.len()));
    values.hide_in(&mut rest, least);
    key.push_str(&rest);
}

pub(crate) struct ImportContext<'a> {
    pub options: &'a ImportOptions,
    pub host: Option<&'a dyn ImportHost>,
    pub errors: ErrorCollector,
    pub configs: RefCell<Vec<ImportedConfig>>,
    pub missing_folders: RefCell<BTreeSet<String>>,
    pub inactive_services: RefCell<BTreeSet<String>>,
    pub origins: RefCell<ComposeOrigins>,
    /// Set if the project starts on the backups of another.
    pub copy: RefCell<Option<ProjectCopy>>,
    pub builds: RefCell<Vec<BuildRequest>>,
    pub skipped_builds: RefCell<BTreeSet<String>>,
    /// The paths of the host that stand in for paths of an archive, by the latter.
    pub kept_folders: RefCell<BTreeMap<String, String>>,
    /// By the name of the service and the path of the key.
    pub inserted_texts: RefCell<BTreeMap<(String, &'static str), InsertedTexts>>,
    pub shown_variables: RefCell<BTreeSet<String>>,
    /// The values that files of variables have put into each line.
    pub secret_lines: RefCell<BTreeMap<u32, SecretValues>>,
    /// The lines of files of variables that set a `COMPOSE_*` or `DATABASE_*` variable, by its name.
    pub setting_lines: RefCell<BTreeMap<String, u32>>,
    unhidden_refusals: RefCell<Vec<DocumentError>>,
    /// By message, so that the notes of one kind become one line.
    notes: RefCell<BTreeMap<String, FoldedNote>>,
    pub files: RefCell<NumberedFiles>,
    line_count: Cell<u32>,
    expanded_bytes: Cell<usize>,
}

impl<'a> ImportContext<'a> {
    pub fn new(options: &'a ImportOptions, host: Option<&'a dyn ImportHost>) -> Self {
        Self {
            options,
            host,
            errors: ErrorCollector::default(),
            configs: RefCell::default(),
            missing_folders: RefCell::default(),
            inactive_services: RefCell::default(),
            origins: RefCell::default(),
            copy: RefCell::default(),
            unhidden_refusals: RefCell::default(),
            builds: RefCell::default(),
            skipped_builds: RefCell::default(),
            kept_folders: RefCell::default(),
            inserted_texts: RefCell::default(),
            shown_variables: RefCell::default(),
            secret_lines: RefCell::default(),
            setting_lines: RefCell::default(),
            notes: RefCell::default(),
            files: RefCell::default(),
            line_count: Cell::new(0),
            expanded_bytes: Cell::new(0),
        }
    }

    /// Numbers a file's lines. Returns the number of its first line, and its text with Unix line ends.
    pub fn add_file(&self, file: &InputFile, folder: &str) -> (u32, String) {
        let text = file.text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        let lines_before = self.line_count.get();
        // A syntax error may lie just after the last line.
        self.line_count.set(lines_before + text.lines().count() as u32 + 2);
        let numbered = NumberedFile { path: file.path.clone(), folder: folder.to_owned(), lines_before };
        self.files.borrow_mut().0.push(numbered);
        (lines_before + 1, text)
    }

    /// The number of lines in the files so far.
    pub fn count_lines(&self) -> u32 {
        self.line_count.get()
    }

    fn find_file(&self, line: u32) -> NumberedFile {
        self.files.borrow().find(line)
    }

    /// The folder after which the project's own paths are named, so that they keep their names wherever it lies.
    pub fn find_start_folder(&self) -> String {
        join_path("", &self.options.start_folder.clone().unwrap_or_else(|| self.find_file(1).folder))
    }

    /// For a path of an archive, the ending that it would also have in a copy of the project on a host.
    pub fn find_archive_ending<'p>(&self, path: &'p str) -> Option<&'p str> {
        let start = self.find_start_folder();
        let below = path.strip_prefix(ARCHIVE_ROOT)?;
        Some(path.strip_prefix(&start).filter(|rest| rest.starts_with('/')).unwrap_or(below))
    }

    pub fn find_path(&self, at: &SourceKey) -> String {
        self.find_file(at.place.line).path
    }

    pub fn note(&self, at: impl Into<SourceKey>, message: impl Into<String>) {
        self.add_note(at.into(), message.into(), None, false);
    }

    /// Notes something that can apply to many subjects. The message names none of them, and their list follows it after
    /// a colon.
    pub fn note_about(&self, at: impl Into<SourceKey>, message: impl Into<String>, subject: &str) {
        self.add_note(at.into(), message.into(), Some(subject.to_owned()), false);
    }

    /// Adds a note that data may be lost or unprotected.
    pub fn warn_about_data(
        &self,
        at: impl Into<SourceKey>,
        message: impl Into<String>,
        subject: Option<&str>,
    ) {
        self.add_note(at.into(), message.into(), subject.map(str::to_owned), true);
    }

    fn add_note(
        &self,
        mut at: SourceKey,
        mut message: String,
        mut subject: Option<String>,
        is_about_data: bool,
    ) {
        // Only the values of this line are hidden, because another value may be a word of the message too.
        if let Some(values) = self.secret_lines.borrow().get(&at.place.line) {
            hide_in_key(&mut at.key, values, MIN_HIDDEN_CHARS);
            subject.iter_mut().for_each(|text| values.hide_in(text, MIN_HIDDEN_CHARS));
            values.hide_in(&mut message, TELLING_CHARS);
        }
        let mut notes = self.notes.borrow_mut();
        let note = notes.entry(message).or_insert_with(|| FoldedNote {
            first: at.clone(),
            places: BTreeSet::new(),
            subjects: BTreeSet::new(),
            is_about_data: false,
        });
        let file = self.find_file(at.place.line);
        note.places.insert((file.path, at.place.line - file.lines_before, at.key));
        note.subjects.extend(subject);
        note.is_about_data |= is_about_data;
    }

    pub fn refuse(&self, at: impl Into<SourceKey>, message: impl Into<String>, remedy: impl Into<String>) {
        self.errors.push(at.into().describe(message.into(), remedy.into()));
    }

    /// Like [`Self::refuse`], for a remedy that has to be typed as it is shown. It may name hosts, databases and paths that
    /// came from variables, and nothing else that did.
    pub fn refuse_unhidden(&self, at: &SourceKey, message: String, remedy: String) {
        let error = at.clone().describe(message, remedy);
        self.unhidden_refusals.borrow_mut().push(error.clone());
        self.errors.push(error);
    }

    /// Like [`Self::refuse`], for a function that then has no result.
    pub fn fail<T>(&self, at: impl Into<SourceKey>, message: impl Into<String>, remedy: &str) -> Option<T> {
        self.refuse(at, message, remedy);
        None
    }

    /// Counts bytes towards the limit, and returns `None` once it is passed.
    pub fn count_bytes(&self, at: &SourceKey, bytes: usize) -> Option<()> {
        let before = self.expanded_bytes.get();
        self.expanded_bytes.set(before.saturating_add(bytes));
        let fits = self.expanded_bytes.get() <= MAX_EXPANDED_BYTES;
        if !fits && before <= MAX_EXPANDED_BYTES {
            let message = format!("with all that they refer to, the files exceed {MAX_EXPANDED_BYTES} bytes");
            self.refuse(at, message, "import them in smaller parts");
        }
        fits.then_some(())
    }

    /// Makes a path absolute, as seen from the file that names it.
    pub fn resolve_path(&self, at: &SourceKey, path: &str) -> Option<String> {
        if self.host.is_none() && !path.starts_with('/') {
            return self.fail(at, format!("{path} is relative to a file's folder"), USE_COMMAND_LINE);
        }
        match (path.strip_prefix('~'), self.options.variables.get("HOME")) {
            (Some(rest), Some(home)) => Some(join_path(home, rest.trim_start_matches('/'))),
            (Some(_), None) => {
                self.fail(at, "~ has no meaning, because HOME is not set", "write the full path")
            }
            (None, _) if path.starts_with('/') => Some(join_path("", path)),
            (None, _) => {
                let joined = join_path(&self.find_file(at.place.line).folder, path);
                self.confine_path(at, &joined).map(|()| joined)
            }
        }
    }

    /// Refuses an absolute path that leads out of the archive, if the files come from one.
    pub fn confine_path(&self, at: &SourceKey, path: &str) -> Option<()> {
        if self.options.is_archive && !is_within(path, ARCHIVE_ROOT) {
            return self.fail(at, "this path is outside of the archive", "name a path in the repository");
        }
        Some(())
    }

    /// Replaces a path of the archive by the path of the host that stands in for it, if there is one.
    pub fn follow_kept_folder(&self, path: String) -> String {
        let kept = self.kept_folders.borrow();
        match kept.iter().find(|(folder, _)| is_within(&path, folder)) {
            Some((folder, on_host)) => format!("{on_host}{}", &path[folder.len()..]),
            None => path,
        }
    }

    pub fn advise_storing_variables(&self) -> String {
        let project = self.options.name.as_deref().unwrap_or("PROJECT");
        format!("store your .env with `ssh HOST sudo quorate config put {project}.env --secret -f - <.env`")
    }

    /// Says how to give a variable its value.
    pub fn advise_on_variable(&self) -> String {
        if self.options.is_archive {
            self.advise_storing_variables()
        } else {
            "set it in .env or in the environment".to_owned()
        }
    }

    /// Says what to do about a file that is not in the archive, perhaps because it is secret.
    fn advise_on_uncommitted_file(&self, path: &str) -> String {
        let storing = self.advise_storing_variables();
        if path.strip_prefix(ARCHIVE_ROOT) == Some("/.env")
            || path == join_path(&self.find_start_folder(), ".env")
        {
            return storing;
        }
        format!("commit it; if it is secret, use variables instead, and {storing}")
    }

    fn refuse_missing_file(&self, at: &SourceKey, path: &str, remedy_in_archive: &str) {
        match path.strip_prefix(ARCHIVE_ROOT) {
            Some(below) => self.refuse(at, format!(".{below} is not in the archive"), remedy_in_archive),
            None => self.refuse(at, format!("{path} does not exist"), "create it, or correct the path"),
        }
    }

    /// Reads a file by its absolute path. A failure is refused, unless an optional file is missing.
    pub fn read_file(&self, at: &SourceKey, path: &str, is_required: bool) -> Option<HostFile> {
        self.read_file_or(at, path, || {
            if is_required {
                self.refuse_missing_file(at, path, &self.advise_on_uncommitted_file(path));
            }
        })
    }

    /// Reads a Dockerfile by its absolute path. A failure is refused, and leaves it empty.
    pub fn read_dockerfile(&self, at: &SourceKey, path: &str) -> Vec<u8> {
        let refuse = || self.refuse_missing_file(at, path, "commit it, or correct the path");
        self.read_file_or(at, path, refuse).map(|file| file.bytes).unwrap_or_default()
    }

    fn read_file_or(&self, at: &SourceKey, path: &str, if_missing: impl FnOnce()) -> Option<HostFile> {
        let Some(host) = self.host else {
            return self.fail(at, format!("{path} cannot be read here"), USE_COMMAND_LINE);
        };
        self.confine_path(at, path)?;
        self.count_bytes(at, BYTES_PER_FILE)?;
        match host.read_file(path, MAX_DOCUMENT_BYTES) {
            Ok(Some(file)) => self.count_bytes(at, file.bytes.len()).map(|()| file),
            Ok(None) => {
                if_missing();
                None
            }
            Err(why) => self.fail(at, format!("{path} cannot be read: {why}"), ""),
        }
    }

    pub fn read_text(&self, at: &SourceKey, path: &str, is_required: bool) -> Option<InputFile> {
        match decode_text(&self.read_file(at, path, is_required)?.bytes) {
            Ok(text) => Some(InputFile { path: path.to_owned(), text: text.into_owned() }),
            Err(error) => self.fail(at, format!("{path}, {error}"), ""),
        }
    }

    /// Returns the notes, or the refusals if there are any.
    pub fn finish(mut self) -> Result<Vec<Remark>, Vec<Remark>> {
        let errors = std::mem::take(&mut self.errors).into_sorted();
        if !errors.is_empty() {
            return Err(
                self.name_files(errors.into_iter().map(|error| (self.hide_values(error), false)).collect())
            );
        }
        let notes = self.notes.take().into_iter().map(|(message, note)| {
            let is_about_data = note.is_about_data;
            (note.describe(message), is_about_data)
        });
        Ok(self.name_files(notes.collect()))
    }

    /// A refusal quotes what it cannot read, and end up in the log of a CI job.
    fn hide_values(&self, mut error: DocumentError) -> DocumentError {
        if self.unhidden_refusals.borrow().contains(&error) {
            return error;
        }
        for (line, values) in self.secret_lines.borrow().iter() {
            let least = if *line == error.line { MIN_HIDDEN_CHARS } else { TELLING_CHARS };
            hide_in_key(&mut error.field, values, least);
            for text in [&mut error.message, &mut error.remedy] {
                values.hide_in(text, least);
            }
        }
        error.message = replace_placeholders(&error.message);
        error
    }

    fn name_files(&self, mut details: Vec<(DocumentError, bool)>) -> Vec<Remark> {
        details.sort();
        details.dedup();
        // A file may have been read twice, as `.env` and as an `env_file`.
        let mut seen = BTreeSet::new();
        details
            .into_iter()
            .map(|(detail, is_about_data)| self.files.borrow().locate(detail, is_about_data))
            .filter(|it| seen.insert((it.file.clone(), it.detail.clone())))
            .collect()
    }
}
