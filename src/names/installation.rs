//! Brings the host in line with the wanted translations, restores what others have removed, and removes it all again.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use quorate_host::network::may_add_addresses;
use quorate_host::subprocess::find_program;
use quorate_model::names::{AddressRange, HostNames, TranslatedPath, Translations};
use tokio::task::block_in_place;

use crate::connections::{can_destroy_sockets, reset_connections};
use crate::containers::AttachedContainer;
use crate::firewall::admit_range;
use crate::hosts_file::{has_host_names, write_container_names, write_host_names};
use crate::podman::PodmanRules;
use crate::routes::{HostRoute, add_route, list_routes, remove_routes};
use crate::status::NameTrouble;
use crate::table::{TableRules, has_table, load_rules, read_generation, remove_table, write_rules};

/// How often to look at what changes unannounced: the rules of the legacy iptables, and the files of containers.
const REVIEW_INTERVAL: Duration = Duration::from_secs(30);

/// What this process has installed.
#[derive(Default)]
pub struct NameInstallation {
    rules: TableRules,
    /// The generation of nftables, unless somebody else has changed a table.
    generation: Option<u32>,
    admitted: Option<AddressRange>,
    podman: PodmanRules,
    open_paths: BTreeSet<TranslatedPath>,
    names: HostNames,
    /// The files of containers that have `names`.
    written_files: BTreeSet<PathBuf>,
    reviewed_at: Option<Instant>,
    can_destroy: bool,
}

impl NameInstallation {
    /// `open_paths` are those of the node's previous process.
    pub fn new(open_paths: BTreeSet<TranslatedPath>) -> Self {
        Self { open_paths, ..Self::default() }
    }

    /// The names that work on this host.
    pub fn names(&self) -> &HostNames {
        &self.names
    }

    /// Needs a runtime with several threads. `own` is the node's address on this host.
    pub async fn update(
        &mut self,
        range: AddressRange,
        own: Ipv4Addr,
        wanted: &Translations,
        containers: &[AttachedContainer],
    ) -> Result<(), NameTrouble> {
        let failed = |error: anyhow::Error| NameTrouble::Failed(format!("{error:#}"));
        if !may_add_addresses() {
            return Err(NameTrouble::NotRoot);
        }
        find_program("nft").ok_or(NameTrouble::NoNftables)?;
        read_generation().ok_or(NameTrouble::NoKernelSupport)?;
        let routes = list_routes().context("cannot read the routes").map_err(failed)?;
        let has_route = routes.iter().any(|route| route.is_own && route.network == range);
        let hidden = routes.iter().find(|route| !route.is_own && range.hides(route.network));
        let overlap = hidden.map_or(Ok(()), |route| Err(NameTrouble::Overlap(route.network)));
        // Whichever was there first keeps working: the host's network, or the names.
        if overlap.is_err() && !has_route {
            *self = Self::default();
            if has_traces() {
                remove_traces().await.map_err(failed)?;
            }
            return overlap;
        }
        if self.reviewed_at.is_none_or(|at| at.elapsed() > REVIEW_INTERVAL) {
            self.reviewed_at = Some(Instant::now());
            self.admitted = None;
            self.written_files.clear();
            self.can_destroy = self.can_destroy || block_in_place(can_destroy_sockets);
        }
        let loaded = self.update_table(range, wanted, containers, &routes).await;
        loaded.map_err(|error| NameTrouble::TableRefused(format!("{error:#}")))?;
        // None of these steps may keep the others from being done.
        let routed = if has_route { Ok(()) } else { add_route(range, own) };
        let routed = routed.and(remove_routes(&routes, Some(range))).context("cannot set the route");
        let reset = self.close_paths(wanted, containers);
        let admitted = self.update_firewall(range, containers).await;
        let named = block_in_place(|| self.update_files(&wanted.names, containers));
        named.map_err(|error| NameTrouble::HostsFileUnwritable(error.to_string()))?;
        overlap?;
        routed.and(reset).and(admitted).map_err(failed)?;
        if self.can_destroy { Ok(()) } else { Err(NameTrouble::CannotDestroySockets) }
    }

    /// Any foreign change may have flushed the table, or have replaced it by a saved one.
    async fn update_table(
        &mut self,
        range: AddressRange,
        wanted: &Translations,
        containers: &[AttachedContainer],
        routes: &[HostRoute],
    ) -> anyhow::Result<()> {
        let bridges =
            BTreeSet::from_iter(containers.iter().filter_map(|container| container.bridge.as_deref()));
        let interfaces = BTreeSet::from_iter(routes.iter().map(|route| route.interface.as_str()));
        let rules = write_rules(range, wanted, &bridges, &interfaces);
        let generation = read_generation();
        let commands = if generation != self.generation {
            self.admitted = None;
            rules.write_whole()
        } else if rules == self.rules {
            return Ok(());
        } else {
            rules.write_changes(&self.rules)
        };
        load_rules(commands).await?;
        self.rules = rules;
        self.generation = generation.map(|number| number.wrapping_add(1));
        Ok(())
    }

    async fn update_firewall(
        &mut self,
        range: AddressRange,
        containers: &[AttachedContainer],
    ) -> anyhow::Result<()> {
        if self.admitted != Some(range) {
            let listing = admit_range(Some(range)).await?;
            block_in_place(|| self.podman.restore(&listing, containers));
            self.admitted = Some(range);
        }
        Ok(())
    }

    fn close_paths(&mut self, wanted: &Translations, containers: &[AttachedContainer]) -> anyhow::Result<()> {
        self.open_paths.extend(&wanted.open_paths);
        let closed = &self.open_paths - &wanted.open_paths;
        if !closed.is_empty() {
            let networks = Vec::from_iter(containers.iter().map(|container| container.network.clone()));
            block_in_place(|| reset_connections(&closed, &networks, self.can_destroy))
                .context("cannot reset connections")?;
            self.open_paths.clone_from(&wanted.open_paths);
        }
        Ok(())
    }

    fn update_files(&mut self, names: &HostNames, containers: &[AttachedContainer]) -> std::io::Result<()> {
        if self.names != *names {
            self.names.clone_from(names);
            self.written_files.clear();
        }
        for network in containers.iter().map(|container| &container.network) {
            if let Some(file) = &network.hosts_file
                && self.written_files.insert(file.clone())
                && let Err(error) = write_container_names(file, names, &network.overridden_names)
                && error.kind() != std::io::ErrorKind::NotFound
            {
                tracing::warn!(%error, "cannot write the names of services to {}", file.display());
            }
        }
        write_host_names(names)
    }
}

/// True if a node has installed names on this host.
pub fn has_traces() -> bool {
    has_host_names()
        || list_routes().is_ok_and(|routes| routes.iter().any(|route| route.is_own))
        || has_table()
}

pub async fn remove_traces() -> anyhow::Result<()> {
    let named = write_host_names(&HostNames::new()).context("cannot write /etc/hosts");
    let routed =
        list_routes().and_then(|routes| remove_routes(&routes, None)).context("cannot remove the route");
    let admitted = admit_range(None).await.map(drop);
    remove_table().await.and(named).and(routed).and(admitted)
}
