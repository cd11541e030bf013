//! Gives instances their artifact and configurations before they start, and new versions of files while they run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use quorate_core::asset::Package;
use quorate_core::effect::{Effect, StartInstance};
use quorate_core::env_file::parse_env_file;
use quorate_core::ids::{SlotId, Token};
use quorate_core::observation::{Health, InstancePhase, InstanceReport};
use quorate_core::reconcile::reconcile;
use quorate_core::spec::{ConfigUse, OnChange, ServiceSpec};
use quorate_core::state::{State, codec};
use quorate_core::units::Millis;

use super::transfer::fetch_chunks;
use super::{NodeAssets, load_key, with_store};
use crate::assets::instance_files::{InstanceFiles, read_known_versions, remove_slot_files};
use crate::assets::sealing::open_config;
use crate::node::context::{NodeContext, lock};

const SIGNAL_SETUP_TIME: Millis = Millis(10_000);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error("it is too early")]
struct Unready;

/// While it is held, nothing else touches the files of a slot.
pub(in crate::node) struct SlotTurn(Arc<NodeAssets>, SlotId);

impl SlotTurn {
    async fn wait_for(context: &NodeContext, slot: &SlotId) -> Self {
        while !lock(&context.assets.busy_slots).insert(slot.clone()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Self(context.assets.clone(), slot.clone())
    }
    async fn remove_files(self, context: &NodeContext) -> anyhow::Result<()> {
        let layout = context.local_work.layout.clone();
        with_store(context, move |_| {
            remove_slot_files(&layout, &self.1, None)?;
            lock(&self.0.slots_with_files).remove(&self.1);
            Ok(())
        })
        .await
    }
}

impl Drop for SlotTurn {
    fn drop(&mut self) {
        lock(&self.0.busy_slots).remove(&self.1);
    }
}

/// The start as the guard is to get it; `None` if it is not wanted any more. Copying may outlast a lease and a claim, and
/// the guard would take the old token under a new lease. So the decision is made again afterwards.
pub(in crate::node) async fn prepare_start(
    context: &Arc<NodeContext>,
    start: StartInstance,
) -> Option<(StartInstance, Option<SlotTurn>)> {
    let is_plain = start.spec.assets.is_empty();
    if is_plain && !lock(&context.assets.slots_with_files).contains(&start.id.slot) {
        return Some((start, None));
    }
    let require_wanted = || {
        let state = context.applied_state();
        let effects =
            reconcile(&state, &context.build_report(&state), context.current_lease().as_ref(), context.now());
        effects.iter().any(|effect| matches!(effect, Effect::Start(wanted) if *wanted == start)).then_some(())
    };
    if is_plain {
        remove_files(context, &start.id.slot).await;
        require_wanted()?;
        return Some((start, None));
    }
    let loaded = LoadedAssets::load(context, &start).await;
    let turn = SlotTurn::wait_for(context, &start.id.slot).await;
    require_wanted()?;
    lock(&context.assets.slots_with_files).insert(start.id.slot.clone());
    let placed = async {
        match loaded?.place_all(context, &start).await {
            // A chunk may have turned out to be damaged, which another node has whole.
            Err(_) => LoadedAssets::load(context, &start).await?.place_all(context, &start).await,
            placed => placed,
        }
    };
    let spec = placed.await.unwrap_or_else(|error| {
        let mut failed = start.spec.with_variables([]);
        failed.assets.failure = Some(format!("{error:#}"));
        failed
    });
    require_wanted()?;
    Some((StartInstance { spec: Arc::new(spec), ..start }, Some(turn)))
}

/// Takes back what a slot was given, once nothing runs there.
pub(in crate::node) async fn remove_files(context: &NodeContext, slot: &SlotId) {
    if let Err(error) = SlotTurn::wait_for(context, slot).await.remove_files(context).await {
        tracing::warn!(%slot, %error, "its artifact and configurations are not removed yet");
    }
}

fn find_package(state: &State, spec: &ServiceSpec) -> anyhow::Result<Option<Arc<Package>>> {
    let found = spec.assets.artifact.as_ref().map(|(name, version)| {
        state
            .find_package(name, version)
            .cloned()
            .with_context(|| format!("artifact: {name}@{version} is gone"))
    });
    found.transpose()
}

async fn load_config(
    context: &NodeContext,
    ConfigUse { name, version, .. }: &ConfigUse,
) -> anyhow::Result<Vec<u8>> {
    let body = context
        .applied_state()
        .configs
        .find_version(name, *version)
        .with_context(|| format!("configs: version {version} of {name} is gone"))?
        .1
        .content
        .clone();
    let Some(key) = body.sealed_by else { return Ok(body.bytes.clone()) };
    let key = load_key(context, key).await.with_context(|| {
        format!("configs: the key of {name} cannot be fetched (if it is lost, put {name} again)")
    })?;
    open_config(&key, name, &body.bytes)
}

fn open_files<'a>(
    context: &NodeContext,
    slot: &SlotId,
    spec: &'a ServiceSpec,
) -> anyhow::Result<InstanceFiles<'a>> {
    // Unpacked files are not synced, so those of another boot may be torn.
    let key = (
        &context.boot,
        spec.run_digest(),
        find_package(&context.applied_state(), spec)?.map(|package| package.digest),
    );
    InstanceFiles::new(
        &context.local_work.layout,
        slot,
        spec,
        xxhash_rust::xxh3::xxh3_64(&codec::encode(&key)),
    )
}

