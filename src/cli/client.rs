//! Finds the cluster and keeps a connection to one of its nodes: the endpoints and the secret come from options, from a
//! node's data directory, or from a running demo. A node that does not answer is skipped.

use std::future::Future;
use std::path::Path;
use std::time::Duration;

use quorate_core::ids::NodeId;
use quorate_core::view::ClusterView;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::WriteOptions;
use crate::cli::GlobalArgs;
use crate::cli::login::KnownCluster;
use crate::cli::past::PastArgs;
use crate::host;
use crate::local_discovery::{
    DemoFile, NodeLockFile, default_data_dir, default_demo_dir, unreadable_dir_error,
};
use crate::transport::{ClusterSecret, SecretInterceptor, WrongSecret, connect_client};

/// How long one node may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection that carries the secret.
pub(super) type ClientConnection = InterceptedService<Channel, SecretInterceptor>;

/// A connection to whichever of the known nodes answers.
pub(super) struct ApiClient {
    endpoints: Vec<String>,
    bearer: SecretInterceptor,
    connection: Option<ClientConnection>,
    client_id: String,
    sequence: u64,
    /// The digest that writes are bound to; empty for none.
    expected_plan: String,
    /// Which recorded view takes the place of the present one.
    pub(super) past: PastArgs,
}

impl ApiClient {
    /// Finds the endpoints and the secret; connects only at the first call.
    pub(super) fn from_options(global: &GlobalArgs) -> Result<Self, ApiError> {
        let (endpoints, secret) =
            if global.past.replay.is_some() { Default::default() } else { resolve_access(global)? };
        Ok(Self {
            expected_plan: global.expect.clone().unwrap_or_default(),
            past: global.past.clone(),
            ..Self::new(endpoints, secret)?
        })
    }

    /// A client of this one node of the view, with the same secret. The view's own node is asked as before: the address
    /// that it tells others may not work from here.
    pub(super) fn for_node(&self, view: &ClusterView, node: &NodeId) -> Result<Self, ApiError> {
        let told = view.nodes.get(node).and_then(|node| node.endpoints.get("grpc"));
        let endpoint = if *node == view.me { self.endpoints.first() } else { told };
        let endpoint = endpoint.ok_or_else(|| {
            ApiError::new(ErrorCode::NotFound, format!("no node {node}"), "see `quorate nodes`")
        })?;
        Ok(Self { bearer: self.bearer.clone(), ..Self::new(vec![endpoint.clone()], None)? })
    }

    /// A client of these nodes, with this secret.
    pub(super) fn new(endpoints: Vec<String>, secret: Option<String>) -> Result<Self, ApiError> {
        let secret = secret.map(|text| ClusterSecret::new(&text)).transpose().map_err(|error| {
            ApiError::new(ErrorCode::Usage, error.to_string(), "name the file as the node made it")
        })?;
        Ok(Self {
            endpoints,
            bearer: SecretInterceptor::with_optional(secret),
            connection: None,
            client_id: random_client_id(),
            sequence: 0,
            expected_plan: String::new(),
            past: PastArgs::default(),
        })
    }

    /// The node that is asked first.
    pub(super) fn endpoint(&self) -> &str {
        self.endpoints.first().map_or("HOST:PORT", String::as_str)
    }

    /// The options of every write: who asks, and an id by which a retry is known.
    pub(super) fn write_options(&mut self) -> WriteOptions {
        self.sequence += 1;
        WriteOptions {
            request: Some(crate::api::proto::RequestId {
                client: self.client_id.clone(),
                sequence: self.sequence,
                settled: 0,
            }),
            operator: user_name(),
            from: format!("cli@{}", host::name()),
            expected_revision: 0,
            expected_plan: self.expected_plan.clone(),
        }
    }

