//! `quorate import`, and the same translation for `deploy`, `plan` and `check`.

mod archive;
mod build_arguments;
mod build_cache;
mod build_limits;
mod builder;
pub(crate) mod builds;
mod compose_engine;
mod copy_in;
pub(crate) mod deploy;
pub(crate) mod earlier_values;
mod edits;
pub(crate) mod existing_data;
mod found_files;
mod host;
pub(crate) mod restriction;
mod scratch;
mod shown_notes;
mod source_host;

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use quorate_cockpit::command_line::{ProjectEdit, with_cockpit};
use quorate_cockpit::project_source::ProjectSource;
use quorate_host::standard_streams::is_standard_stream;
use quorate_host::system;
use quorate_import::{
    ARCHIVE_ROOT, BuildChoice, ForeignFormat, ImportHost, ImportOptions, Imported, ImportedConfig, InputFile,
    Remark, find_compose_files, import_files, name_project,
};
use quorate_model::text::clean_line;
use quorate_proto::error::ApiError;
use serde_json::json;

use self::archive::{ArchiveFiles, PipedInput, ProjectArchive};
use self::found_files::{note_found_files, note_unread_override};
use self::host::{LocalFiles, find_local_node, make_absolute};
use self::restriction::ProjectKey;
use self::source_host::SourceHost;
use crate::GlobalArgs;
use crate::output_format::{OutputFormat, print, print_bytes, print_json, print_note};
use crate::service_files::{ServiceText, list_service_files, read_spec};

/// Arguments of `quorate import`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate import docker-compose.yml > shop.yaml
  quorate import compose.yaml compose.prod.yaml --profile workers
  crontab -l | quorate import -
  quorate import /etc/systemd/system/shop.service

Prints the service file on stdout and the notes on stderr, and deploys nothing. If anything cannot be
translated, the command names its line and exits with 2. `quorate deploy -f FILE` translates and
deploys in one step.")]
pub struct ImportArgs {
    /// Files of one format, or the folder of a Compose project; `-` reads stdin
    #[arg(value_name = "FILE", default_value = ".")]
    files: Vec<PathBuf>,
    /// Print the content of this configuration instead of the service file, to pipe it into `config put`
    #[arg(long, value_name = "NAME")]
    print_config: Option<String>,
    #[command(flatten)]
    choices: TranslationArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FormatName {
    Compose,
    Crontab,
    #[value(name = "cron.d")]
    CronD,
    Unit,
}

const HEADING: &str = "Compose files, crontabs and units";

/// The options of a translation.
#[derive(Debug, Default, PartialEq, Eq, Args)]
pub struct TranslationArgs {
    /// Read the files in this format instead of detecting it; cron.d has an account on each line
    #[arg(long, value_name = "FORMAT", help_heading = HEADING)]
    from: Option<FormatName>,
    /// Name the Compose project or its clone, the group of a crontab's jobs, or the service of a unit
    #[arg(long, alias = "project-name", short_alias = 'p', help_heading = HEADING)]
    name: Option<String>,
    /// Include the services of this Compose profile; may be repeated
    #[arg(long, help_heading = HEADING)]
    profile: Vec<String>,
    /// Read Compose's variables from this file instead of .env; may be repeated
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    env_file: Vec<PathBuf>,
    /// Run everything only on this node
    #[arg(long, help_heading = HEADING)]
    node: Option<String>,
    /// Let everything run on any node, because all nodes have the same files
    #[arg(long, conflicts_with = "node", help_heading = HEADING)]
    any_node: bool,
    /// Turn the folders beside a Compose file that containers write to, such as ./data, into volumes
    #[arg(long, help_heading = HEADING)]
    folders_as_volumes: bool,
    /// Run the jobs of a crontab as this account instead of yours
    #[arg(long, value_name = "ACCOUNT", help_heading = HEADING)]
    user: Option<String>,
    /// The project as which the files are translated, if `name` was that of its clone.
    #[arg(skip)]
    original: Option<String>,
}

/// The files that a command was given.
pub enum GivenFiles {
    /// The text of Quorate's own files.
    Own(ServiceText),
    /// Files that have to be translated.
    Foreign(ForeignFiles),
}

/// Files of another program, with the options for their translation.
pub struct ForeignFiles {
    format: ForeignFormat,
    files: Vec<InputFile>,
    /// Names the files that were found or passed over. Every deploy repeats these notes.
    file_notes: Vec<String>,
    options: Box<ImportOptions>,
    archive: Option<Box<ProjectArchive>>,
    key: Option<ProjectKey>,
    /// Set if the files are those of a release, edited in the cockpit.
    edit: Option<Box<ProjectEdit>>,
    /// What the last translation of a Compose project has read.
    source: Option<Box<ProjectSource>>,
    /// Set while the files are checked for a clone of their project.
    pub(crate) clone: Option<Box<quorate_proto::DeployCloneRequest>>,
}

/// Reads standard input if it is one of the paths.
fn read_piped_input(paths: &[PathBuf]) -> Result<Option<PipedInput>, ApiError> {
    let (piped, named): (Vec<_>, Vec<_>) = paths.iter().cloned().partition(|path| is_standard_stream(path));
    piped.first().map(|_| PipedInput::read(&named)).transpose()
}

impl TranslationArgs {
    /// Has the files translated as those of `original`, and returns the name that was meant for its clone.
    pub(crate) fn take_clone_name(&mut self, original: &str) -> Option<String> {
        self.original = Some(original.to_owned());
        self.name.take()
    }

