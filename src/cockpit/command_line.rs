//! Runs a command of the command line inside the cockpit's process. Each command gets a thread of its own, and what it
//! prints there is collected, because the terminal belongs to the cockpit.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::unix::fs::FileTypeExt;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::sync::{Once, OnceLock};

use anyhow::{Context, bail};
use quorate_model::ids::GroupName;
use quorate_proto::PlanResponse;
use quorate_proto::error::ApiError;
use quorate_tui::HiddenInput;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::programs::{CUT_NOTE, MAX_BYTES, within_timeout};
use crate::project_source::ProjectSource;
use crate::view_stream::AttachedNode;

/// As large as the stack of a main thread, which the parser of the command line needs in a build without optimisation.
const STACK_BYTES: usize = 8 << 20;
/// The exit code of a Rust program that has panicked.
const PANIC_CODE: u8 = 101;
/// A build may print without end, so only its last lines are kept.
const MAX_NOTES: usize = 500;
const PROGRESS_LINES: usize = 50;

/// Runs these words against this endpoint, and returns the exit code.
type Runner = fn(Vec<String>, String) -> Result<u8, ApiError>;

static RUNNER: OnceLock<Runner> = OnceLock::new();
static DATA_DIR: OnceLock<Option<PathBuf>> = OnceLock::new();

thread_local!(static CALL: RefCell<Option<CockpitCall>> = const { RefCell::new(None) });

/// What a command takes from the cockpit that runs it, and what it leaves there.
#[derive(Default)]
pub struct CockpitCall {
    pub secret: String,
    /// Takes the place of standard input.
    pub input: Option<HiddenInput>,
    /// Cancelled once the cockpit no longer waits for the command.
    pub abandoned: CancellationToken,
    pub plan: Option<PlanResponse>,
    /// Notes and errors, which are shown below the output.
    pub notes: Vec<String>,
    pub deploy: DeployExchange,
    /// Gets the last notes while the command runs.
    pub(super) progress: Option<watch::Sender<Vec<String>>>,
    output: Vec<u8>,
}

/// What only `deploy` takes and leaves.
#[derive(Default)]
pub struct DeployExchange {
    /// Takes the place of the files, so that no text with secrets has to be written to a disk.
    pub input: Option<HandedInput>,
    /// 0 for none.
    pub expected_revision: u64,
    pub project: Option<GroupName>,
    /// The folder in which a text was translated.
    pub folder: Option<String>,
    pub changes: Vec<String>,
    /// Says which changes of others an edit would overwrite.
    pub conflicts: Vec<String>,
    pub is_release: bool,
    /// True if a note asks something of the operator.
    pub must_be_read: bool,
}

pub enum HandedInput {
    Text { text: String, folder: PathBuf },
    Edit(Box<ProjectEdit>),
}

pub struct ProjectEdit {
    pub released: ProjectSource,
    pub edited: ProjectSource,
    /// If the project's stored variables were edited: the version to replace, and the new text.
    pub stored_variables: Option<(u64, String)>,
    /// The commit of the released code, if the edit changes only a variable.
    pub commit: Option<String>,
}

impl CockpitCall {
    pub fn add_note(&mut self, line: &str) {
        self.notes.push(line.to_owned());
        if let Some(progress) = &self.progress {
            self.notes.drain(..self.notes.len().saturating_sub(MAX_NOTES));
            progress.send_replace(self.notes[self.notes.len().saturating_sub(PROGRESS_LINES)..].to_vec());
        }
    }

    pub fn print(&mut self, bytes: &[u8]) {
        self.output.extend(bytes.iter().take(MAX_BYTES as usize - self.output.len()));
    }

    pub(super) fn text(&self) -> String {
        let cut = if self.output.len() as u64 == MAX_BYTES { CUT_NOTE } else { "" };
        let notes: String = self.notes.iter().flat_map(|note| [note.as_str(), "\n"]).collect();
        format!("{}{cut}{notes}", String::from_utf8_lossy(&self.output))
    }
}

/// Only the binary knows every command, so it supplies the function that runs them.
pub fn set_runner(runner: Runner) {
    RUNNER.get_or_init(|| runner);
}

/// Records the cockpit's `--data-dir`, by which a deploy finds the node of this host.
pub fn set_data_dir(dir: Option<PathBuf>) {
    DATA_DIR.get_or_init(|| dir);
}

pub fn find_data_dir() -> Option<PathBuf> {
    DATA_DIR.get()?.clone()
}

