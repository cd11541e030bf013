//! Runs one health probe against one instance: HTTP, TCP, a command, or the standard gRPC health service. The returned
//! text is for operators. The caller decides what the result means.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use quorate_host::descendants::adopt_orphans;
use quorate_host::layout::{DataLayout, instance_variables, process_environment};
use quorate_host::plugins::{CheckAnswer, call_plugin};
use quorate_host::ports::{Executor, RunId};
use quorate_host::subprocess::{GroupEnd, ProgramCall, ProgramOutput, run_program};
use quorate_host::system::{Account, with_original_umask};
use quorate_model::effect::StartInstance;
use quorate_model::ids::NodeId;
use quorate_model::plugin::plugin_name;
use quorate_model::spec::{HealthCheck, HealthProbe, Workload};
use serde_json::json;
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tower::service_fn;

use crate::health_tracker::ProbeFailure;
use crate::port_listeners::ListenerSearch;
use crate::probe_address::ProbeAddress;
use crate::probe_http::probe_http;

#[derive(Clone)]
pub struct ProbeTarget {
    pub layout: DataLayout,
    pub node: NodeId,
    /// The request that started the instance.
    pub start: StartInstance,
    pub run: RunId,
    /// The owner name under which the engine knows the instance.
    pub owner: String,
    /// The instance's engine; `None` for a native process.
    pub engine: Option<Arc<dyn Executor>>,
    /// Finds the addresses on which the instance's processes listen.
    pub(super) listeners: Arc<ListenerSearch>,
}

impl ProbeTarget {
    /// True if the check is a command that the engine has to run inside the instance.
    pub(super) fn is_probed_by_engine(&self, check: &HealthCheck) -> bool {
        let HealthProbe::Exec { command } = &check.probe else { return false };
        matches!(self.start.spec.workload, Workload::Container(_) | Workload::Machine(_))
            && command.first().and_then(|program| plugin_name(program)).is_none()
    }
}

/// Probes once, within the check's timeout. Returns `None` if the probe had to go through an engine that does not
/// respond, because that says nothing about the instance.
pub async fn probe_health(target: &ProbeTarget, check: &HealthCheck) -> Option<Result<String, ProbeFailure>> {
    let limit = Duration::from_millis(check.timeout.0);
    let port = match &check.probe {
        HealthProbe::Exec { command } => return probe_by_program(target, check, command).await,
        HealthProbe::Http { port, .. } | HealthProbe::Tcp { port } | HealthProbe::Grpc { port, .. } => *port,
    };
    let workload = &target.start.spec.workload;
    let address = match ProbeAddress::find(workload, check, port, &target.listeners, &target.start.host).await
    {
        Ok(address) => address,
        Err(failure) => return Some(Err(failure)),
    };
    let asked = async {
        match &check.probe {
            HealthProbe::Http { path, .. } => probe_http(&address, path, &check.http).await,
            HealthProbe::Grpc { service, .. } => probe_grpc(&address, service).await,
            HealthProbe::Tcp { .. } | HealthProbe::Exec { .. } => {
                address.connect().await.map(|(_, asked)| format!("{asked} takes connections"))
            }
        }
    };
    // Some plaintext servers wait for more input when they receive a TLS handshake.
    let remedy =
        if check.http.tls { "; if it speaks no TLS, write scheme: http under health.http" } else { "" };
    let timed_out = |_| Err(format!("{} gave no answer within {}{remedy}", address.first(), check.timeout));
    Some(timeout(limit, asked).await.unwrap_or_else(timed_out).map_err(ProbeFailure::from))
}