    /// Like [`Self::read_files`], but standard input may also hold an archive. The other paths then lie in that.
    pub(crate) fn read_files_or_archive(&self, paths: &[PathBuf]) -> Result<GivenFiles, ApiError> {
        match read_piped_input(paths)? {
            None => self.read_files(paths),
            Some(PipedInput::Text(text)) => self.read_given_files(paths, Some(text)),
            Some(PipedInput::Archive(archive)) => self.open_archive(archive, None).map(GivenFiles::Foreign),
        }
    }

    /// Reads an archive of one project from standard input, and refuses everything else.
    pub(crate) fn read_restricted_archive(
        &self,
        paths: &[PathBuf],
        key: ProjectKey,
    ) -> Result<ForeignFiles, ApiError> {
        if let Some(PipedInput::Archive(archive)) = read_piped_input(paths)? {
            return self.open_archive(archive, Some(key));
        }
        Err(ApiError::usage(
            "a restricted deploy takes only an archive on standard input",
            "pipe `git archive HEAD` into it",
        ))
    }

    fn open_archive(
        &self,
        mut archive: Box<ProjectArchive>,
        key: Option<ProjectKey>,
    ) -> Result<ForeignFiles, ApiError> {
        let env_files = self.env_file.iter().map(|path| make_absolute(&Path::new(ARCHIVE_ROOT).join(path)));
        let mut options = Box::new(ImportOptions {
            is_archive: true,
            builds: BuildChoice::All,
            env_files: env_files.collect::<Result<_, _>>()?,
            ..self.to_options()?
        });
        archive.locate_project(&mut options)?;
        let mut files = ForeignFiles {
            archive: Some(archive),
            key,
            ..ForeignFiles::new(ForeignFormat::Compose, Vec::new(), options)
        };
        files.read_archive_files()?;
        Ok(files)
    }

    /// Reads the files, and detects their format.
    pub fn read_files(&self, paths: &[PathBuf]) -> Result<GivenFiles, ApiError> {
        self.read_given_files(paths, None)
    }

