//! Runs an operator's command in a container through the engine, with its standard streams attached.

use std::time::Duration;

use bollard::Docker;
use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::exec::{StartExecOptions, StartExecResults};
use bollard::models::{ExecConfig, ExecInspectResponse};
use bollard::query_parameters::ResizeExecOptions;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use quorate_host::ports::{ExecCommand, ExecEvent, ExecWindow, RunningExec};
use quorate_model::spec::ContainerEngine;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::container::engine_access::ReachableEngine;
use crate::container::errors::describe_error;
use crate::exec::{KillSessionOnDrop, KnownProcess};

const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// The pauses, in milliseconds, after which a terminal's size is sent again.
const RESIZE_REPEATS_MS: [u64; 4] = [100, 400, 1_500, 6_000];
/// More than an engine holds back of the output of a command that has exited.
const MAX_READ_AHEAD_BYTES: usize = 4 << 20;
/// Engines hold back Ctrl-P, the first of their default keys for detaching. Nobody types these.
const DETACH_KEYS: &str = "ctrl-^,ctrl-@,q,u,o,r,a,t,e,ctrl-@,ctrl-^";

pub(super) async fn start_command(
    engine: &ReachableEngine,
    name: &str,
    command: ExecCommand,
) -> Result<RunningExec, String> {
    let failed = |error: Error| describe_error(&error);
    let docker = engine.docker.clone();
    let (term, window) = command.terminal.unzip();
    let config = ExecConfig {
        attach_stdin: Some(true),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        tty: Some(window.is_some()),
        console_size: window.map(|window| vec![window.rows.into(), window.columns.into()]),
        // For Podman, no keys turn detaching off. Docker looks for the keys only on a terminal.
        detach_keys: Some(window.map_or("", |_| DETACH_KEYS).to_owned()),
        env: term.map(|term| vec![format!("TERM={term}")]),
        cmd: Some(command.words),
        ..ExecConfig::default()
    };
    let id = docker.create_exec(name, config).await.map_err(failed)?.id;
    // Without `tty` here, Docker frames the output of a terminal too, so that no byte can be mistaken for a frame.
    // Podman never frames it, and the library has to be told so.
    let tty = window.is_some() && engine.engine == ContainerEngine::Podman;
    let options = StartExecOptions { detach: false, tty, output_capacity: Some(64 << 10) };
    let StartExecResults::Attached { output, input } =
        docker.start_exec(&id, Some(options)).await.map_err(failed)?
    else {
        return Err("the engine did not attach to the command".to_owned());
    };
    let exec = EngineExec { docker, id };
    let started = exec.wait_until(|found| found.pid > Some(0) || has_ended(found)).await?;
    let pid = started.pid.filter(|_| !has_ended(&started)).and_then(|pid| u32::try_from(pid).ok());
    // The engine of another account could name any process.
    let pid = pid.filter(|pid| engine.rootless.is_none_or(|account| account.may_own_process(*pid)));
    let process = pid.and_then(KnownProcess::find);
    let session = KillSessionOnDrop(process);
    if let Some(window) = window {
        // Older engines ignore the size at the creation.
        exec.clone().resize(window).await;
    }
    let events = output.map(move |piece| match piece {
        Ok(LogOutput::StdErr { message }) => ExecEvent::Stderr(message),
        Ok(other) => ExecEvent::Stdout(other.into_bytes()),
        // The engine resets the connection of a command that has left input unread. Its exit code still counts.
        Err(Error::IOError { err }) if err.kind() == std::io::ErrorKind::ConnectionReset => {
            ExecEvent::Stdout(bytes::Bytes::new())
        }
        Err(error) => ExecEvent::Ended(Err(failed(error))),
    });
    let (latest_window, windows) = watch::channel(None);
    tokio::spawn(exec.clone().repeat_resizes(windows));
    Ok(RunningExec {
        events: read_ahead_after_exit(events.boxed(), process)
            .chain(stream::once(exec.clone().wait_for_exit(session).map(ExecEvent::Ended)))
            .boxed(),
        stdin: input,
        resize: Box::new(move |window| {
            latest_window.send_replace(Some(window));
            exec.clone().resize(window).boxed()
        }),
    })
}

/// Docker silently discards the output that is still unread two seconds after a command's exit. So a slow caller holds
/// the command back only while it runs, and the rest is read at once.
fn read_ahead_after_exit(
    mut events: BoxStream<'static, ExecEvent>,
    process: Option<KnownProcess>,
) -> BoxStream<'static, ExecEvent> {
    let (send, mut receive) = mpsc::unbounded_channel();
    let (note_taken, mut taken) = mpsc::unbounded_channel::<usize>();
    let reader = AbortOnDropHandle::new(tokio::spawn(async move {
        let mut waiting_bytes = 0;
        while let Some(event) = events.next().await {
            waiting_bytes += count_bytes(&event);
            drop(send.send(event));
            while waiting_bytes > MAX_READ_AHEAD_BYTES
                || (waiting_bytes > 0 && process.is_some_and(KnownProcess::is_running))
            {
                match tokio::time::timeout(POLL_INTERVAL, taken.recv()).await {
                    Ok(Some(bytes)) => waiting_bytes -= bytes,
                    Ok(None) => return,
                    Err(_) => {}
                }
            }
        }
    }));
    let received = stream::poll_fn(move |context| {
        let _held = &reader;
        receive.poll_recv(context)
    });
    received.inspect(move |event| _ = note_taken.send(count_bytes(event))).boxed()
}

fn count_bytes(event: &ExecEvent) -> usize {
    match event {
        ExecEvent::Stdout(bytes) | ExecEvent::Stderr(bytes) => bytes.len(),
        ExecEvent::Ended(_) => 0,
    }
}

/// Podman has an exit code of 0 from the creation on, and says by `can_remove` that it is final.
fn has_ended(found: &ExecInspectResponse) -> bool {
    found.running == Some(false)
        && (found.can_remove == Some(true) || found.pid > Some(0) || found.exit_code > Some(0))
}

#[derive(Clone)]
struct EngineExec {
    docker: Docker,
    id: String,
}

impl EngineExec {
    async fn wait_until(
        &self,
        holds: fn(&ExecInspectResponse) -> bool,
    ) -> Result<ExecInspectResponse, String> {
        loop {
            let found = self.docker.inspect_exec(&self.id).await.map_err(|error| describe_error(&error))?;
            if holds(&found) {
                return Ok(found);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_for_exit(self, session: KillSessionOnDrop) -> Result<i32, String> {
        let code = self.wait_until(has_ended).await?.exit_code;
        session.release();
        code.and_then(|code| i32::try_from(code).ok()).ok_or_else(|| "the engine has no exit code".to_owned())
    }

    /// When older versions of Podman's conmon read two sizes at once, they apply only the first. So the latest size is
    /// sent again. A size that changes nothing does not signal the command.
    async fn repeat_resizes(self, mut windows: watch::Receiver<Option<ExecWindow>>) {
        while windows.changed().await.is_ok() {
            let Some(window) = *windows.borrow_and_update() else { continue };
            for pause in RESIZE_REPEATS_MS.map(Duration::from_millis) {
                tokio::select! {
                    Ok(()) = windows.changed() => {
                        windows.mark_changed();
                        break;
                    }
                    () = tokio::time::sleep(pause) => self.clone().resize(window).await,
                }
            }
        }
    }

    /// Fails harmlessly if the command has ended or has no terminal.
    async fn resize(self, window: ExecWindow) {
        drop(
            self.docker
                .resize_exec(&self.id, ResizeExecOptions { h: window.rows.into(), w: window.columns.into() })
                .await,
        );
    }
}
