//! A reload of firewalld removes the iptables rules of Podman's published ports, to which the other hosts send their
//! connections. Docker restores its own rules, but Podman has to be asked, and offers that only as a command.

use std::time::Duration;

use crate::containers::{AttachedContainer, attach_container};
use crate::messages::run_tool_within;

/// A reload that is cut short leaves its container without a network.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// Podman never removes these itself.
const LASTING_CHAINS: [&str; 2] = ["-N NETAVARK_FORWARD", "-N CNI-FORWARD"];

#[derive(Default)]
pub(crate) struct PodmanRules {
    were_present: bool,
}

impl PodmanRules {
    /// `listing` is the output of `iptables -S`.
    pub(crate) fn restore(&mut self, listing: &str, containers: &[AttachedContainer]) {
        let are_present = listing.lines().any(|line| LASTING_CHAINS.contains(&line));
        if self.were_present && !are_present {
            // It may take a second for each container, and a failover must not wait for that.
            tokio::spawn(reload_own_containers());
        }
        self.were_present = are_present;
        // A reload gives a container a new port on its bridge.
        for container in containers {
            if container.bridge.as_ref().is_some_and(|bridge| bridge.contains("podman"))
                && let Err(error) = attach_container(container.network.clone())
            {
                tracing::debug!(%error, "the container's bridge was not found");
            }
        }
    }
}

async fn reload_own_containers() {
    let warn = |error: anyhow::Error| {
        tracing::warn!("Podman's firewall rules are gone: {error:#}; run `podman network reload --all`");
    };
    let listed = run_podman(&["ps", "--quiet", "--filter", "label=quorate.service"]).await;
    let ids = listed.map_err(warn).unwrap_or_default();
    for id in ids.lines() {
        if let Err(error) = run_podman(&["network", "reload", id]).await {
            warn(error);
        }
    }
}

async fn run_podman(arguments: &[&str]) -> anyhow::Result<String> {
    run_tool_within(RELOAD_TIMEOUT, "podman", arguments, String::new()).await
}
