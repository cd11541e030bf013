//! Runs a health check command inside a container. The command is cleaned up even if the caller stops waiting.

use std::time::Duration;

use bollard::Docker;
use bollard::exec::{CreateExecOptions, StartExecOptions, StartExecResults};
use futures::StreamExt;
use quorate_model::spec::ContainerEngine;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::container::engine_access::ReachableEngine;
use crate::container::errors;
use crate::container::inspect::inspect_container;
use crate::container::oci_runtime::OciRuntime;
use crate::container::raw_api::RawApiError;

#[derive(Debug)]
pub(super) struct ExecResult {
    pub(super) code: Option<i64>,
    /// The beginning of its output.
    pub(super) output: Vec<u8>,
}

impl ExecResult {
    /// Adds to the output, up to its limit.
    pub(super) fn append_output(output: &mut Vec<u8>, piece: &[u8]) {
        const MAX_OUTPUT_BYTES: usize = 4_096;
        output.extend(piece.iter().take(MAX_OUTPUT_BYTES.saturating_sub(output.len())));
    }
}

/// Runs a command to completion and returns its output. A non-zero exit code is an error.
pub(super) async fn exec_command(
    engine: &ReachableEngine,
    name: &str,
    command: &[String],
) -> Result<String, String> {
    let runtime = match engine.engine {
        ContainerEngine::Docker => None,
        ContainerEngine::Podman => {
            let found = inspect_container(engine, name).await.map_err(RawApiError::into_message)?;
            OciRuntime::for_main_process(found.state.pid, engine.rootless)
        }
    };
    let result = match runtime {
        Some(runtime) => runtime.exec_command(command).await.map_err(|error| error.to_string())?,
        None => exec_through_engine(&engine.docker, name, command)
            .await
            .map_err(|error| errors::describe_error(&error))?,
    };
    let said = errors::shorten_output(&result.output);
    let program = command.first().map_or("", String::as_str);
    match result.code {
        Some(0) if said.is_empty() => Ok(format!("{program} ended with 0")),
        Some(0) => Ok(said),
        Some(126 | 127) if said.contains("not found") => {
            Err(format!("the container has no program {program}: name one of its image under health.exec"))
        }
        Some(code) if said.is_empty() => Err(format!("{program} ended with {code}")),
        Some(code) => Err(format!("{program} ended with {code}: {said}")),
        None => Err(format!("{program} did not end: {said}")),
    }
}

async fn exec_through_engine(
    docker: &Docker,
    name: &str,
    command: &[String],
) -> Result<ExecResult, bollard::errors::Error> {
    let options = CreateExecOptions {
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        cmd: Some(command.to_vec()),
        ..CreateExecOptions::default()
    };
    let id = docker.create_exec(name, options).await?.id;
    let mut session =
        ExecSession { docker: docker.clone(), id, has_ended: false, runtime: Handle::current() };
    let started = docker.start_exec(&session.id, Some(StartExecOptions::default())).await?;
    let mut collected = Vec::new();
    if let StartExecResults::Attached { mut output, .. } = started {
        while let Some(Ok(piece)) = output.next().await {
            ExecResult::append_output(&mut collected, &piece.into_bytes());
        }
    }
    let code = docker.inspect_exec(&session.id).await?.exit_code;
    session.has_ended = code.is_some();
    Ok(ExecResult { code, output: collected })
}

/// A command that an engine is running. The command would outlive its caller, so dropping this value kills it.
struct ExecSession {
    docker: Docker,
    id: String,
    has_ended: bool,
    runtime: Handle,
}

impl Drop for ExecSession {
    fn drop(&mut self) {
        if !self.has_ended {
            self.runtime.spawn(kill_exec(self.docker.clone(), std::mem::take(&mut self.id)));
        }
    }
}

/// Kills a session's command. Retries, because the command may not have started yet.
async fn kill_exec(docker: Docker, id: String) {
    const MAX_ATTEMPTS: u32 = 100;
    for _ in 0..MAX_ATTEMPTS {
        match docker.inspect_exec(&id).await {
            Ok(found) if found.exit_code.is_some() => return,
            Ok(found) => {
                // The program leads a process group of its own.
                let pid = found.pid.and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
                if let Some(pid) = pid.filter(|_| found.running == Some(true)) {
                    let _ = kill_process_group(pid, Signal::KILL);
                }
            }
            Err(error) if errors::http_status(&error) == Some(404) => return,
            Err(_) => {}
        }
        sleep(Duration::from_millis(100)).await;
    }
}
