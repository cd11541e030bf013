//! Who makes the call that is being served, where a token says so. Those who know the cluster's secret are not told
//! apart.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures::Stream;
use quorate_core::access::{Role, TokenDigest, TokenPurpose};
use quorate_core::ids::TokenName;

/// The holder of a token.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The token's name.
    pub token: TokenName,
    /// Its hash.
    pub digest: TokenDigest,
    /// What it is for.
    pub purpose: TokenPurpose,
}

tokio::task_local! {
    static CURRENT: Caller;
}

impl Caller {
    /// Whose call is served here; `None` for those who know the secret.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok()
    }

    /// Is the present caller to see no secrets?
    pub fn is_viewer() -> bool {
        Self::current()
            .is_some_and(|caller| matches!(caller.purpose, TokenPurpose::Calls(Role::Viewer | Role::Program)))
    }

    /// Serves a call of this caller.
    pub async fn serve<F: Future>(self, call: F) -> F::Output {
        CURRENT.scope(self, call).await
    }
}

/// A stream that is polled as the present caller's, also after the call that began it was answered.
pub struct CallerStream<S> {
    stream: S,
    caller: Option<Caller>,
}

impl<S> CallerStream<S> {
    /// Remembers the present caller.
    pub fn new(stream: S) -> Self {
        Self { stream, caller: Caller::current() }
    }
}

impl<S: Stream + Unpin> Stream for CallerStream<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let Self { stream, caller } = &mut *self;
        match caller {
            Some(caller) => CURRENT.sync_scope(caller.clone(), || Pin::new(stream).poll_next(context)),
            None => Pin::new(stream).poll_next(context),
        }
    }
}
