//! `quorate exec`: connects this process's standard streams, or its terminal, to a command inside of an instance.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;

use clap::Args;
use futures::{Stream, stream};
use quorate_host::standard_streams::has_keyboard;
use quorate_model::database::{LOAD_PROGRAM, REPLACE_OPTION};
use quorate_model::ids::ServiceName;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::exec_input::Kind as Input;
use quorate_proto::exec_output::Kind as Output;
use quorate_proto::exec_service_client::ExecServiceClient;
use quorate_proto::{ExecInput, ExecOutput, ExecStart, ExecTerminal, ViewTable};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tonic::Streaming;

use crate::client::ApiClient;
use crate::fetch::fetch_local_table;

const PIECE_BYTES: usize = 64 << 10;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate exec web/0                     open a shell
  quorate exec web/0 -- ls -l
  quorate exec shop -- psql              open the project's database
  quorate exec shop --load dump.sql      load a dump into it
  quorate exec shop-web --new            open a shell in a new container

Allow this once with `quorate settings set exec.allow=admin`. The command is recorded in the
audit trail, and is killed when its instance ends. Exits with the command's exit code.")]
pub struct ExecArgs {
    /// Instance, such as web/0, a service with one instance, a database for its primary, or a project for psql and pg_dump
    instance: String,
    /// Run in a new container with the service's image, variables and volumes, even if the service is down
    #[arg(long)]
    new: bool,
    /// Take the new container from this release of the service's project
    #[arg(long, value_name = "NUMBER", requires = "new", value_parser = clap::value_parser!(u64).range(1..))]
    release: Option<u64>,
    /// Load this dump into the project's database, all or nothing; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["new", "tty", "no_stdin", "command"])]
    load: Option<PathBuf>,
    /// Let the dump replace the tables that the database has, with their rows
    #[arg(long, requires = "load")]
    replace: bool,
    /// Use a terminal; the default if input and output are terminals
    #[arg(short = 't', long)]
    tty: bool,
    /// Do not use a terminal
    #[arg(short = 'T', long, conflicts_with = "tty")]
    no_tty: bool,
    /// Do not pass standard input to the command
    #[arg(short = 'n', long)]
    no_stdin: bool,
    /// Has no effect; accepted for those who type `-it` by habit
    #[arg(short = 'i', hide = true)]
    _interactive: bool,
    /// Program and arguments; by default a shell, or the serial console of a virtual machine
    #[arg(trailing_var_arg = true)]
    command: Vec<String>,
}

pub(super) async fn run_in_instance(client: &mut ApiClient, args: ExecArgs) -> Result<(), ApiError> {
    let name = args.instance.clone();
    let Err(mut error) = connect_to_command(client, args).await else { return Ok(()) };
    if error.code == ErrorCode::NotFound
        && let Ok(fetched) = fetch_local_table(client, ViewTable::Services).await
    {
        let members = fetched
            .view
            .list_specs()
            .filter(|spec| spec.group.as_ref().is_some_and(|group| group.as_str() == name));
        if let Some(remedy) = advise_on_project(&name, members.map(|spec| spec.name.as_str()).collect()) {
            error.remedy = remedy;
        }
    }
    Err(error)
}

fn advise_on_project(name: &str, mut members: Vec<&str>) -> Option<String> {
    let stack = ServiceName::of_stack(name).ok()?;
    members.retain(|member| *member != stack.as_str());
    (!members.is_empty() && !members.contains(&name))
        .then(|| format!("{name} is a project; name one of its services: {}", members.join(", ")))
}

async fn connect_to_command(client: &mut ApiClient, mut args: ExecArgs) -> Result<(), ApiError> {
    if args.load.is_some() {
        args.no_tty = true;
        args.command = [LOAD_PROGRAM]
            .into_iter()
            .chain(args.replace.then_some(REPLACE_OPTION))
            .map(str::to_owned)
            .collect();
    }
    let has_terminal =
        args.tty || (!args.no_tty && !args.no_stdin && has_keyboard() && io::stdout().is_terminal());
    let input = match args.load.filter(|path| path.as_os_str() != "-") {
        Some(path) => File::open(&path)
            .map_err(|error| ApiError::usage(format!("cannot read {}: {error}", path.display()), ""))?,
        None => open_input(args.no_stdin).map_err(local_error)?,
    };
    let options = client.write_options();
    // Without an instance, a node of an earlier release refuses the call instead of using the running container.
    let (instance, new_container_of) =
        if args.new { (String::new(), args.instance) } else { (args.instance, String::new()) };
    let start = ExecStart {
        instance,
        new_container_of,
        release: args.release.unwrap_or_default(),
        command: args.command,
        terminal: has_terminal.then(describe_terminal),
        operator: options.operator,
        from: options.from,
    };
    let (inputs, queued) = mpsc::channel(4);
    drop(inputs.send(Input::Start(start)).await);
    // The call is not repeated at another node, because the command may have started.
    let answer = ExecServiceClient::new(client.connect_any().await?).exec(stream_inputs(queued)).await;
    let mut outputs = answer.map_err(|status| client.describe_failure(&status))?.into_inner();
    if args.new {
        // The terminal stays as it is until the container runs, so that Ctrl-C ends the wait.
        outputs.message().await.map_err(|status| client.describe_failure(&status))?;
    }
    let raw_mode = has_terminal.then(|| RawMode::enter(&input)).flatten();
    let read_error = spawn_reader(input, inputs.clone());
    let outcome = tokio::select! {
        outcome = print_outputs(client, outputs) => outcome,
        Ok(error) = read_error => Err(local_error(error)),
        outcome = follow_signals(inputs), if has_terminal => outcome.map_err(local_error),
    };
    drop(raw_mode);
    std::process::exit(outcome?)
}

