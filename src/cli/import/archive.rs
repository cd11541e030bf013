//! A project that arrives as an archive on standard input. The translation and the builds know its files only by paths
//! below [`ARCHIVE_ROOT`], and [`ProjectArchive::locate`] is the only way from such a path to a file of this host.

use std::fs;
use std::io::{self, ErrorKind, IsTerminal, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quorate_assets::archive::{ArchiveDamage, SourceTree, StreamKind};
use quorate_host::standard_streams::open_input;
use quorate_import::{ARCHIVE_ROOT, HostFile, ImportHost, InputFile};
use quorate_model::text::clean_line;
use quorate_proto::GetConfigRequest;
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::error::{ApiError, ErrorCode};

use super::host::{LocalFiles, find_compose_file, list_related_files};
use super::scratch::DeployScratch;
use crate::client::{ApiClient, write_call};
use crate::output_format::print_note;
use crate::service_files::read_spec_from;

const MAX_NAMED_PATHS: usize = 5;
const PIPE_REMEDY: &str =
    "if it was damaged on its way, use ssh without -t, and cmd or Git Bash instead of PowerShell";

pub(super) enum PipedInput {
    Text(String),
    Archive(Box<ProjectArchive>),
}

impl PipedInput {
    pub(super) fn read() -> Result<Self, ApiError> {
        let name = Path::new("-");
        let unreadable =
            |error: io::Error| ApiError::usage(format!("standard input cannot be read: {error}"), "");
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
            StreamKind::Archive => match ProjectArchive::unpack(whole) {
                Ok(archive) => Ok(Self::Archive(Box::new(archive))),
                Err(error) if error.is::<ArchiveDamage>() => Err(refuse(&format!("{error:#}"), PIPE_REMEDY)),
                Err(error) => Err(refuse(&format!("{error:#}"), "")),
            },
        }
    }
}

fn note_on_paths(problem: &str, paths: &[String], remedy: &str) {
    let named = match paths.len() {
        0 => return,
        1..=MAX_NAMED_PATHS => paths.join(", "),
        count => format!("{} and {} more", paths[..MAX_NAMED_PATHS].join(", "), count - MAX_NAMED_PATHS),
    };
    print_note(&format!("note: {problem}: {}; {remedy}", clean_line(&named)));
}

pub(super) struct ProjectArchive {
    pub(super) tree: SourceTree,
    /// The folder of the Compose file.
    root: PathBuf,
    /// The stored variables. They stand in for `.env` but are not written there, so no build can copy them into an image.
    variables: Option<Vec<u8>>,
    _scratch: DeployScratch,
}

impl ProjectArchive {
    fn unpack(source: impl Read) -> anyhow::Result<Self> {
        let scratch = DeployScratch::create()?;
        let mut root = scratch.path.join("files");
        fs::create_dir(&root)?;
        fs::set_permissions(&root, fs::Permissions::from_mode(0o755))?;
        let tree = SourceTree::unpack(source, &root)?;
        // `git archive --prefix` and the downloads of forges put everything into one folder.
        let top = fs::read_dir(&root)?.take(2).collect::<io::Result<Vec<_>>>()?;
        if let [only] = &top[..]
            && only.file_type()?.is_dir()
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
        Ok(Self { tree, root, variables: None, _scratch: scratch })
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

    /// Reads the Compose file, and its override file if it has one.
    pub(super) fn read_compose_files(&self) -> Result<Vec<InputFile>, ApiError> {
        if find_compose_file(&self.root).is_none() {
            return Err(ApiError::usage(
                "the archive has no compose.yaml or docker-compose.yml at its top",
                "commit that file, and run `git archive HEAD` in its folder",
            ));
        }
        let mut files = Vec::new();
        for found in list_related_files(&self.root) {
            let name = Path::new(found.file_name().unwrap_or_default());
            let path = format!("{ARCHIVE_ROOT}/{}", name.display());
            let opened = self
                .locate(&path)
                .and_then(|real| fs::File::open(real.unwrap_or_default()).map_err(|error| error.to_string()));
            let file = opened
                .map_err(|why| ApiError::usage(format!("{} cannot be read: {why}", name.display()), ""))?;
            files.push(InputFile { path, text: read_spec_from(file, name)? });
        }
        Ok(files)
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
            Err(error) if error.code == ErrorCode::NotFound => return Ok(()),
            Err(error) => return Err(error),
        }
        if self.root.join(".env").is_file() {
            print_note(&format!("note: the stored {project}.env is used instead of the .env in the archive"));
        }
        Ok(())
    }

    fn find_variables(&self, path: &str) -> Option<&Vec<u8>> {
        self.variables.as_ref().filter(|_| path.strip_prefix(ARCHIVE_ROOT) == Some("/.env"))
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
