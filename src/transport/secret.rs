//! The cluster secret on every call, checked before anything else reads the call; or a token in its place.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{self, BoxFuture, Either};
use futures::{FutureExt, TryFutureExt};
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt;
use tonic::body::Body;
use tonic::service::Interceptor;
use tonic::{Code, Status};
use tower::{Layer, Service};

use super::access_token::is_token;
use super::cluster_secret::{ClusterSecret, SCHEME};
use super::epoch::LocalEpoch;
use crate::ports::Caller;
use crate::transport::connection_limits::ConnectionAuth;
use crate::transport::token_check::TokenCheck;

const AUTH_HEADER: &str = "authorization";

/// Puts the secret on each call of a client and, between members, the epoch.
#[derive(Debug, Clone)]
pub struct SecretInterceptor {
    secret: Option<ClusterSecret>,
    local_epoch: Option<LocalEpoch>,
}

impl SecretInterceptor {
    /// Calls made through it carry `secret`.
    pub fn new(secret: ClusterSecret) -> Self {
        Self::with_optional(Some(secret))
    }

    /// For a client that may not know the secret: without it, every call but health is refused.
    pub fn with_optional(secret: Option<ClusterSecret>) -> Self {
        Self { secret, local_epoch: None }
    }

    /// The secret, if it is known.
    pub(super) fn cluster_secret(&self) -> Option<&ClusterSecret> {
        self.secret.as_ref()
    }

    /// Adds the recovery epoch to its calls.
    #[must_use]
    pub fn with_epoch(self, epochs: LocalEpoch) -> Self {
        Self { local_epoch: Some(epochs), ..self }
    }
}

impl Interceptor for SecretInterceptor {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if let Some(secret) = &self.secret {
            request.metadata_mut().insert(AUTH_HEADER, secret.header());
        }
        if let Some(epochs) = &self.local_epoch {
            epochs.add_to_metadata(request.metadata_mut());
        }
        Ok(request)
    }
}

/// Lets calls in that carry the secret, and answers all others with `unauthenticated`.
#[derive(Clone)]
pub struct SecretLayer {
    secret: ClusterSecret,
    open_paths: Arc<[String]>,
    tokens: Option<Arc<dyn TokenCheck>>,
}

impl SecretLayer {
    /// Every call needs the secret.
    pub fn new(secret: ClusterSecret) -> Self {
        Self { secret, open_paths: Arc::default(), tokens: None }
    }

    /// Calls to paths that begin with one of these need no secret (`/grpc.health.v1.Health/`).
    #[must_use]
    pub fn with_open_paths(mut self, prefixes: &[&str]) -> Self {
        self.open_paths = prefixes.iter().map(|&prefix| prefix.to_owned()).collect();
        self
    }

    /// Whom the headers of a call show, if that one may make it. `None` for those who know the secret.
    pub fn identify_caller(
        &self,
        path: &str,
        headers: &HeaderMap,
        connection: Option<&ConnectionAuth>,
    ) -> Result<Option<Caller>, Status> {
        let offered = headers.get(AUTH_HEADER);
        if offered.is_some_and(|offered| self.secret.is_match(offered.as_bytes())) {
            let crowded = || {
                Status::resource_exhausted(
                    "too many connections are open here; close some, or ask another node",
                )
            };
            return connection
                .is_none_or(ConnectionAuth::try_authenticate)
                .then_some(None)
                .ok_or_else(crowded);
        }
        let token = offered.and_then(|offered| offered.to_str().ok()?.strip_prefix(SCHEME));
        if let Some((tokens, token)) = self.tokens.as_ref().zip(token)
            && is_token(token)
        {
            return tokens.check_call(path, token, connection).map(Some);
        }
        let why =
            if offered.is_some() { "the cluster secret is wrong" } else { "the cluster secret is missing" };
        Err(Status::new(Code::Unauthenticated, format!("denied: {why}; use this cluster's")))
    }

    /// Lets holders of tokens in too, as far as this permits.
    #[must_use]
    pub fn with_tokens(self, tokens: Arc<dyn TokenCheck>) -> Self {
        Self { tokens: Some(tokens), ..self }
    }
}

impl<S> Layer<S> for SecretLayer {
    type Service = SecretService<S>;

    fn layer(&self, inner: S) -> SecretService<S> {
        SecretService { inner, layer: self.clone() }
    }
}

/// A service behind a [`SecretLayer`].
#[derive(Clone)]
pub struct SecretService<S> {
    inner: S,
    layer: SecretLayer,
}

impl<S, B> Service<Request<B>> for SecretService<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let path = request.uri().path();
        let open = self.layer.open_paths.iter().any(|prefix| path.starts_with(prefix.as_str()));
        let offered = request.headers().get(AUTH_HEADER);
        let pass = request.extensions().get::<ConnectionAuth>();
        let call = pass.and_then(ConnectionAuth::begin_call);
        if open && !offered.is_some_and(|offered| self.layer.secret.is_match(offered.as_bytes())) {
            // The call is over once its answer was sent whole.
            let hold = move |answer: Response<Body>| {
                answer.map(|body| {
                    Body::new(body.map_frame(move |frame| {
                        let _held = &call;
                        frame
                    }))
                })
            };
            return Either::Right(self.inner.call(request).map_ok(hold).boxed());
        }
        match self.layer.identify_caller(path, request.headers(), pass) {
            Ok(None) => Either::Left(self.inner.call(request)),
            Ok(Some(caller)) => {
                request.extensions_mut().insert(caller.clone());
                Either::Right(caller.serve(self.inner.call(request)).boxed())
            }
            Err(refusal) => Either::Right(future::ready(Ok(refusal.into_http())).boxed()),
        }
    }
}
