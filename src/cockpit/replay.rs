//! Replays a bundle in the cockpit, without a cluster.

use anyhow::Context;
use quorate_history::Bundle;
use quorate_proto::error::ApiError;
use quorate_tui::{Cockpit, CockpitRequest, CockpitSettings, Msg};
use quorate_view::PastView;

use super::{CockpitTerminal, desktop, forward_requests, load_settings};
use crate::attach::show_cockpit;

/// Shows a bundle, starting at this view, until the operator leaves.
pub fn replay_bundle(bundle: &Bundle, past: PastView) -> Result<(), ApiError> {
    let settings = CockpitSettings { past: Some(past), is_replay: true, ..load_settings("a bundle")? };
    let replay = async {
        let (sender, requests) = std::sync::mpsc::channel();
        let cockpit = Cockpit::start(settings, sender).context("cannot take the terminal")?;
        let feed = cockpit.feed();
        let mut screen = CockpitTerminal { cockpit: Some(cockpit) };
        let mut requests = forward_requests(requests)?;
        while let Some(request) = requests.recv().await {
            match request {
                CockpitRequest::Past { node, at, step } => {
                    feed.send(Msg::Past(
                        bundle.find_view(Some(&node), at, step).map_err(|error| format!("{error:#}")),
                    ));
                }
                CockpitRequest::Trends { id, .. } => {
                    feed.send(Msg::Trends {
                        id,
                        outcome: Err("a bundle records no requests or loads".to_owned()),
                    });
                }
                CockpitRequest::Copy(text) => desktop::copy_through_tmux(text, feed.clone()),
                _ => {}
            }
        }
        screen.wait_for_end().await
    };
    show_cockpit(replay).map(drop)
}
