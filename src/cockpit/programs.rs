//! Runs programs for the cockpit: the operator's commands, the operator's editor, and a shell in an instance.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_host::subprocess::{
    GroupEnd, ProgramCall, ProgramError, ProgramOutput, read_beginning, run_program,
};
use quorate_tui::Program;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use crate::view_stream::AttachedNode;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The most bytes that are read from a program or from an edited file.
pub(super) const MAX_BYTES: u64 = 1 << 20;
pub(super) const CUT_NOTE: &str = "\nThe rest was not read.\n";

/// True while another program has the terminal. Ctrl-C is then meant for that program.
static IS_TERMINAL_LENT: AtomicBool = AtomicBool::new(false);

/// Waits for an interrupt that is meant for this process, and not for a program that has the terminal.
pub async fn wait_for_interrupt(interrupts: &mut tokio::signal::unix::Signal) {
    while interrupts.recv().await.is_some() && IS_TERMINAL_LENT.load(Ordering::Relaxed) {}
}

fn shell_command(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg(script);
    command
}

/// Runs a program without the terminal, and returns its output. The output of a failed program is the error.
pub(super) async fn collect_output(attached: &AttachedNode, program: Program) -> anyhow::Result<String> {
    let (script, variables) = match program {
        Program::Quorate(words) => return crate::command_line::collect_output(attached, words, None).await,
        Program::QuorateWithInput(words, input) => {
            return crate::command_line::collect_output(attached, words, Some(input)).await;
        }
        Program::Shell { script, variables } => (script, variables),
        Program::Editor(_) | Program::ConfigEditor(_) => bail!("an editor needs the terminal"),
    };
    let mut command = shell_command(&script);
    command.envs(variables);
    let call = ProgramCall {
        max_output_bytes: usize::MAX,
        max_read_bytes: MAX_BYTES,
        group_end: GroupEnd::Never,
        ..ProgramCall::from(command.into_std())
    };
    let ProgramOutput { status, stdout, stderr } = within_timeout(run_program(call, Duration::MAX))
        .await?
        .map_err(ProgramError::into_cause)
        .context("cannot start the command")?;
    let text = note_if_cut(stdout) + &note_if_cut(stderr);
    match text.trim() {
        _ if status.success() => Ok(text),
        "" => bail!("the command failed: {status}"),
        text => bail!("{text}"),
    }
}

pub(super) async fn within_timeout<T>(work: impl Future<Output = T>) -> anyhow::Result<T> {
    let ended = tokio::time::timeout(TIMEOUT, work).await;
    ended.ok().with_context(|| format!("the command was stopped after {} s", TIMEOUT.as_secs()))
}

fn note_if_cut(text: String) -> String {
    if text.len() as u64 >= MAX_BYTES { text + CUT_NOTE } else { text }
}

/// A private folder for a text that may hold secrets. It is removed with the editor's backups and swap files.
pub(super) struct EditorFolder(pub(super) PathBuf);

impl EditorFolder {
    /// Prefers memory, so that a crash leaves nothing on a disk.
    pub(super) fn create() -> anyhow::Result<Self> {
        let name = format!("quorate-edit-{:016x}", rand::random::<u64>());
        let paths = [PathBuf::from("/dev/shm"), std::env::temp_dir()].map(|parent| parent.join(&name));
        let created = paths.into_iter().find(|path| fs::DirBuilder::new().mode(0o700).create(path).is_ok());
        created.map(Self).context("cannot create a temporary folder")
    }
}

impl Drop for EditorFolder {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

/// Runs a program on the terminal. Returns the text, if the program is the editor.
pub(super) async fn run_on_terminal(
    attached: &AttachedNode,
    program: Program,
) -> anyhow::Result<Option<String>> {
    match program {
        Program::Shell { script, variables } => {
            wait_on_terminal(shell_command(&script).envs(variables), "the command").await.map(|()| None)
        }
        Program::ConfigEditor(edit) => crate::config_editor::edit_config(attached, &edit).await,
        Program::Editor(text) => {
            let folder = EditorFolder::create()?;
            let path = folder.0.join("quorate.yaml");
            let mut file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&path)
                .with_context(|| format!("cannot create {}", path.display()))?;
            file.write_all(text.as_bytes())?;
            run_editor(&path).await?;
            let mut edited = String::new();
            File::open(&path)?.take(MAX_BYTES).read_to_string(&mut edited)?;
            Ok(Some(edited))
        }
        Program::Quorate(words) => run_quorate_on_terminal(attached, words).await.map(|()| None),
        Program::QuorateWithInput(..) => bail!("a command with an input cannot have the terminal"),
    }
}

/// `quorate exec` takes over the terminal and ends its process, so it runs as a child.
///
/// Collects the errors, which the cockpit would paint over. An exit code without a message is that of a shell's last
/// command, and no failure.
async fn run_quorate_on_terminal(attached: &AttachedNode, words: Vec<String>) -> anyhow::Result<()> {
    let (secret, mut secret_writer) = std::io::pipe()?;
    secret_writer.write_all(attached.secret_text().as_bytes())?;
    drop(secret_writer);
    let (errors, error_writer) = std::io::pipe()?;
    let errors = tokio::net::unix::pipe::Receiver::from_owned_fd(errors.into())?.take(MAX_BYTES);
    // This path still works after an upgrade has replaced the file.
    let mut command = Command::new("/proc/self/exe");
    // The secret goes through a pipe, because other accounts can read a program's arguments.
    command.arg0("quorate").env_remove("QUORATE_CONTEXT").env("QUORATE_SECRET_FILE", "-");
    command.env("QUORATE_ENDPOINT", attached.current_endpoint().context("no node answers")?).args(words);
    let run =
        async move { wait_on_terminal(command.stdin(secret).stderr(error_writer), "the command").await };
    let mut bytes = Vec::new();
    let (ran, ()) = tokio::join!(run, read_beginning(Some(errors), &mut bytes, usize::MAX));
    match (ran, note_if_cut(String::from_utf8_lossy(&bytes).into_owned())) {
        (Err(error), _) if error.is::<std::io::Error>() => Err(error),
        (Err(_), text) if !text.is_empty() => {
            bail!("{}", text.trim_start_matches("error: ").trim())
        }
        _ => Ok(()),
    }
}

pub(super) async fn run_editor(path: &Path) -> anyhow::Result<()> {
    // As in git, the variable may hold arguments as well.
    wait_on_terminal(shell_command("${VISUAL:-${EDITOR:-vi}} \"$0\"").arg(path), "the editor").await
}

async fn wait_on_terminal(command: &mut Command, name: &str) -> anyhow::Result<()> {
    IS_TERMINAL_LENT.store(true, Ordering::Relaxed);
    let status = command.kill_on_drop(true).status().await;
    // The signal that ended the program may still be on its way to this process's handler.
    tokio::time::sleep(Duration::from_millis(50)).await;
    IS_TERMINAL_LENT.store(false, Ordering::Relaxed);
    match status.with_context(|| format!("cannot start {name}"))? {
        status if status.success() => Ok(()),
        status => bail!("{name} failed: {status}"),
    }
}

/// Writes a new file into the working directory, and returns its path.
pub(super) fn save_file(name: &str, text: &str) -> anyhow::Result<String> {
    let path = std::env::current_dir()?.join(name);
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path.display().to_string())
}
