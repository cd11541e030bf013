//! The cockpit over a cluster whose nodes run in other processes: views arrive by a stream, and the operator's
//! requests go out as calls. Knows no node from the inside; a node never waits for it.
//!
//! ```text
//! node -- ViewService.Watch --> view_stream -> Feed -> [cockpit's threads: update, draw] -> CockpitRequest
//! node <-- calls -- requests <---------------------------------------------------------------------+
//! ```

mod command_calls;
mod desktop;
pub mod local_node;
mod log_stream;
pub mod node_channel;
pub mod replay;
mod requests;
pub mod simulation;
mod user_config;
mod view_stream;

use std::sync::Arc;
use std::sync::mpsc as threads;
use std::time::{Duration, Instant};

use anyhow::Context;
use quorate_core::view::PastView;
use quorate_tui::{
    Cockpit, CockpitExit, CockpitRequest, CockpitSettings, DemoAction, Feed, Msg, TerminalEnv,
};
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;

use crate::api::error::ApiError;
use crate::cockpit::requests::RequestSender;
use crate::cockpit::user_config::UserConfig;
use crate::cockpit::view_stream::AttachedNode;
use crate::transport::{ClusterSecret, SecretInterceptor};

/// How long the end may wait for a terminal that takes no output.
const TERMINAL_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// A request of a demo's cockpit to its demo: an action, a node, and where to send the answer.
pub type DemoRequest = (DemoAction, String, oneshot::Sender<Result<String, String>>);

/// The nodes to attach to, and how.
#[derive(Debug)]
pub struct CockpitOptions {
    /// API addresses; others are learnt from the first view.
    pub endpoints: Vec<String>,
    /// The cluster's secret.
    pub secret: String,
    /// For a demo's own cockpit: the channel that controls its nodes.
    pub demo: Option<mpsc::Sender<DemoRequest>>,
    /// A line above the screens, such as the progress of a demo's scenario.
    pub status_line: Option<tokio::sync::watch::Receiver<String>>,
    /// Does closing the cockpit end the cluster, as in a demo?
    pub leaving_ends_all: bool,
    /// Is nothing to be changed from it?
    pub is_read_only: bool,
    /// A recorded view to begin with.
    pub past: Option<PastView>,
}

/// A cockpit on this process's terminal; restores the terminal when dropped.
struct CockpitTerminal {
    cockpit: Option<Cockpit>,
}

/// Shows the cluster until the operator leaves or the terminal goes away. Dropping the future restores the terminal
/// too.
pub async fn run(attach: CockpitOptions) -> anyhow::Result<CockpitExit> {
    let first = attach.endpoints.first().context("no node is known to attach to")?;
    let settings = CockpitSettings {
        leaving_ends_all: attach.leaving_ends_all,
        is_read_only: attach.is_read_only,
        past: attach.past,
        ..load_settings(first)?
    };
    let preferences = settings.preferences.clone();
    let secret = SecretInterceptor::new(ClusterSecret::new(&attach.secret)?);
    let (outs, wanted) = threads::channel();
    let cockpit = Cockpit::start(settings, outs).context("cannot take the terminal")?;
    let feed = cockpit.feed();
    let mut screen = CockpitTerminal { cockpit: Some(cockpit) };
    let attached = Arc::new(AttachedNode::new(attach.endpoints, secret));
    let watching = tokio::spawn(view_stream::follow_views(attached.clone(), feed.clone()));
    let _reloading =
        AbortOnDropHandle::new(tokio::spawn(user_config::follow_config(preferences, feed.clone())));
    let telling = attach.status_line.map(|line| tokio::spawn(forward_status_line(line, feed.clone())));
    let mut wanted = forward_requests(wanted)?;
    let mut asks = RequestSender::new(attached, feed, attach.demo);
    // The channel closes when the cockpit's thread ends.
    while let Some(out) = wanted.recv().await {
        asks.begin_request(out);
    }
    watching.abort();
    if let Some(telling) = telling {
        telling.abort();
    }
    screen.wait_for_end().await
}

/// The cockpit's settings: the operator's config, and this terminal.
fn load_settings(attached_to: &str) -> Result<CockpitSettings, ApiError> {
    Ok(CockpitSettings {
        terminal_env: TerminalEnv::from_env(),
        preferences: UserConfig::load()?.into_preferences(),
        preferences_path: user_config::config_path()
            .unwrap_or_else(|| "cockpit.toml".into())
            .display()
            .to_string(),
        memory: desktop::load_memory(),
        attached_to: attached_to.to_owned(),
        ..CockpitSettings::default()
    })
}

async fn forward_status_line(mut line: tokio::sync::watch::Receiver<String>, feed: Feed) {
    loop {
        let text = line.borrow_and_update().clone();
        feed.send(Msg::Banner(text));
        if line.changed().await.is_err() {
            return;
        }
    }
}

/// Passes requests on from the cockpit, which sends them by a thread's channel. A receive there cannot be awaited, so
/// it has a thread of its own.
fn forward_requests(
    wanted: threads::Receiver<CockpitRequest>,
) -> anyhow::Result<mpsc::UnboundedReceiver<CockpitRequest>> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let carry = move || {
        while let Ok(out) = wanted.recv() {
            if sender.send(out).is_err() {
                return;
            }
        }
    };
    std::thread::Builder::new()
        .name("cockpit-outs".to_owned())
        .spawn(carry)
        .context("cannot start a thread")?;
    Ok(receiver)
}

impl CockpitTerminal {
    async fn wait_for_end(&mut self) -> anyhow::Result<CockpitExit> {
        let cockpit = self.cockpit.take().context("the cockpit ended twice")?;
        tokio::task::spawn_blocking(move || cockpit.join()).await.context("the cockpit's thread is lost")
    }
}

impl Drop for CockpitTerminal {
    fn drop(&mut self) {
        let Some(cockpit) = self.cockpit.take() else { return };
        cockpit.stop();
        let deadline = Instant::now() + TERMINAL_RELEASE_TIMEOUT;
        while !cockpit.is_finished() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