/// Returns `None` unless this thread runs a command for the cockpit.
pub fn with_cockpit<T>(use_call: impl FnOnce(&mut CockpitCall) -> T) -> Option<T> {
    CALL.with_borrow_mut(|call| call.as_mut().map(use_call))
}

/// Refuses a file that a command of the cockpit must not read. A terminal, such as `/dev/stdin`, would take the operator's
/// keys, and nothing can stop a thread that waits for a pipe.
pub fn check_input(file: &Path) -> io::Result<()> {
    let is_pipe = || file.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo());
    let is_terminal = || File::open(file).is_ok_and(|opened| opened.is_terminal());
    if with_cockpit(|_| ()).is_some() && (is_pipe() || is_terminal()) {
        return Err(io::Error::other("the cockpit reads no terminal and no pipe"));
    }
    Ok(())
}

/// Makes the message of a command's panic one of its notes, because printing it would corrupt the screen.
fn capture_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if with_cockpit(|call| call.notes.push(info.to_string())).is_none() {
                before(info);
            }
        }));
    });
}

async fn run(
    attached: &AttachedNode,
    words: Vec<String>,
    input: Option<HiddenInput>,
) -> anyhow::Result<(Result<u8, ApiError>, CockpitCall)> {
    within_timeout(run_call(attached, words, CockpitCall { input, ..CockpitCall::default() })).await?
}

/// Runs a command for as long as it takes. Dropping the future stops it.
pub(super) async fn run_call(
    attached: &AttachedNode,
    words: Vec<String>,
    call: CockpitCall,
) -> anyhow::Result<(Result<u8, ApiError>, CockpitCall)> {
    let runner = *RUNNER.get().context("this program has no command line")?;
    let endpoint = attached.current_endpoint().context("no node answers")?;
    let call = CockpitCall { secret: attached.secret_text().to_owned(), ..call };
    let _abandon = call.abandoned.clone().drop_guard();
    // A command that read the file `-` would take the operator's keys.
    drop(quorate_host::standard_streams::open_input("-".as_ref()));
    capture_panics();
    let (sender, ended) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        CALL.set(Some(call));
        let outcome = catch_unwind(move || runner(words, endpoint)).unwrap_or(Ok(PANIC_CODE));
        drop(sender.send((outcome, CALL.take().unwrap_or_default())));
    });
    thread.context("cannot start the command")?;
    ended.await.context("the command crashed")
}

/// Returns what a command prints. The output of a failed command is the error.
pub(super) async fn collect_output(
    attached: &AttachedNode,
    words: Vec<String>,
    input: Option<HiddenInput>,
) -> anyhow::Result<String> {
    // A backup or a restore takes as long as its data need, and would continue after a timeout anyway.
    let ended = if words.iter().any(|word| word == "--now" || word == "--restore") {
        run_call(attached, words, CockpitCall::default()).await
    } else {
        run(attached, words, input).await
    };
    match ended? {
        (Ok(0), call) => Ok(call.text()),
        (_, call) => bail!("{}", call.text().trim()),
    }
}

pub(super) async fn fetch_plan(
    attached: &AttachedNode,
    mut words: Vec<String>,
    input: Option<HiddenInput>,
) -> anyhow::Result<PlanResponse> {
    words.insert(0, "--dry-run".to_owned());
    match run(attached, words, input).await? {
        // The dialog of a command line does not say how long the change may take.
        (Ok(_), CockpitCall { plan: Some(plan), .. }) => Ok(PlanResponse { worst_case_ms: None, ..plan }),
        (Ok(_), call) => bail!("{}", call.text().trim()),
        (Err(error), _) => bail!("{}", error.message),
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn only_a_command_of_the_cockpit_is_refused_a_pipe() {
        let (pipe, _writer) = io::pipe().unwrap();
        let file = format!("/proc/self/fd/{}", pipe.as_raw_fd());
        assert!(check_input(Path::new(&file)).is_ok());
        CALL.set(Some(CockpitCall::default()));
        assert!(check_input(Path::new(&file)).is_err());
        assert!(check_input(Path::new("/dev/null")).is_ok());
    }

    #[test]
    fn notes_follow_the_output_and_a_long_output_is_cut() {
        let mut call = CockpitCall { notes: vec!["note: first".to_owned()], ..CockpitCall::default() };
        call.print(b"done\n");
        assert_eq!(call.text(), "done\nnote: first\n");
        call.print(&vec![b'x'; MAX_BYTES as usize]);
        call.print(b"more");
        assert!(call.text().ends_with("x\nThe rest was not read.\nnote: first\n"));
    }
}
