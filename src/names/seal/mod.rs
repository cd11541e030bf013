//! The seal of a node's clones: one nftables table that lets no connection out of their bridges, except to a clone's own
//! database and to what its files allow. The table stays when the node exits, for as long as such a bridge exists.

mod backstop;
mod kernel;
mod refusals;
mod rules;

use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_host::clone_network::SealId;
use quorate_host::network::may_add_addresses;
use tokio::time::timeout;

use self::backstop::Backstop;
use self::kernel::{has_table, list_bridges, list_seals, set_link};
use self::refusals::RefusalLog;
pub use self::refusals::RefusedPacket;
pub use self::rules::{DatabaseOpening, SealOpenings};
use self::rules::{RefusalStyle, write_commands};
use crate::messages::run_tool;
use crate::table::{load_private_rules, read_generation};

/// An `nft` that hangs must not keep the bridges open for long.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub struct SealFailure {
    pub why: String,
    /// The bridges that were set down, because nothing says that they are still sealed.
    pub closed_bridges: Vec<String>,
}

struct LoadedTable {
    clones: Vec<SealOpenings>,
    style: RefusalStyle,
    /// How `nft` listed the table when it was loaded.
    listing: String,
    /// The generation of nftables at which the table was last known to be as it was loaded.
    generation: Option<u32>,
}

/// What this process has installed.
pub struct SealTable {
    id: SealId,
    loaded: Option<LoadedTable>,
    backstop: Option<Backstop>,
    /// Each backstop has a name of its own, so that it can be in place before the previous one goes.
    backstop_count: u64,
    log: Option<RefusalLog>,
    /// True once the host is known to have neither the table nor a bridge.
    is_absent: bool,
    /// An earlier process may have left bridges down too.
    may_have_closed_bridges: bool,
}

impl SealTable {
    pub fn new(id: SealId) -> Self {
        Self {
            id,
            loaded: None,
            backstop: None,
            backstop_count: 0,
            log: None,
            is_absent: false,
            may_have_closed_bridges: true,
        }
    }

    /// Installs, restores or removes the table. If this succeeds, the bridges of `clones` may be used.
    pub async fn update(&mut self, clones: &[SealOpenings]) -> Result<(), SealFailure> {
        if clones.is_empty() && (self.is_absent || is_unused(&self.id)) {
            self.remove().await;
            return Ok(());
        }
        self.is_absent = false;
        let installed = timeout(INSTALL_TIMEOUT, self.install(clones)).await.context("nft does not answer");
        let has_changed = match installed.and_then(|outcome| outcome) {
            Ok(has_changed) => has_changed,
            Err(error) => {
                self.may_have_closed_bridges = true;
                return Err(SealFailure {
                    why: format!("{error:#}"),
                    closed_bridges: self.set_bridges(false),
                });
            }
        };
        if has_changed || self.backstop.as_ref().is_some_and(|backstop| !backstop.is_in_place()) {
            self.replace_backstop().await;
        }
        if self.log.is_none() {
            self.log = RefusalLog::open(&self.id).ok();
        }
        if std::mem::take(&mut self.may_have_closed_bridges) {
            self.set_bridges(true);
        }
        Ok(())
    }

    /// Returns what was refused since the last call.
    pub fn take_refusals(&self) -> Vec<RefusedPacket> {
        self.log.as_ref().map(RefusalLog::take_packets).unwrap_or_default()
    }

    /// Returns true if the backstop needs the new rules too.
    async fn install(&mut self, clones: &[SealOpenings]) -> anyhow::Result<bool> {
        ensure!(may_add_addresses(), "the node does not run as root");
        let table = self.id.table();
        let generation = read_generation();
        ensure!(generation.is_some(), "the kernel has no nftables");
        if let Some(loaded) = self.loaded.as_mut().filter(|loaded| loaded.clones == clones)
            && has_table(&table)
            && (loaded.generation == generation
                || list_table(&table).await.is_ok_and(|listing| listing == loaded.listing))
        {
            loaded.generation = generation;
            return Ok(false);
        }
        let style = self.load_best_style(clones).await?;
        let mut listing = list_table(&table).await?;
        // A foreign change in between may be part of the listing, so the next update loads the table again.
        if read_generation() != generation {
            listing.clear();
        }
        ensure!(has_table(&table), "its table was removed at once");
        let earlier =
            self.loaded.replace(LoadedTable { clones: clones.to_vec(), style, listing, generation });
        Ok(earlier.is_none_or(|earlier| earlier.clones != clones))
    }

    async fn load_best_style(&self, clones: &[SealOpenings]) -> anyhow::Result<RefusalStyle> {
        let table = self.id.table();
        let mut outcome = Ok(RefusalStyle::ALL[0]);
        for style in RefusalStyle::ALL {
            let commands = write_commands(&table, &self.id, clones, style).join("\n");
            let text = format!("add table inet {table}\nflush table inet {table}\n{commands}\n");
            outcome = load_private_rules(text).await.map(|()| style);
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    /// The old backstop goes even if there is no new one, since it would refuse what is allowed now.
    async fn replace_backstop(&mut self) {
        let Some(loaded) = &self.loaded else { return };
        self.backstop_count += 1;
        let table = format!("{}_{}", self.id.table(), self.backstop_count);
        let commands = write_commands(&table, &self.id, &loaded.clones, loaded.style);
        let new = Backstop::install(table, &commands).await.inspect_err(|error| {
            tracing::info!(
                "a flush of all firewall rules would unseal the clones for up to a second: {error:#}"
            );
        });
        if let Some(old) = std::mem::replace(&mut self.backstop, new.ok()) {
            old.remove().await;
        }
    }

    /// Returns the names of the bridges.
    fn set_bridges(&self, is_up: bool) -> Vec<String> {
        let bridges = list_bridges(&self.id).unwrap_or_default();
        for bridge in &bridges {
            if let Err(error) = set_link(bridge, is_up) {
                tracing::warn!(bridge = bridge.name, is_up, %error, "the bridge of a clone cannot be set");
            }
        }
        bridges.into_iter().map(|bridge| bridge.name).collect()
    }

    async fn remove(&mut self) {
        (self.loaded, self.log) = (None, None);
        if let Some(backstop) = self.backstop.take() {
            backstop.remove().await;
        }
        self.is_absent = self.is_absent || remove_table(&self.id).await.is_ok();
    }
}

fn is_unused(id: &SealId) -> bool {
    list_bridges(id).is_ok_and(|bridges| bridges.is_empty())
}

async fn list_table(table: &str) -> anyhow::Result<String> {
    run_tool("nft", &["list", "table", "inet", table], String::new()).await
}

async fn remove_table(id: &SealId) -> anyhow::Result<()> {
    let table = id.table();
    if has_table(&table) { load_private_rules(format!("delete table inet {table}\n")).await } else { Ok(()) }
}

pub fn has_unused_seal() -> bool {
    list_seals().iter().any(is_unused)
}

/// A seal stays while it has a bridge, since the engine may still run containers there.
pub async fn remove_unused_seals() -> anyhow::Result<()> {
    for id in list_seals().into_iter().filter(is_unused) {
        remove_table(&id).await?;
    }
    Ok(())
}
