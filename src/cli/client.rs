//! Keeps a connection to one of a cluster's nodes, and switches to the next node when one does not answer.

use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt;
use quorate_cockpit::command_line::with_cockpit;
use quorate_cockpit::contexts::remember_nodes;
use quorate_host::system;
use quorate_model::ids::NodeId;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::planned_change::Change;
use quorate_proto::{WriteOptions, WriteResponse};
use quorate_transport::{ClusterSecret, SecretInterceptor, WrongSecret, connect_client};
use quorate_view::ClusterView;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

use crate::args::{GlobalArgs, PastArgs};
use crate::discovery::{advise_on_own_node, resolve_access};
use crate::output_format::OutputFormat;

/// How long one node may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_BEFORE_REPEATING: &str =
    "check with `quorate audit` whether the change took effect before you repeat it";

/// A connection that carries the secret.
pub(super) type ClientConnection = InterceptedService<Channel, SecretInterceptor>;

pub struct ApiClient {
    endpoints: Vec<String>,
    bearer: SecretInterceptor,
    /// The secret or token as text, which identifies the login that it came from.
    credential: Option<String>,
    connection: Option<ClientConnection>,
    client_id: String,
    sequence: u64,
    /// True once a call has succeeded that may have been a write.
    may_have_written: bool,
    /// The plan digest from `--expect` that writes must match; empty if there is none.
    pub(super) expected_plan: String,
    /// The recorded view to show instead of the present one, if any.
    pub(super) past: PastArgs,
    /// The directory given by `--data-dir`.
    pub(super) data_dir: Option<PathBuf>,
    /// Who makes the changes, for the audit trail.
    pub(super) operator: String,
    pub output: OutputFormat,
}

impl ApiClient {
    /// Finds the endpoints and the secret; connects only at the first call.
    pub fn from_options(global: &GlobalArgs) -> Result<Self, ApiError> {
        let (endpoints, secret) =
            if global.past.replay.is_some() { Default::default() } else { resolve_access(global)? };
        Ok(Self {
            expected_plan: global.expect.clone().unwrap_or_default(),
            past: global.past.clone(),
            data_dir: global.data_dir.clone(),
            output: global.output,
            ..Self::new(endpoints, secret)?
        })
    }

    /// Returns a client for one node of the view, with the same secret. The node that produced the view keeps its
    /// current endpoint, because the address that it advertises may not be reachable from here.
    pub(super) fn for_node(&self, view: &ClusterView, node: &NodeId) -> Result<Self, ApiError> {
        let advertised = view.nodes.get(node).and_then(|node| node.endpoints.get("grpc"));
        let endpoint = if *node == view.me { self.endpoints.first() } else { advertised };
        let endpoint =
            endpoint.ok_or_else(|| ApiError::not_found(format!("no node {node}"), "see `quorate nodes`"))?;
        Ok(Self {
            bearer: self.bearer.clone(),
            output: self.output,
            ..Self::new(vec![endpoint.clone()], None)?
        })
    }

    pub fn new(endpoints: Vec<String>, credential: Option<String>) -> Result<Self, ApiError> {
        let secret = credential.as_deref().map(ClusterSecret::new).transpose().map_err(|error| {
            ApiError::usage(
                error.to_string(),
                "use the unmodified secret file from the node's data directory",
            )
        })?;
        Ok(Self {
            endpoints,
            bearer: SecretInterceptor::with_optional(secret),
            credential,
            connection: None,
            client_id: format!("cli-{:016x}", rand::random::<u64>()),
            sequence: 0,
            may_have_written: false,
            expected_plan: String::new(),
            past: PastArgs::default(),
            data_dir: None,
            operator: user_name(),
            output: OutputFormat::Table,
        })
    }

    /// The endpoint that is tried first.
    pub fn endpoint(&self) -> &str {
        self.endpoints.first().map_or("HOST:PORT", String::as_str)
    }

    /// Keeps the addresses of this client's login current, from a view that has just arrived.
    pub(super) fn refresh_login(&self, view: &ClusterView) {
        if let Some(credential) = &self.credential {
            remember_nodes(credential, self.endpoint(), view);
        }
    }

    /// Returns the options for a new write: the operator, and a request id that identifies retries.
    pub fn write_options(&mut self) -> WriteOptions {
        self.sequence += 1;
        WriteOptions {
            request: Some(quorate_proto::RequestId {
                client: self.client_id.clone(),
                sequence: self.sequence,
                settled: 0,
            }),
            operator: self.operator.clone(),
            from: format!("{}@{}", with_cockpit(|_| "cockpit").unwrap_or("cli"), system::name()),
            expected_revision: 0,
            expected_plan: self.expected_plan.clone(),
        }
    }