    /// `piped` is the text of standard input, if that has been read already.
    fn read_given_files(&self, paths: &[PathBuf], mut piped: Option<String>) -> Result<GivenFiles, ApiError> {
        let options = self.to_options()?;
        let mut files = Vec::new();
        let mut notes = Vec::new();
        let mut has_service_folder = false;
        for given in paths {
            if is_standard_stream(given) {
                let text = piped.take().map_or_else(|| read_spec(given), Ok)?;
                files.push(InputFile { path: make_absolute(Path::new("."))? + "/", text });
                continue;
            }
            let related = if !given.is_dir() {
                host::list_related_files(given)
            } else if let Some(found) = find_compose_files(&make_absolute(given)?, &options, &LocalFiles) {
                notes.extend(note_found_files(&found, false));
                found.list_paths().into_iter().map(PathBuf::from).collect()
            } else {
                has_service_folder = true;
                list_service_files(given)?
            };
            for path in related {
                files.push(InputFile { path: make_absolute(&path)?, text: read_spec(&path)? });
            }
        }
        let mut given = self.classify_files(files, paths, has_service_folder)?;
        if let GivenFiles::Foreign(foreign) = &mut given {
            foreign.file_notes = notes;
        }
        Ok(given)
    }

    fn classify_files(
        &self,
        mut files: Vec<InputFile>,
        paths: &[PathBuf],
        has_service_folder: bool,
    ) -> Result<GivenFiles, ApiError> {
        match self.choose_format(&files)? {
            Some(_) if has_service_folder => {
                let foreign = files.iter().find(|file| ForeignFormat::detect(file).is_some());
                let problem =
                    foreign.map(|file| format!(", but {} has another format", shorten_path(&file.path)));
                Err(ApiError::usage(
                    format!(
                        "a folder without a compose.yaml is read as service files{}",
                        problem.unwrap_or_default()
                    ),
                    "name the files instead of the folder, with one command for each format",
                ))
            }
            Some(format) => {
                let folder = paths.first().filter(|first| !is_standard_stream(first) && first.is_dir());
                let options = Box::new(ImportOptions {
                    is_folder: folder.is_some() && paths.len() == 1,
                    start_folder: folder.map(|folder| make_absolute(folder)).transpose()?,
                    ..self.to_options()?
                });
                Ok(GivenFiles::Foreign(ForeignFiles::new(format, files, options)))
            }
            None if *self != (Self { original: self.original.clone(), ..Self::default() }) => {
                Err(ApiError::usage(
                    "this is not a Compose file, a crontab or a unit, so options such as --name do not apply",
                    "remove them, or name the file's format with --from",
                ))
            }
            None if files.len() > 1 || has_service_folder => {
                let named = files.into_iter().map(|file| (shorten_path(&file.path), file.text));
                ServiceText::join(named).map(GivenFiles::Own)
            }
            None => Ok(GivenFiles::Own(files.pop().unwrap_or_default().text.into())),
        }
    }

    fn choose_format(&self, files: &[InputFile]) -> Result<Option<ForeignFormat>, ApiError> {
        let mut detected = Vec::from_iter(files.iter().filter_map(ForeignFormat::detect));
        detected.dedup();
        Ok(match self.from {
            Some(FormatName::Compose) => Some(ForeignFormat::Compose),
            Some(FormatName::Crontab) => Some(ForeignFormat::Crontab),
            Some(FormatName::CronD) => Some(ForeignFormat::SystemCrontab),
            Some(FormatName::Unit) => Some(ForeignFormat::Unit),
            None if detected.len() > 1 => {
                return Err(ApiError::usage(
                    "the files have different formats",
                    "run one command for each format",
                ));
            }
            None => detected.pop(),
        })
    }

    fn to_options(&self) -> Result<ImportOptions, ApiError> {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Ok(ImportOptions {
            name: self.original.clone().or_else(|| self.name.clone()),
            profiles: self.profile.clone(),
            env_files: self.env_file.iter().map(|path| make_absolute(path)).collect::<Result<_, _>>()?,
            variables: variables.collect(),
            node: self.node.clone(),
            local_node: String::new(),
            is_on_local_node: false,
            allows_any_node: self.any_node,
            folders_as_volumes: self.folders_as_volumes,
            user: self.user.clone().or_else(|| Some(system::Account::current().ok()?.name)),
            time_zone: host::find_time_zone(),
            deployed: Vec::new(),
            level: None,
            has_backup_repository: false,
            is_folder: false,
            start_folder: None,
            is_archive: false,
            builds: BuildChoice::Needed,
            built_images: BTreeMap::new(),
            refers_always: false,
            restriction: None,
        })
    }
}

impl ForeignFiles {
    fn new(format: ForeignFormat, files: Vec<InputFile>, options: Box<ImportOptions>) -> Self {
        Self {
            format,
            files,
            file_notes: Vec::new(),
            options,
            archive: None,
            key: None,
            edit: None,
            source: None,
            clone: None,
        }
    }