/// All that may have to come from other nodes.
struct LoadedAssets {
    package: Option<Arc<Package>>,
    texts: Vec<Vec<u8>>,
}

impl LoadedAssets {
    async fn load(context: &Arc<NodeContext>, start: &StartInstance) -> anyhow::Result<Self> {
        let (node, own, spec) = (context.clone(), start.clone(), &start.spec);
        let is_unpacked =
            with_store(context, move |_| Ok(open_files(&node, &own.id.slot, &own.spec)?.is_unpacked()))
                .await?;
        let (package, mut texts) = (find_package(&context.applied_state(), spec)?, Vec::new());
        if let Some((package, (name, version))) =
            package.as_ref().zip(spec.assets.artifact.as_ref()).filter(|_| !is_unpacked)
        {
            fetch_chunks(context, &package.chunks, Some(&package.origin)).await.with_context(|| {
                format!("artifact: {name}@{version} cannot be fetched (if it is lost, publish it again)")
            })?;
        }
        for config in &spec.assets.configs {
            texts.push(load_config(context, config).await?);
        }
        Ok(Self { package, texts })
    }

    async fn place_all(
        self,
        context: &Arc<NodeContext>,
        start: &StartInstance,
    ) -> anyhow::Result<ServiceSpec> {
        let (node, StartInstance { id, spec, host, .. }) = (context.clone(), start.clone());
        with_store(context, move |store| {
            let files = open_files(&node, &id.slot, &spec)?;
            files
                .clear_slot(&node.local_work.layout, &id.slot)
                .context("the files of its last version cannot be removed")?;
            if let Some(package) = self.package.filter(|_| !files.is_unpacked()) {
                store.check_room(package.unpacked_bytes).context("artifact")?;
                files
                    .unpack_artifact(store.join_chunks(&package.chunks))
                    // Where one chunk is damaged, more may be. Reading them throws all of those away.
                    .inspect_err(|_| package.chunks.iter().for_each(|digest| drop(store.read_chunk(digest))))
                    .context("artifact: cannot be unpacked")?;
            }
            let mut variables = BTreeMap::new();
            if spec.assets.sgrid_variables {
                variables.insert("SGRID_TARGET_HOST".to_owned(), host);
                variables.extend(
                    spec.workload
                        .listen_port()
                        .map(|port| ("SGRID_TARGET_PORT".to_owned(), port.to_string())),
                );
            }
            for (at, (config, text)) in spec.assets.configs.iter().zip(&self.texts).enumerate() {
                match &config.path {
                    Some(path) => files
                        .write_config(at, path, text)
                        .with_context(|| format!("configs: {path} cannot be written"))?,
                    None => variables.extend(parse_env_file(text).map_err(anyhow::Error::msg)?),
                }
            }
            files.note_known_versions()?;
            variables.extend(spec.workload.environment().cloned().unwrap_or_default());
            Ok(files.point_spec_at_files(variables.into_iter().collect()))
        })
        .await
    }
}

