//! A project that arrives as an archive on standard input. The translation and the builds know its files only by paths
//! below [`ARCHIVE_ROOT`], and [`ProjectArchive::locate`] is the only way from such a path to a file of this host.

use std::fs;
use std::io::{self, ErrorKind, IsTerminal, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quorate_assets::archive::{ArchiveDamage, SourceTree, StreamKind};
use quorate_host::standard_streams::open_input;
use quorate_import::{ARCHIVE_ROOT, HostFile, ImportHost, ImportOptions, InputFile, find_compose_files};
use quorate_model::text::clean_line;
use quorate_proto::GetConfigRequest;
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::error::{ApiError, ErrorCode};

use super::found_files::{note_found_files, write_file_option};
use super::host::{LocalFiles, make_absolute};
use super::scratch::DeployScratch;
use super::shorten_path;
use crate::client::{ApiClient, write_call};
use crate::output_format::print_note;
use crate::service_files::read_spec_from;

const MAX_NAMED_PATHS: usize = 5;
/// How deep a refusal looks for Compose files.
const MAX_SEARCH_DEPTH: usize = 4;
const PIPE_REMEDY: &str =
    "if it was damaged on its way, use ssh without -t, and cmd or Git Bash instead of PowerShell";

pub(super) enum PipedInput {
    Text(String),
    Archive(Box<ProjectArchive>),
}

impl PipedInput {
    /// `named` are the other paths of the command line.
    pub(super) fn read(named: &[PathBuf]) -> Result<Self, ApiError> {
        let name = Path::new("-");
        let unreadable =
            |error: io::Error| ApiError::usage(format!("standard input cannot be read: {error}"), "");
        quorate_cockpit::command_line::check_input(name).map_err(unreadable)?;
        let input = open_input(name).map_err(unreadable)?;
        let mut head = Vec::new();
        (&input).take(StreamKind::HEAD_BYTES as u64).read_to_end(&mut head).map_err(unreadable)?;
        if head.is_empty() {
            return Err(ApiError::usage(
                "standard input is empty, so it describes no service",
                "check the command before the pipe, and use ssh without -n",
            ));
        }
        // A terminal reports its end only once.
        let rest = if head.len() < StreamKind::HEAD_BYTES { 0 } else { u64::MAX };
        let whole = head.as_slice().chain((&input).take(rest));
        let refuse = |why: &str, remedy: &str| {
            ApiError::usage(format!("the archive on standard input was refused: {why}"), remedy)
        };
        match StreamKind::detect(&head) {
            StreamKind::Text => read_spec_from(whole, name).map(Self::Text),
            _ if input.is_terminal() => {
                Err(refuse("it came through a terminal, which changes binary data", "use ssh -T"))
            }
            StreamKind::DamagedArchive => {
                Err(refuse("it was converted like text, or cut short", PIPE_REMEDY))
            }
            StreamKind::Archive => match ProjectArchive::unpack(whole, named) {
                Ok(archive) => Ok(Self::Archive(Box::new(archive))),
                Err(error) if error.is::<ArchiveDamage>() => Err(refuse(&format!("{error:#}"), PIPE_REMEDY)),
                Err(error) => Err(refuse(&format!("{error:#}"), "")),
            },
        }
    }
}

fn name_paths(paths: &[String]) -> String {
    clean_line(&match paths.len() {
        ..=MAX_NAMED_PATHS => paths.join(", "),
        count => format!("{} and {} more", paths[..MAX_NAMED_PATHS].join(", "), count - MAX_NAMED_PATHS),
    })
}

fn note_on_paths(problem: &str, paths: &[String], remedy: &str) {
    if !paths.is_empty() {
        print_note(&format!("note: {problem}: {}; {remedy}", name_paths(paths)));
    }
}

/// The Compose files that a command reads from an archive.
#[derive(Default)]
pub(super) struct ArchiveFiles {
    /// Empty if the top of the archive has none, and the command line names none.
    pub(super) files: Vec<InputFile>,
    pub(super) notes: Vec<String>,
}

pub(super) struct ProjectArchive {
    pub(super) tree: SourceTree,
    root: PathBuf,
    /// The files and folders of the archive that the command line names.
    named: Vec<PathBuf>,
    /// The stored variables. They stand in for `.env` but are not written there, so no build can copy them into an image.
    variables: Option<Vec<u8>>,
    /// The paths at which the stored variables appear.
    variable_paths: Vec<String>,
    _scratch: DeployScratch,
}

impl ProjectArchive {
    fn unpack(source: impl Read, named: &[PathBuf]) -> anyhow::Result<Self> {
        let scratch = DeployScratch::create()?;
        let mut root = scratch.path.join("files");
        fs::create_dir(&root)?;
        fs::set_permissions(&root, fs::Permissions::from_mode(0o755))?;
        let tree = SourceTree::unpack(source, &root)?;
        // `git archive --prefix` and the downloads of forges put everything into one folder.
        let top = fs::read_dir(&root)?.take(2).collect::<io::Result<Vec<_>>>()?;
        if let [only] = &top[..]
            && only.file_type()?.is_dir()
            && named.iter().all(|path| !root.join(path).exists() || only.path().join(path).exists())
        {
            root = only.path();
        }
        note_on_paths(
            "git archive has left these submodules empty",
            &tree.list_empty_submodules(&root),
            "to include them, send the output of `git ls-files -z --recurse-submodules | tar -cf - --null -T -`",
        );
        note_on_paths(
            "these files hold pointers of Git LFS instead of their content",
            &tree.list_lfs_pointers(&root),
            "run `git lfs install` and `git lfs pull` before `git archive`",
        );
        Ok(Self {
            tree,
            root,
            named: named.to_vec(),
            variables: None,
            variable_paths: Vec::new(),
            _scratch: scratch,
        })
    }

    /// Returns the unpacked file or folder, or `None` if the archive lacks it. A path that leads outside is an error.
    pub(super) fn locate(&self, path: &str) -> Result<Option<String>, String> {
        let outside = || "it is outside of the archive".to_owned();
        let below = Path::new(path).strip_prefix(ARCHIVE_ROOT).map_err(|_| outside())?;
        match self.root.join(below).canonicalize() {
            Ok(real) if real.starts_with(&self.root) => {
                real.into_os_string().into_string().map(Some).map_err(|_| "its name is not UTF-8".to_owned())
            }
            Ok(_) => Err(outside()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    fn is_folder(&self, path: &str) -> bool {
        matches!(self.locate(path), Ok(Some(real)) if Path::new(&real).is_dir())
    }

    fn list_named_paths(&self) -> Result<Vec<String>, ApiError> {
        self.named.iter().map(|path| make_absolute(&Path::new(ARCHIVE_ROOT).join(path))).collect()
    }

    /// Sets the options that say where Compose would be started.
    pub(super) fn locate_project(&mut self, options: &mut ImportOptions) -> Result<(), ApiError> {
        let named = self.list_named_paths()?;
        let first = named.first().map_or(ARCHIVE_ROOT, String::as_str);
        let is_folder = self.is_folder(first);
        let start = if is_folder { first } else { first.rsplit_once('/').map_or("", |(folder, _)| folder) };
        options.is_folder = is_folder && named.len() <= 1;
        options.start_folder = Some(start.to_owned());
        // Without this, `${PWD}/data` would mount the host's `/data`. A file is named as seen from the top.
        let depth = if is_folder { 0 } else { start.matches('/').count().saturating_sub(1) };
        options.variables = [("PWD".to_owned(), format!(".{}", "/..".repeat(depth)))].into();
        self.variable_paths = vec![format!("{start}/.env")];
        Ok(())
    }

    pub(super) fn read_compose_files(&mut self, options: &ImportOptions) -> Result<ArchiveFiles, ApiError> {
        let mut given = self.list_named_paths()?;
        if given.is_empty() {
            given.push(ARCHIVE_ROOT.to_owned());
        }
        let mut read = ArchiveFiles::default();
        for path in &given {
            if !self.is_folder(path) {
                read.files.push(self.read_compose_file(path)?);
                continue;
            }
            let Some(found) = find_compose_files(path, options, self) else {
                if self.named.is_empty() {
                    return Ok(read);
                }
                return Err(
                    self.refuse_missing_file(&format!("Compose file in {}", shorten_path(path)), false)
                );
            };
            read.notes.extend(note_found_files(&found, true));
            for path in found.list_paths() {
                read.files.push(self.read_compose_file(&path)?);
            }
        }
        // A file in a subfolder may mean the repository's `.env` or its own, and Git has neither.
        let folder = read.files.first().and_then(|file| file.path.rsplit_once('/')).map(|(folder, _)| folder);
        for path in [ARCHIVE_ROOT].into_iter().chain(folder).map(|folder| format!("{folder}/.env")) {
            if self.locate(&path) == Ok(None) && !self.variable_paths.contains(&path) {
                self.variable_paths.push(path);
            }
        }
        Ok(read)
    }

    fn read_compose_file(&self, path: &str) -> Result<InputFile, ApiError> {
        let name = clean_line(&shorten_path(path));
        let unreadable = |why: String| ApiError::usage(format!("{name} cannot be read: {why}"), "");
        let Some(real) = self.locate(path).map_err(unreadable)? else {
            return Err(self.refuse_missing_file(&name, false));
        };
        let file = fs::File::open(real).map_err(|error| unreadable(error.to_string()))?;
        Ok(InputFile { path: path.to_owned(), text: read_spec_from(file, Path::new(&name))? })
    }

    /// Lists what looks like a Compose file, with the likeliest first.
    fn list_candidates(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut folders = vec![(self.root.clone(), 0)];
        while let Some((folder, depth)) = folders.pop() {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let name = entry.file_name().to_string_lossy().into_owned();
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    folders.extend((depth < MAX_SEARCH_DEPTH).then(|| (entry.path(), depth + 1)));
                } else if name.contains("compose") && (name.ends_with(".yaml") || name.ends_with(".yml")) {
                    let path = entry.path();
                    let below = path.strip_prefix(&self.root).unwrap_or(&path).to_string_lossy().into_owned();
                    found.push((below.starts_with('.'), depth, name.matches('.').count(), below));
                }
            }
        }
        found.sort();
        found.into_iter().map(|(.., path)| path).collect()
    }

    /// The caller of a restricted deploy cannot add an option.
    pub(super) fn refuse_missing_file(&self, what: &str, is_restricted: bool) -> ApiError {
        let message = format!("the archive has no {what}");
        let candidates = self.list_candidates();
        let Some(likeliest) = candidates.first() else {
            return ApiError::usage(
                message,
                "commit that file, and run `git archive HEAD` at the top of the repository",
            );
        };
        let option = clean_line(&write_file_option(likeliest));
        let remedy = if is_restricted {
            format!("an admin has to add an option such as {option} to the key's lines for SSH and sudo")
        } else {
            format!("name your Compose file with an option such as {option}")
        };
        ApiError::usage(format!("{message}, but it has {}", name_paths(&candidates)), remedy)
    }

    pub(super) async fn fetch_variables(
        &mut self,
        client: &mut ApiClient,
        project: &str,
    ) -> Result<(), ApiError> {
        let request =
            GetConfigRequest { config: format!("{project}.env"), version: 0, project_variables: true };
        match write_call!(client, ConfigServiceClient::get_config, request) {
            Ok(stored) => self.variables = Some(stored.value.to_vec()),
            Err(error) if error.code == ErrorCode::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Says whether a committed `.env` applies.
    pub(super) fn note_committed_variables(&self, options: &ImportOptions) -> Option<String> {
        let project = options.name.as_ref()?;
        let path = self.variable_paths.first()?;
        self.locate(path).ok()?.filter(|real| Path::new(real).is_file())?;
        let name = shorten_path(path);
        match self.variables {
            Some(_) => Some(format!("the stored {project}.env is used instead of the {name} in the archive")),
            None if options.env_files.is_empty() => Some(format!(
                "the {name} in the archive supplies the variables; to use others, store them as {project}.env"
            )),
            None => None,
        }
    }

    fn find_variables(&self, path: &str) -> Option<&Vec<u8>> {
        self.variables.as_ref().filter(|_| self.variable_paths.iter().any(|known| known == path))
    }
}

impl ImportHost for ProjectArchive {
    fn read_file(&self, path: &str, max_bytes: usize) -> Result<Option<HostFile>, String> {
        if let Some(bytes) = self.find_variables(path) {
            return Ok(Some(HostFile { bytes: bytes.clone(), mode: 0o600 }));
        }
        self.locate(path)?.map_or(Ok(None), |real| LocalFiles.read_file(&real, max_bytes))
    }

    fn pack_folder(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        self.locate(path)?.map_or(Ok(None), |real| LocalFiles.pack_folder(&real))
    }

    fn is_missing(&self, path: &str) -> bool {
        self.find_variables(path).is_none() && self.locate(path) == Ok(None)
    }

    fn is_stored(&self, path: &str) -> bool {
        self.find_variables(path).is_some()
    }

    fn is_same_file(&self, one: &str, other: &str) -> bool {
        one == other
    }

    fn list_names(&self, folder: &str) -> Result<Vec<String>, String> {
        if self.find_variables(folder).is_some() {
            return Err("it is not a folder".to_owned());
        }
        self.locate(folder)?.map_or(Ok(Vec::new()), |real| LocalFiles.list_names(&real))
    }

    fn find_home(&self, _account: &str) -> Option<String> {
        None
    }
}