async fn probe_grpc(address: &ProbeAddress, service: &str) -> Result<String, String> {
    let (stream, asked) = address.connect().await?;
    let failed = |error: &dyn std::fmt::Display| format!("{asked}: {error}");
    let mut stream = Some(TokioIo::new(stream));
    let connector = service_fn(move |_: http::Uri| {
        std::future::ready(stream.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
    });
    let endpoint = Endpoint::from_shared(format!("http://{asked}")).map_err(|error| failed(&error))?;
    let channel = endpoint.connect_with_connector(connector).await.map_err(|error| failed(&error))?;
    let request = HealthCheckRequest { service: service.to_owned() };
    let answer = HealthClient::new(channel).check(request).await;
    let status = answer.map_err(|status| failed(&status.message()))?.into_inner().status();
    match status {
        ServingStatus::Serving => Ok(format!("{asked} says serving")),
        ServingStatus::Unknown | ServingStatus::NotServing | ServingStatus::ServiceUnknown => {
            Err(format!("{asked} says {}", status.as_str_name().to_lowercase().replace('_', " ")))
        }
    }
}

/// Runs a probe command: through a plugin if the command names one, through the engine for a container or virtual
/// machine, and otherwise on the host.
async fn probe_by_program(
    target: &ProbeTarget,
    check: &HealthCheck,
    command: &[String],
) -> Option<Result<String, ProbeFailure>> {
    let limit = Duration::from_millis(check.timeout.0);
    if let Some(name) = command.first().and_then(|program| plugin_name(program)) {
        let data = json!({"arguments": command[1..], "environment": instance_variables(&target.layout, &target.node, &target.start)});
        let answer = call_plugin::<CheckAnswer>(name, "check", data, limit).await;
        return Some(answer.and_then(|answer| answer.into_outcome(name)).map_err(ProbeFailure::from));
    }
    let engine = target.engine.as_ref().filter(|_| target.is_probed_by_engine(check));
    let probe = async {
        match engine {
            Some(engine) => engine.exec_command(&target.owner, &target.run, command).await,
            None => run_as_instance(&target.layout, &target.node, &target.start, command).await,
        }
    };
    let timed_out = |_| {
        let program = command.first().map_or("", String::as_str);
        Err(format!(
            "{program} did not end within {}; raise health.timeout if it needs longer",
            check.timeout
        ))
    };
    let outcome = timeout(limit, probe).await.unwrap_or_else(timed_out);
    if let (Err(_), Some(engine)) = (&outcome, engine)
        && !matches!(timeout(limit, engine.survey_engine()).await, Ok(Ok(_)))
    {
        return None;
    }
    Some(outcome.map_err(ProbeFailure::from))
}

/// Runs a command on the host with an instance's account, folder and environment. Dropping the future kills it.
pub async fn run_as_instance(
    layout: &DataLayout,
    node: &NodeId,
    start: &StartInstance,
    command: &[String],
) -> Result<String, String> {
    let [program, arguments @ ..] = command else { return Err("the command is empty".to_owned()) };
    let workload = &start.spec.workload;
    let node_account = Account::current().map_err(|error| error.to_string())?;
    let account = match workload.host_user() {
        None => node_account.clone(),
        Some(name) => Account::find(name)
            .map_err(|error| error.to_string())?
            .ok_or_else(|| format!("there is no account {name:?}"))?,
    };
    let folder = match workload.working_dir() {
        Some(folder) => PathBuf::from(folder),
        None => layout.instance_dir(&start.id.slot),
    };
    let mut command = std::process::Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .envs(process_environment(layout, node, start, &account))
        .current_dir(&folder);
    if account.uid != node_account.uid {
        command.uid(account.uid).gid(account.gid);
    }
    adopt_orphans(with_original_umask(&mut command));
    let call = ProgramCall { merges_output: true, group_end: GroupEnd::AtExit, ..ProgramCall::from(command) };
    let ran = run_program(call, Duration::MAX).await;
    let ProgramOutput { status, stdout, .. } =
        ran.map_err(|error| explain_spawn_error(program, &folder, &error.into_cause()))?;
    let said = stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    let said = if said.is_empty() { said } else { format!(": {said}") };
    match status.code() {
        Some(0) => Ok(format!("{program} ended with 0{said}")),
        Some(code) => Err(format!("{program} ended with {code}{said}")),
        None => Err(format!("{program}: {status}{said}")),
    }
}

pub(crate) fn explain_spawn_error(program: &str, folder: &Path, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound if !folder.is_dir() => {
            format!("{program}: there is no folder {}", folder.display())
        }
        io::ErrorKind::NotFound if folder.join(program).is_file() && program.contains('/') => {
            format!("{program} is there, but what its first line names to run it is not")
        }
        io::ErrorKind::NotFound => {
            format!("{program} was not found on this node: install it, or give its full path")
        }
        _ => format!("cannot run {program}: {error}"),
    }
}