/// Rewrites the files that change under running instances, and removes those of slots that have gone.
pub(in crate::node) async fn tend_instances(context: Arc<NodeContext>) {
    let Some(instances) = &context.local_work.instances else { return };
    let (mut tables, mut runs) = (context.table_changes.clone(), instances.subscribe_changes());
    loop {
        let (slots, mut has_failed) = (lock(&context.assets.slots_with_files).clone(), false);
        for slot in slots {
            if let Err(error) = tend_slot(&context, &slot).await {
                if !error.is::<Unready>() {
                    tracing::warn!(%slot, "its files are not brought up to date: {error:#}");
                }
                has_failed = true;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        tokio::select! {
            changed = tables.changed() => if changed.is_err() { return },
            changed = runs.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY_DELAY), if has_failed => {}
        }
    }
}

fn find_instance(context: &NodeContext, slot: &SlotId) -> Option<InstanceReport> {
    context.local_work.instances.as_ref()?.list_slots().remove(slot)?.instance
}

async fn tend_slot(context: &Arc<NodeContext>, slot: &SlotId) -> anyhow::Result<()> {
    let turn = SlotTurn::wait_for(context, slot).await;
    let state = context.applied_state();
    // A State that is still being replayed would bring old versions back.
    anyhow::ensure!(context.current_lease().is_some_and(|lease| state.revision >= lease.revision), Unready);
    let service = state.services.get(&slot.service);
    let claim = state
        .slots
        .get(slot)
        .and_then(|record| record.claims.iter().find(|claim| claim.node == *context.node_id()));
    match service.zip(claim).map(|(service, claim)| (service.spec_of(claim.version), claim.token)) {
        Some((spec, token)) if !spec.assets.is_empty() => {
            rewrite_configs(context, slot, token, spec.clone()).await
        }
        // A job keeps its copy for the next run.
        None if service.is_some_and(|it| it.is_job() && !it.spec.assets.is_empty()) => Ok(()),
        plain
            if find_instance(context, slot).is_some_and(|it| {
                it.phase.may_run() && plain.is_none_or(|(_, token)| token != it.id.token)
            }) =>
        {
            Ok(())
        }
        _ => turn.remove_files(context).await,
    }
}

async fn rewrite_configs(
    context: &Arc<NodeContext>,
    slot: &SlotId,
    token: Token,
    spec: Arc<ServiceSpec>,
) -> anyhow::Result<()> {
    let (known, mut changed, mut signals) =
        (read_known_versions(&context.local_work.layout, slot), Vec::new(), BTreeSet::new());
    for (at, config) in spec.assets.configs.iter().enumerate() {
        if let (OnChange::Rewrite(signal), Some(path)) = (config.on_change, &config.path)
            && known.get(at) != Some(&config.version)
        {
            changed.push((at, path.clone(), load_config(context, config).await?));
            signals.extend(signal);
        }
    }
    if changed.is_empty() {
        return Ok(());
    }
    let (node, slot) = (context.clone(), slot.clone());
    with_store(context, move |_| {
        let find_running = || {
            find_instance(&node, &slot)
                .filter(|it| it.id.token == token && it.phase == InstancePhase::Running)
        };
        let Some(instance) = find_running() else { return Ok(()) };
        let files = open_files(&node, &slot, &spec)?;
        changed.iter().try_for_each(|(at, path, text)| files.write_config(*at, path, text))?;
        // One that has only just begun may not handle the signal yet, and would be ended by it. One that takes longer may be
        // waiting for this very file.
        anyhow::ensure!(
            signals.is_empty()
                || instance.health != Health::Starting
                || instance.phase_age >= SIGNAL_SETUP_TIME,
            Unready
        );
        for signal in signals {
            let pid = find_running()
                .and_then(|it| rustix::process::Pid::from_raw(it.pid?.cast_signed()))
                .context("it has no process to signal")?;
            rustix::process::test_kill_process(pid).context("it cannot be signalled")?;
            crate::guard::signal::send(pid.as_raw_nonzero().get().cast_unsigned(), signal);
        }
        tracing::info!(%slot, "it has its new configuration");
        files.note_known_versions()
    })
    .await
}