    /// Tries each node in turn until one is reachable. This is safe for writes, because their request id makes a retry
    /// harmless.
    pub async fn call<T, F>(&mut self, call: impl Fn(ClientConnection) -> F) -> Result<T, ApiError>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        // This body is compiled once for each call, so everything else is in functions that are not generic.
        let mut attempts_left = self.endpoints.len();
        loop {
            match call(self.connect_any().boxed().await?).await {
                Ok(response) => {
                    self.may_have_written = self.sequence > 0;
                    return Ok(response.into_inner());
                }
                Err(status) => self.prepare_retry(&status, &mut attempts_left)?,
            }
        }
    }

    /// Submits a change with new write options.
    pub(super) async fn submit(&mut self, change: Change) -> Result<WriteResponse, ApiError> {
        let options = self.write_options();
        self.call(|connection| change.clone().send(connection, options.clone())).await
    }

    /// Explains a failed call to the current node.
    pub(super) fn describe_failure(&self, status: &Status) -> ApiError {
        let mut error = ApiError::from_status(status);
        if status.code() == tonic::Code::Unimplemented && status.message().is_empty() {
            error.message = format!("{} runs an older release, which does not know this", self.endpoint());
            return error;
        }
        // The node speaks of this call alone, and not of the whole command. Nor can a command be repeated under its request id.
        if error.code == ErrorCode::NoQuorum && self.may_have_written {
            error.message = error.message_for_read();
            CHECK_BEFORE_REPEATING.clone_into(&mut error.remedy);
        } else if error.code == ErrorCode::Unknown && self.sequence > 0 {
            CHECK_BEFORE_REPEATING.clone_into(&mut error.remedy);
        }
        // A transport error has an underlying cause; an error returned by the node has none.
        if let Some(cause) = root_cause(status) {
            let endpoint = self.endpoints.first().map_or("the node", String::as_str);
            error.code = ErrorCode::Unreachable;
            error.message = format!("{endpoint} does not answer: {cause}");
            "name another node with --endpoint HOST:PORT".clone_into(&mut error.remedy);
        }
        error
    }

    /// Switches to the next node if this one was unreachable and another is left to try. Otherwise returns the error.
    fn prepare_retry(&mut self, status: &Status, attempts_left: &mut usize) -> Result<(), ApiError> {
        let error = self.describe_failure(status);
        if error.code != ErrorCode::Unreachable {
            return Err(error);
        }
        self.switch_endpoint();
        *attempts_left = attempts_left.saturating_sub(1);
        if *attempts_left == 0 { Err(error) } else { Ok(()) }
    }

    pub(super) async fn connect_any(&mut self) -> Result<ClientConnection, ApiError> {
        if let Some(connection) = &self.connection {
            return Ok(connection.clone());
        }
        let mut why = String::new();
        let mut refusal = None;
        for endpoint in self.endpoints.clone() {
            let adjust = |channel: Endpoint| {
                channel
                    .connect_timeout(CONNECT_TIMEOUT)
                    .http2_keep_alive_interval(Duration::from_secs(10))
                    .keep_alive_timeout(Duration::from_secs(5))
            };
            match connect_client(&endpoint, &self.bearer, adjust).await {
                Ok(channel) => {
                    let connection = InterceptedService::new(channel, self.bearer.clone());
                    self.connection = Some(connection.clone());
                    return Ok(connection);
                }
                Err(error) => {
                    // The address of a dead node may have passed to another cluster, so the rest are still tried.
                    if let Some(wrong) = WrongSecret::find(error.as_ref()) {
                        refusal
                            .get_or_insert_with(|| ApiError::denied(wrong.to_string(), "use this cluster's"));
                    }
                    let cause = error.root_cause().to_string();
                    let silent = cause.contains("deadline has elapsed");
                    why = if silent { format!("nothing for {} s", CONNECT_TIMEOUT.as_secs()) } else { cause };
                    self.switch_endpoint();
                }
            }
        }
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        let mut error = no_node_error(&self.endpoints);
        if let Some(remedy) = advise_on_own_node(&self.endpoints, self.data_dir.as_deref()) {
            remedy.clone_into(&mut error.remedy);
        }
        error.message = match &self.endpoints[..] {
            [one] => format!("{one} does not answer: {why}"),
            [] => error.message,
            _ => format!("{}: {why}", error.message),
        };
        Err(error)
    }

    /// Closes the connection and moves its endpoint to the end of the list, so that the next call uses another node.
    pub(super) fn switch_endpoint(&mut self) {
        self.connection = None;
        if !self.endpoints.is_empty() {
            self.endpoints.rotate_left(1);
        }
    }
}

/// Calls one method of a gRPC service through an [`ApiClient`], cloning the request for each attempt.
#[macro_export]
macro_rules! write_call {
    ($client:expr, $service:ident :: $method:ident, $request:expr) => {{
        let request = $request;
        $client
            .call(|connection| {
                let request = request.clone();
                async move { $service::new(connection).$method(request).await }
            })
            .await
    }};
}
pub use write_call;

/// The innermost cause of a broken connection.
fn root_cause(status: &Status) -> Option<String> {
    let mut error = std::error::Error::source(status)?;
    while let Some(inner) = error.source() {
        error = inner;
    }
    Some(error.to_string())
}

fn no_node_error(endpoints: &[String]) -> ApiError {
    let (message, remedy) = if endpoints.is_empty() {
        (
            "no node is known here".to_owned(),
            "start one with `quorate init`, `quorate join TOKEN` or `quorate demo`, or name one with --endpoint HOST:PORT",
        )
    } else {
        (
            format!("no node answers at {}", endpoints.join(", ")),
            "check that it runs, or name another with --endpoint HOST:PORT",
        )
    };
    ApiError::new(ErrorCode::Unreachable, message, remedy)
}

/// The name of the current user, for the audit trail.
pub fn user_name() -> String {
    std::env::var("USER").or_else(|_| std::env::var("LOGNAME")).unwrap_or_else(|_| "root".to_owned())
}