    /// Calls one node after the other until one can be reached. Safe for writes: their request id makes
    /// a repeat harmless.
    pub(super) async fn call<T, F>(&mut self, call: impl Fn(ClientConnection) -> F) -> Result<T, ApiError>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let mut last = None;
        for _ in 0..self.endpoints.len().max(1) {
            let connection = self.connect_any().await?;
            match call(connection).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if status.code() == tonic::Code::Unimplemented && status.message().is_empty() => {
                    let message =
                        format!("{} runs an older release, which does not know this", self.endpoint());
                    return Err(ApiError { message, ..ApiError::from_status(&status) });
                }
                Err(status) => {
                    let mut error = ApiError::from_status(&status);
                    // A connection that broke has a cause; what a node answers has none.
                    let cause = root_cause(&status);
                    if error.code != ErrorCode::Unreachable && cause.is_none() {
                        return Err(error);
                    }
                    if let Some(cause) = cause {
                        error.code = ErrorCode::Unreachable;
                        let asked = self.endpoints.first().map_or("the node", String::as_str);
                        error.message = format!("{asked} does not answer: {cause}");
                        "name another node with --endpoint HOST:PORT".clone_into(&mut error.remedy);
                    }
                    self.drop_current();
                    last = Some(error);
                }
            }
        }
        Err(last.unwrap_or_else(|| no_node_error(&self.endpoints)))
    }

    async fn connect_any(&mut self) -> Result<ClientConnection, ApiError> {
        if let Some(connection) = &self.connection {
            return Ok(connection.clone());
        }
        let mut why = String::new();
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
                    if let Some(wrong) = WrongSecret::find(error.as_ref()) {
                        return Err(ApiError::new(
                            ErrorCode::Denied,
                            wrong.to_string(),
                            "use this cluster's",
                        ));
                    }
                    let cause = error.root_cause().to_string();
                    let silent = cause.contains("deadline has elapsed");
                    why = if silent { format!("nothing for {} s", CONNECT_TIMEOUT.as_secs()) } else { cause };
                    self.drop_current();
                }
            }
        }
        let mut error = no_node_error(&self.endpoints);
        error.message = match &self.endpoints[..] {
            [one] => format!("{one} does not answer: {why}"),
            [] => error.message,
            _ => format!("{}: {why}", error.message),
        };
        Err(error)
    }

    /// Moves on to the next node, for example when a stream of this one ended.
    pub(super) fn switch_endpoint(&mut self) {
        self.drop_current();
    }

    /// Puts the node asked last behind the others.
    fn drop_current(&mut self) {
        self.connection = None;
        if !self.endpoints.is_empty() {
            self.endpoints.rotate_left(1);
        }
    }
}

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

/// Endpoints and secret, as a directory has them.
#[derive(Default)]
struct ClusterAccess {
    endpoints: Vec<String>,
    secret: Option<String>,
}

impl From<KnownCluster> for ClusterAccess {
    fn from(known: KnownCluster) -> Self {
        Self { endpoints: known.endpoints, secret: Some(known.token) }
    }
}

/// The endpoints to call, and the secret.
pub(super) fn resolve_access(global: &GlobalArgs) -> Result<(Vec<String>, Option<String>), ApiError> {
    let place = match &global.context {
        Some(name) => ClusterAccess::from(KnownCluster::load(name)?),
        None => find_access(global)?,
    };
    let endpoints = if global.endpoint.is_empty() { place.endpoints } else { global.endpoint.clone() };
    let secret = match &global.secret_file {
        Some(file) => Some(read_secret(file)?),
        None => place.secret,
    };
    Ok((endpoints, secret))
}

/// The first of these that has something: the named directory, the default node's, the default demo's, the last login.
fn find_access(global: &GlobalArgs) -> Result<ClusterAccess, ApiError> {
    if let Some(dir) = &global.data_dir {
        return read_access(dir)?.ok_or_else(|| {
            ApiError::new(
                ErrorCode::Unreachable,
                format!("{} is neither a node's data directory nor a demo's", dir.display()),
                "name the directory the node or the demo was started with",
            )
        });
    }
    for dir in [default_data_dir(), default_demo_dir()] {
        // A directory of another account is no mistake as long as an endpoint is given.
        if let Ok(Some(place)) = read_access(&dir) {
            return Ok(place);
        }
    }
    Ok(KnownCluster::newest().map(ClusterAccess::from).unwrap_or_default())
}

fn read_access(dir: &Path) -> Result<Option<ClusterAccess>, ApiError> {
    let failed = |error: anyhow::Error| unreadable_dir_error(&error);
    if let Some(demo) = DemoFile::read(dir).map_err(failed)? {
        let nodes = demo.nodes.iter().map(|node| DemoFile::node_dir(dir, &node.name).join("secret"));
        let secret = nodes.filter(|file| file.exists()).map(|file| read_secret(&file)).next().transpose()?;
        return Ok(Some(ClusterAccess { endpoints: demo.endpoints, secret }));
    }
    let Some(lock) = NodeLockFile::read(dir).map_err(failed)? else { return Ok(None) };
    Ok(Some(ClusterAccess { endpoints: vec![lock.grpc], secret: Some(read_secret(&dir.join("secret"))?) }))
}

fn read_secret(file: &Path) -> Result<String, ApiError> {
    match std::fs::read_to_string(file) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(ApiError::new(
            ErrorCode::Denied,
            format!("the secret in {} cannot be read: {error}", file.display()),
            "run as the account the node runs as, or name a copy with --secret-file",
        )),
    }
}

fn random_client_id() -> String {
    format!("cli-{:016x}", rand::random::<u64>())
}

/// The user who runs this, for the audit trail.
pub(super) fn user_name() -> String {
    std::env::var("USER").or_else(|_| std::env::var("LOGNAME")).unwrap_or_else(|_| "root".to_owned())
}