    /// Reads the Compose files of an archive, and names the project when it first finds some. The stored variables may
    /// choose the files but are found by the project's name, so this is called before and after they are fetched.
    fn read_archive_files(&mut self) -> Result<(), ApiError> {
        let Some(archive) = &mut self.archive else { return Ok(()) };
        let is_named = !self.files.is_empty();
        ArchiveFiles { files: self.files, notes: self.file_notes } =
            archive.read_compose_files(&self.options)?;
        if is_named || self.files.is_empty() {
            return Ok(());
        }
        self.options.name = Some(match (name_project(&self.files, &self.options, &**archive), &self.key) {
            (Ok(name), Some(key)) if name != key.project => {
                let reason = format!(
                    "the archive has the name {name}, and this deploy is restricted to {}",
                    key.project
                );
                return Err(ApiError::denied_because(reason, "use the key of that project"));
            }
            // The file needs no name then, and the translation reports any other mistake.
            (_, Some(key)) => key.project.clone(),
            (named, None) => named.map_err(|refusals| refusal_error(&refusals))?,
        });
        Ok(())
    }

    pub(crate) fn is_compose(&self) -> bool {
        self.format == ForeignFormat::Compose
    }

    pub(crate) fn build_all(&mut self) {
        self.options.builds = BuildChoice::All;
    }