fn local_error(error: io::Error) -> ApiError {
    ApiError::failed(format!("cannot pass on the command's input or output: {error}"), "")
}

fn open_input(is_off: bool) -> io::Result<File> {
    if is_off {
        return File::open("/dev/null");
    }
    // Standard input has carried the secret.
    if has_keyboard() && !io::stdin().is_terminal() {
        return File::open("/dev/tty");
    }
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}

fn describe_terminal() -> ExecTerminal {
    let (columns, rows) = tcgetwinsize(io::stdout()).map_or((80, 24), |size| (size.ws_col, size.ws_row));
    ExecTerminal {
        columns: columns.into(),
        rows: rows.into(),
        term: std::env::var("TERM").unwrap_or_default(),
    }
}

fn stream_inputs(mut queued: mpsc::Receiver<Input>) -> impl Stream<Item = ExecInput> + Send + 'static {
    stream::poll_fn(move |context| {
        queued.poll_recv(context).map(|kind| Some(ExecInput { kind: Some(kind?) }))
    })
}

/// Reads on a thread of its own, because a runtime would wait for a blocked read when it ends.
fn spawn_reader(mut input: File, inputs: mpsc::Sender<Input>) -> oneshot::Receiver<io::Error> {
    let (report, error) = oneshot::channel();
    std::thread::spawn(move || {
        let mut piece = vec![0; PIECE_BYTES];
        while !inputs.is_closed() {
            match input.read(&mut piece) {
                Ok(0) => return drop(inputs.blocking_send(Input::EndOfInput(true))),
                Ok(count) => drop(inputs.blocking_send(Input::Stdin(piece[..count].to_vec().into()))),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return drop(report.send(error)),
            }
        }
    });
    error
}

/// Passes on changes of the terminal's size. Returns an exit code for a signal to end, so that the terminal is restored.
async fn follow_signals(inputs: mpsc::Sender<Input>) -> io::Result<i32> {
    let mut resized = signal(SignalKind::window_change())?;
    let mut terminated = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    loop {
        tokio::select! {
            _ = resized.recv() => drop(inputs.try_send(Input::Resize(describe_terminal()))),
            _ = terminated.recv() => return Ok(128 + libc::SIGTERM),
            _ = interrupted.recv() => return Ok(128 + libc::SIGINT),
        }
    }
}

/// Returns the command's exit code.
async fn print_outputs(client: &ApiClient, mut outputs: Streaming<ExecOutput>) -> Result<i32, ApiError> {
    while let Some(output) = outputs.message().await.map_err(|status| client.describe_failure(&status))? {
        if let Some(Output::ExitCode(code)) = output.kind {
            return Ok(code);
        }
        // A slow reader, such as a pager, must not keep this process from answering the node's pings.
        let written = tokio::task::spawn_blocking(move || match output.kind {
            Some(Output::Stdout(bytes)) => io::stdout().write_all(&bytes).and_then(|()| io::stdout().flush()),
            Some(Output::Stderr(bytes)) => io::stderr().write_all(&bytes),
            Some(Output::ExitCode(_)) | None => Ok(()),
        });
        match written.await.unwrap_or_else(|error| Err(error.into())) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(128 + libc::SIGPIPE),
            other => other.map_err(local_error)?,
        }
    }
    Err(ApiError::failed("the connection ended before the command did", ""))
}

/// Passes every key on unchanged, until it is dropped.
struct RawMode {
    terminal: File,
    before: Termios,
}

impl RawMode {
    fn enter(input: &File) -> Option<Self> {
        let mode = Self { before: tcgetattr(input).ok()?, terminal: input.try_clone().ok()? };
        let mut raw = mode.before.clone();
        raw.make_raw();
        tcsetattr(input, OptionalActions::Now, &raw).ok().map(|()| mode)
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(&self.terminal, OptionalActions::Now, &self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_project_leads_to_its_services() {
        let advice = advise_on_project("shop", vec!["shop-db", "shop-web", "shop.stack"]).unwrap();
        assert!(advice.ends_with(": shop-db, shop-web"), "{advice}");
        assert_eq!(advise_on_project("shop", Vec::new()), None);
    }
}
