//! Connects the cockpit to a cluster whose nodes run in other processes. Views arrive over a stream, and the operator's
//! requests are sent as calls. It uses only the public API, and a node never waits for it.
//!
//! ```text
//! node -- ViewService.Watch --> view_stream -> Feed -> [cockpit's threads: update, draw] -> CockpitRequest
//! node <-- calls -- requests <---------------------------------------------------------------------+
//! ```

pub mod attach;
pub mod change_words;
mod command_calls;
pub mod command_line;
mod config_editor;
pub mod contexts;
mod deploys;
pub mod desktop;
pub mod incidents;
mod job_control;
mod log_entries;
mod log_origins;
mod log_pages;
mod log_source;
mod log_stream;
pub mod messages;
pub mod node_channel;
mod places;
mod plan_preview;
mod programs;
pub mod project_source;
pub mod released_source;
mod releases;
pub mod replay;
mod requests;
pub mod saved_addresses;
pub mod setting_rows;
pub mod time_zone;
mod user_config;
mod view_stream;

use std::sync::{Arc, mpsc as threads};
use std::time::{Duration, Instant};

use anyhow::Context;
use quorate_proto::error::ApiError;

use quorate_paint::theme::TerminalEnv;
use quorate_tui::{Cockpit, CockpitExit, CockpitRequest, CockpitSettings, DemoAction, Feed, Msg};
use quorate_view::PastView;
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;

use crate::requests::RequestSender;
use crate::user_config::UserConfig;
use crate::view_stream::AttachedNode;

/// How long shutdown waits for a terminal that accepts no output.
const TERMINAL_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// A request from a demo's cockpit to the demo: an action, a node, and the channel for the answer.
pub type DemoRequest = (DemoAction, String, oneshot::Sender<Result<String, String>>);

#[derive(Debug)]
pub struct CockpitOptions {
    /// API addresses; others are learnt from the first view.
    pub endpoints: Vec<String>,
    pub secret: String,
    /// For a demo's own cockpit: the channel that controls its nodes.
    pub demo: Option<mpsc::Sender<DemoRequest>>,
    /// A line above the screens, such as the progress of a demo's scenario.
    pub status_line: Option<tokio::sync::watch::Receiver<String>>,
    /// True if closing the cockpit stops the cluster, as in a demo.
    pub leaving_ends_all: bool,
    pub is_read_only: bool,
    /// A recorded view to begin with.
    pub past: Option<PastView>,
}

/// A cockpit on this process's terminal; restores the terminal when dropped.
pub struct CockpitTerminal {
    /// The running cockpit; `None` once it is being joined or stopped.
    pub cockpit: Option<Cockpit>,
}

/// Shows the cluster until the operator leaves or the terminal goes away. Dropping the future restores the terminal
/// too.
pub async fn run(options: CockpitOptions) -> anyhow::Result<CockpitExit> {
    let first = options.endpoints.first().context("no node is known to attach to")?;
    let settings = CockpitSettings {
        leaving_ends_all: options.leaving_ends_all,
        is_read_only: options.is_read_only,
        past: options.past,
        context: contexts::find_context(&options.secret, first),
        ..load_settings(first)?
    };
    let preferences = settings.preferences.clone();
    let attached = Arc::new(AttachedNode::new(options.endpoints, options.secret)?);
    let (request_sender, requests) = threads::channel();
    let cockpit = Cockpit::start(settings, request_sender).context("cannot take the terminal")?;
    let feed = cockpit.feed();
    let mut screen = CockpitTerminal { cockpit: Some(cockpit) };
    let mut view_task = tokio::spawn(view_stream::follow_views(attached.clone(), feed.clone()));
    let _reloading =
        AbortOnDropHandle::new(tokio::spawn(user_config::follow_config(preferences, feed.clone())));
    let status_task = options.status_line.map(|line| tokio::spawn(forward_status_line(line, feed.clone())));
    let mut requests = forward_requests(requests)?;
    let mut sender = RequestSender::new(attached, feed.clone(), options.demo);
    // The channel closes when the cockpit's thread ends.
    while let Some(request) = requests.recv().await {
        let CockpitRequest::SwitchCluster(name) = request else {
            sender.begin_request(request);
            continue;
        };
        match contexts::open_context(&name).map(Arc::new) {
            Ok(other) => {
                // No view of the old cluster may arrive after the cockpit was told of the new one.
                view_task.abort();
                drop(view_task.await);
                sender.cancel_reads().await;
                feed.send(Msg::OtherCluster(name));
                sender = RequestSender::new(other.clone(), feed.clone(), None);
                view_task = tokio::spawn(view_stream::follow_views(other, feed.clone()));
            }
            Err(error) => drop(feed.send(Msg::Warning(format!("cannot switch to {name}: {error:#}")))),
        }
    }
    view_task.abort();
    if let Some(status_task) = status_task {
        status_task.abort();
    }
    screen.wait_for_end().await
}

/// Loads the cockpit's settings from the operator's config file and the terminal's environment.
pub fn load_settings(attached_to: &str) -> Result<CockpitSettings, ApiError> {
    Ok(CockpitSettings {
        terminal_env: TerminalEnv::from_env(),
        preferences: UserConfig::load()?.into_preferences(),
        preferences_path: user_config::config_path()
            .unwrap_or_else(|| "cockpit.toml".into())
            .display()
            .to_string(),
        memory: desktop::load_memory(),
        contexts: contexts::list_contexts(),
        attached_to: attached_to.to_owned(),
        suspend_process: job_control::find_suspender(),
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

/// Forwards the cockpit's requests from a blocking channel to an async one, on a dedicated thread.
fn forward_requests(
    requests: threads::Receiver<CockpitRequest>,
) -> anyhow::Result<mpsc::UnboundedReceiver<CockpitRequest>> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let forward = move || {
        while let Ok(request) = requests.recv() {
            if sender.send(request).is_err() {
                return;
            }
        }
    };
    std::thread::Builder::new()
        .name("cockpit-outs".to_owned())
        .spawn(forward)
        .context("cannot start a thread")?;
    Ok(receiver)
}

impl CockpitTerminal {
    /// Waits for the cockpit's thread to end, and returns the reason.
    pub async fn wait_for_end(&mut self) -> anyhow::Result<CockpitExit> {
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