    /// The commit of an archive, or the one that is checked out in the folder of a Compose file, if Git knows one.
    pub(crate) fn find_commit(&self) -> Option<String> {
        if let Some(archive) = &self.archive {
            return archive.tree.commit.clone();
        }
        if let Some(edit) = &self.edit {
            return edit.commit.clone();
        }
        let (folder, _) = self.files.first().filter(|_| self.is_compose())?.path.rsplit_once('/')?;
        let arguments = ["-C", folder, "rev-parse", "--short=12", "HEAD"];
        let output = std::process::Command::new("git").args(arguments).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Translates the files without a cluster. Also returns the notes.
    pub fn translate_here(mut self, data_dir: Option<&Path>) -> Result<(Imported, Vec<String>), ApiError> {
        let (imported, notes) = self.translate(find_local_node(data_dir).unwrap_or_else(system::name))?;
        Ok((imported, [notes, self.file_notes].concat()))
    }

    /// The services that the files describe; none if they have a mistake.
    pub(crate) fn guess_services(&mut self) -> Vec<quorate_model::spec::ServiceSpec> {
        self.translate("any".to_owned()).map(|(imported, _)| imported.services).unwrap_or_default()
    }

    fn translate(&mut self, local_node: String) -> Result<(Imported, Vec<String>), ApiError> {
        self.options.local_node = local_node;
        let nothing = ProjectSource::default();
        let known = self.edit.as_ref().map_or(&nothing, |edit| &edit.edited);
        let is_elsewhere = self.edit.is_some() && (known.options.is_archive || known.host != system::name());
        let files: &dyn ImportHost = match self.archive.as_deref() {
            Some(archive) => archive,
            None => &LocalFiles,
        };
        let host = SourceHost::new(known, (!is_elsewhere).then_some(files));
        let imported = import_files(self.format, &self.files, &self.options, Some(&host))
            .map_err(|refusals| refusal_error(&refusals))?;
        if self.is_compose() {
            let mut source = host.into_source(&self.files, &self.options, &imported);
            source.images_of_key = self.find_author_key().map(|key| key.allowed_images);
            self.source = Some(Box::new(source));
        }
        let mut notes = Vec::from_iter(imported.notes.iter().map(describe_remark));
        if !self.options.is_folder && self.edit.is_none() {
            notes.extend(note_unread_override(&self.files, files));
        }
        Ok((imported, notes))
    }
}

fn refusal_error(refusals: &[Remark]) -> ApiError {
    ApiError::usage(Vec::from_iter(refusals.iter().map(describe_remark)).join("\n"), "")
}

/// Shows a path as seen from the current folder, or from the top of its archive.
pub(crate) fn shorten_path(path: &str) -> String {
    if let Some(below) = path.strip_prefix(&format!("{ARCHIVE_ROOT}/")) {
        return below.to_owned();
    }
    if path.ends_with('/') && with_cockpit(|_| ()).is_some() {
        return "the file".to_owned();
    }
    let here = make_absolute(Path::new(".")).unwrap_or_default();
    match path.strip_prefix(&format!("{here}/")) {
        Some("") => "standard input".to_owned(),
        relative => relative.unwrap_or(path).to_owned(),
    }
}

fn describe_remark(remark: &Remark) -> String {
    clean_line(&format!("{}, {remark}", shorten_path(&remark.file)))
}

fn describe_put(config: &ImportedConfig) -> String {
    let path = config.path.replace('\'', r"'\''");
    let secret = if config.is_secret { " --secret" } else { "" };
    format!("quorate config put {} -f '{path}'{secret}", config.name)
}

/// Says how to store the configurations that a printed service file refers to.
fn describe_puts(configs: &[ImportedConfig]) -> Vec<String> {
    let puts = Vec::from_iter(configs.iter().filter(|config| !config.is_generated).map(describe_put));
    let generated = Vec::from_iter(configs.iter().filter(|it| it.is_generated).map(|it| it.name.as_str()));
    let mut notes = Vec::new();
    if !puts.is_empty() {
        notes.push(format!("before deploying the result, run: {}", puts.join(" && ")));
    }
    if !generated.is_empty() {
        notes.push(format!(
            "before deploying the result, repeat this command with --print-config NAME and pipe it into \
             `quorate config put NAME -f - --secret`, for each of: {}",
            generated.join(", ")
        ));
    }
    notes
}

fn print_config(imported: &Imported, name: &str) -> Result<(), ApiError> {
    let Some(config) = imported.configs.iter().find(|config| config.name == name) else {
        let message = format!("the files have no configuration {name}");
        return Err(ApiError::not_found(
            message,
            "the notes of the same command without --print-config name them",
        ));
    };
    if std::io::stdout().is_terminal() {
        return Err(ApiError::usage(
            "the content may be secret, so it is not printed to a terminal",
            "pipe it into another command",
        ));
    }
    print_bytes(&config.bytes)
}

fn print_notes(notes: &[String]) {
    notes.iter().for_each(|note| print_note(&format!("note: {}", clean_line(note))));
}

/// Prints the service file for files of another program.
pub fn print_import(args: &ImportArgs, global: &GlobalArgs) -> Result<(), ApiError> {
    let GivenFiles::Foreign(mut files) = args.choices.read_files(&args.files)? else {
        return Err(ApiError::usage(
            "this is not a Compose file, a crontab with a job, or a systemd unit",
            "name its format with --from; a service file needs no import",
        ));
    };
    files.options.builds = BuildChoice::Never;
    let (imported, mut notes) = files.translate_here(global.data_dir.as_deref())?;
    if let Some(name) = &args.print_config {
        return print_config(&imported, name);
    }
    notes.extend(describe_puts(&imported.configs));
    if !imported.missing_folders.is_empty() {
        let paths = Vec::from_iter(imported.missing_folders.iter().map(String::as_str)).join(", ");
        notes.push(format!("create these folders on the node, since they do not exist here: {paths}"));
    }
    if global.output == OutputFormat::Json {
        let configs = imported
            .configs
            .iter()
            .map(|it| json!({"name": it.name, "file": it.path, "secret": it.is_secret, "generated": it.is_generated}));
        return print_json(
            &json!({"text": imported.text, "configs": Vec::from_iter(configs), "notes": notes}),
        );
    }
    print(&imported.text)?;
    print_notes(&notes);
    Ok(())
}
