//! Places an instance's artifact and configurations before it starts, and updates its files while it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use quorate_assets::file_histories::remove_histories;
use quorate_assets::instance_files::{InstanceFiles, read_known_versions, remove_slot_files};
use quorate_assets::node_assets::NodeAssets;
use quorate_assets::sealing::open_config;
use quorate_executors::explain_foreign_holder;
use quorate_formats::spec::RunDigest;
use quorate_host::lock::lock;
use quorate_host::ports::PrepareProgress;
use quorate_host::system::boot_now;
use quorate_model::asset::Package;
use quorate_model::effect::{Effect, StartInstance};
use quorate_model::env_file::Variables;
use quorate_model::ids::{AssetName, SlotId, Token};
use quorate_model::observation::{Health, InstancePhase, InstanceReport};
use quorate_model::spec::{ConfigUse, OnChange, SecretValues, ServiceSpec};
use quorate_model::units::Millis;
use quorate_reconcile::reconcile;
use quorate_state::{State, Supply, codec};

use super::file_follower::Followers;
use super::transfer::fetch_chunks;
use super::{load_key, rendered, with_store};
use crate::context::NodeContext;
use crate::supplies::locate_staging;

const SIGNAL_SETUP_TIME: Millis = Millis(10_000);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error("it is too early")]
struct Unready;

/// Exclusive access to the files of a slot.
pub(crate) struct SlotTurn(Arc<NodeAssets>, SlotId);

impl SlotTurn {
    pub(super) async fn wait_for(context: &NodeContext, slot: &SlotId) -> Self {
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

/// Places the files for a start. Returns the start to send to the guard, or `None` if it is no longer wanted.
///
/// Fetching and unpacking can outlast both the lease and the claim. The slot may then run elsewhere, yet the guard
/// would accept the old token under a new lease. So `reconcile` is asked again after each slow step.
pub(crate) async fn prepare_start(
    context: &Arc<NodeContext>,
    start: StartInstance,
) -> Option<(StartInstance, Option<SlotTurn>)> {
    let require_wanted = || {
        let state = context.applied_state();
        let effects =
            reconcile(&state, &context.build_report(&state), context.leases.current().as_ref(), boot_now());
        effects.iter().any(|effect| matches!(effect, Effect::Start(wanted) if *wanted == start)).then_some(())
    };
    let fail = |why: String| {
        let mut failed = start.spec.with_variables([]);
        failed.assets.failure = Some(why);
        failed
    };
    // The node that took the deploy may not be on the address's network.
    if start.spec.holds_addresses() && context.applied_state().is_address_unproven(&start.id.slot) {
        let taken = explain_foreign_holder(start.spec.held_addresses()).await;
        require_wanted()?;
        if let Some(why) = taken {
            let spec =
                Arc::new(fail(format!("address: {why}; choose a free address, or remove this one there")));
            return Some((StartInstance { spec, ..start }, None));
        }
    }
    if start.spec.assets.is_empty() {
        if lock(&context.assets.slots_with_files).contains(&start.id.slot) {
            remove_files(context, &start.id.slot).await;
            require_wanted()?;
        }
        if start.spec.uses_database.is_none() {
            return Some((start, None));
        }
        let spec = load_database_values(context, &start.spec)
            .await
            .map_err(|error| format!("{error:#}"))
            .and_then(|values| start.spec.with_variables([]).insert_values(&values))
            .unwrap_or_else(fail);
        require_wanted()?;
        return Some((StartInstance { spec: Arc::new(spec), ..start }, None));
    }
    let key = Supply::Artifact(start.id.slot.clone(), start.spec.clone()).key();
    let shown =
        describe_unpacking(&start.spec).map(|words| context.local_work.supplies.show_start(key, words));
    let loaded = LoadedAssets::load(context, &start).await;
    let turn = SlotTurn::wait_for(context, &start.id.slot).await;
    require_wanted()?;
    lock(&context.assets.slots_with_files).insert(start.id.slot.clone());
    let placed = async {
        let spec = match loaded?.place_all(context, &start).await {
            // A chunk may have turned out to be damaged. Fetch it again from another node, and retry once.
            Err(_) => LoadedAssets::load(context, &start).await?.place_all(context, &start).await,
            placed => placed,
        }?;
        drop(shown);
        rendered::place_first(context, &start, &spec, &|| require_wanted().is_some()).await?;
        if spec.front.is_some() {
            super::front::write_first_routes(context, &start).await.context("front")?;
        }
        anyhow::Ok(spec)
    };
    let spec = placed.await.unwrap_or_else(|error| fail(format!("{error:#}")));
    require_wanted()?;
    Some((StartInstance { spec: Arc::new(spec), ..start }, Some(turn)))
}

/// `DATABASE_URL` and its parts, if the container uses a project's database. They are today's, whichever version starts.
async fn load_database_values(context: &NodeContext, spec: &ServiceSpec) -> anyhow::Result<SecretValues> {
    let Some(project) = &spec.uses_database else { return Ok(SecretValues::default()) };
    Ok(context.find_database_login(project).await.context("database")?.list_values())
}

fn describe_unpacking(spec: &ServiceSpec) -> Option<String> {
    spec.assets.artifact.as_ref().map(|(name, version)| format!("unpacks {name}@{version}"))
}

/// Unpacks an artifact ahead of the start that needs it.
pub(crate) async fn stage_artifact(
    context: Arc<NodeContext>,
    slot: SlotId,
    spec: Arc<ServiceSpec>,
    folder: PathBuf,
    report_progress: PrepareProgress<'_>,
) -> anyhow::Result<()> {
    let Some(package) = find_package(&context.applied_state(), &spec)? else { return Ok(()) };
    let own = (context.clone(), slot.clone(), spec.clone(), folder.clone());
    if with_store(&context, move |_| Ok(open_files(&own.0, &own.1, &own.2)?.is_staged(&own.3))).await? {
        return Ok(());
    }
    report_progress(describe_unpacking(&spec).unwrap_or_default());
    let stage = || async {
        fetch_chunks(&context, &package.chunks, Some(&package.origin)).await?;
        let (node, slot, spec, folder, package) =
            (context.clone(), slot.clone(), spec.clone(), folder.clone(), package.clone());
        with_store(&context, move |store| {
            store.check_room(package.unpacked_bytes)?;
            open_files(&node, &slot, &spec)?
                .stage_artifact(&folder, store.join_chunks(&package.chunks))
                .inspect_err(|_| package.chunks.iter().for_each(|digest| drop(store.read_chunk(digest))))
        })
        .await
    };
    // Reading a damaged chunk has discarded it, so a second attempt fetches it from another node.
    if stage().await.is_ok() { Ok(()) } else { stage().await }
}

/// Removes a slot's artifact and configurations. Call it only when nothing runs in the slot.
pub(crate) async fn remove_files(context: &NodeContext, slot: &SlotId) {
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

pub(super) async fn load_config(
    context: &NodeContext,
    ConfigUse { name, version, text, .. }: &ConfigUse,
) -> anyhow::Result<Vec<u8>> {
    if let Some(text) = text {
        return Ok(text.clone().into_bytes());
    }
    load_stored_config(context, name, *version).await
}

pub(crate) async fn load_stored_config(
    context: &NodeContext,
    name: &AssetName,
    version: u64,
) -> anyhow::Result<Vec<u8>> {
    let body = context
        .applied_state()
        .configs
        .find_version(name, version)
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

fn parse_variables(state: &State, config: &ConfigUse, text: &[u8]) -> anyhow::Result<Variables> {
    let (_, found) = state
        .configs
        .find_version(&config.name, config.version)
        .with_context(|| format!("configs: version {} of {} is gone", config.version, config.name))?;
    found.content.env_syntax.parse(text).map_err(anyhow::Error::msg)
}

pub(super) fn open_files<'a>(
    context: &NodeContext,
    slot: &SlotId,
    spec: &'a ServiceSpec,
) -> anyhow::Result<InstanceFiles<'a>> {
    // Unpacked files are not synced, so those of another boot may be torn.
    let key = (
        &context.this.boot,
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

/// The assets of a start that may have to be fetched from other nodes.
struct LoadedAssets {
    package: Option<Arc<Package>>,
    texts: Vec<Vec<u8>>,
    database_values: SecretValues,
}

impl LoadedAssets {
    async fn load(context: &Arc<NodeContext>, start: &StartInstance) -> anyhow::Result<Self> {
        let node = context.clone();
        let own = start.clone();
        let spec = &start.spec;
        let is_unpacked =
            with_store(context, move |_| Ok(open_files(&node, &own.id.slot, &own.spec)?.is_unpacked()))
                .await?;
        let package = find_package(&context.applied_state(), spec)?;
        let mut texts = Vec::new();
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
        Ok(Self { package, texts, database_values: load_database_values(context, spec).await? })
    }

    async fn place_all(
        self,
        context: &Arc<NodeContext>,
        start: &StartInstance,
    ) -> anyhow::Result<ServiceSpec> {
        let node = context.clone();
        let StartInstance { id, spec, host, .. } = start.clone();
        with_store(context, move |store| {
            let files = open_files(&node, &id.slot, &spec)?;
            files
                .discard_changed_copy(id.token)
                .context("the files of its last attempt cannot be removed")?;
            let is_in_use = find_instance(&node, &id.slot).is_some_and(|instance| instance.phase.may_run());
            files
                .clear_slot(&node.local_work.layout, &id.slot, is_in_use)
                .context("the files of its last version cannot be removed")?;
            if self.package.is_some() {
                let key = Supply::Artifact(id.slot.clone(), spec.clone()).key();
                files.take_staged(&locate_staging(&node.local_work.layout, key)).context("artifact")?;
            }
            if let Some(package) = self.package.filter(|_| !files.is_unpacked()) {
                store.check_room(package.unpacked_bytes).context("artifact")?;
                files
                    .unpack_artifact(store.join_chunks(&package.chunks))
                    // If one chunk is damaged, others may be too. Reading a damaged chunk discards it.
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
            let mut values = SecretValues::default();
            for (at, (config, text)) in spec.assets.configs.iter().zip(&self.texts).enumerate() {
                match &config.path {
                    None if config.is_inserted => {
                        values.extend(parse_variables(&node.applied_state(), config, text)?);
                    }
                    Some(_) if !config.is_plain() => {}
                    Some(path) => files
                        .write_config(at, path, text)
                        .with_context(|| format!("configs: {path} cannot be written"))?,
                    None => variables.extend(parse_variables(&node.applied_state(), config, text)?),
                }
            }
            values.extend(self.database_values.expose().clone());
            files.note_known_versions()?;
            files.note_clean_copy(id.token)?;
            let filled;
            let (spec, files) = if spec.has_inserted_values() {
                filled = spec.with_variables([]).insert_values(&values).map_err(anyhow::Error::msg)?;
                (&filled, open_files(&node, &id.slot, &filled)?)
            } else {
                (&*spec, files)
            };
            variables.extend(spec.workload.environment().cloned().unwrap_or_default());
            Ok(files.point_spec_at_files(variables.into_iter().collect()))
        })
        .await
    }
}

/// Rewrites the files that change under running instances, and removes those of slots that have gone.
pub(crate) async fn tend_instances(context: Arc<NodeContext>) {
    let Some(instances) = &context.local_work.instances else { return };
    let mut tables = context.replica.table_changes.clone();
    let mut runs = instances.subscribe_changes();
    let mut followers = Followers::default();
    let mut known_services = None;
    loop {
        let slots = lock(&context.assets.slots_with_files).clone();
        followers.follow_runs(&context, &slots);
        instances.expect_certificates(|| quorate_state::catalogue::list_hosts(&context.applied_state()));
        forget_deleted_services(&context, &mut known_services).await;
        let mut has_failed = false;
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

/// Removes what is remembered about the files of services that are gone. `known` is the hash of the services at the last call.
async fn forget_deleted_services(context: &NodeContext, known: &mut Option<u64>) {
    let state = context.applied_state();
    // An agent's State lacks a service also while that only has no instance here.
    let is_current = context.leases.current().is_some_and(|lease| state.revision >= lease.revision);
    if is_current && known.replace(state.services.hash()) != Some(state.services.hash()) {
        let is_current = |slot: &SlotId, digest| {
            state.services.get(&slot.service).is_some_and(|it| it.spec.run_digest() == digest)
        };
        lock(&context.assets.last_files).retain(|(slot, digest, _), _| is_current(slot, *digest));
        let layout = context.local_work.layout.clone();
        let remove = move || {
            remove_histories(&layout, |slot| {
                state.covers_slot(slot) && !state.services.contains_key(&slot.service)
            });
        };
        drop(tokio::task::spawn_blocking(remove).await);
    }
}

pub(super) fn find_instance(context: &NodeContext, slot: &SlotId) -> Option<InstanceReport> {
    context.local_work.instances.as_ref()?.find_slot(slot)?.instance
}

async fn tend_slot(context: &Arc<NodeContext>, slot: &SlotId) -> anyhow::Result<()> {
    let turn = SlotTurn::wait_for(context, slot).await;
    let state = context.applied_state();
    // A State that is still being replayed would restore old versions.
    anyhow::ensure!(context.leases.current().is_some_and(|lease| state.revision >= lease.revision), Unready);
    let service = state.services.get(&slot.service);
    let claim = state
        .slots
        .get(slot)
        .and_then(|record| record.claims.iter().find(|claim| claim.node == *context.node_id()));
    match service.zip(claim).map(|(service, claim)| (service.spec_of(claim.version), claim.token)) {
        Some((spec, token)) if !spec.assets.is_empty() => {
            rewrite_configs(context, slot, token, spec.clone()).await
        }
        // A job keeps its copy for the next run, which uses it only if it is unchanged.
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
    let known = read_known_versions(&context.local_work.layout, slot);
    let mut changed = Vec::new();
    let mut signals = BTreeSet::new();
    for (at, config) in spec.assets.configs.iter().enumerate() {
        if let (OnChange::Rewrite(signal), Some(path)) = (config.on_change, &config.path)
            && config.is_plain()
            && known.get(at) != Some(&config.version)
        {
            changed.push((at, path.clone(), load_config(context, config).await?));
            signals.extend(signal);
        }
    }
    if changed.is_empty() {
        return Ok(());
    }
    let node = context.clone();
    let slot = slot.clone();
    with_store(context, move |_| {
        let find_running = || {
            find_instance(&node, &slot)
                .filter(|it| it.id.token == token && it.phase == InstancePhase::Running)
        };
        if find_running().is_none() {
            return Ok(());
        }
        let files = open_files(&node, &slot, &spec)?;
        changed.iter().try_for_each(|(at, path, text)| files.write_config(*at, path, text))?;
        for signal in signals {
            let instance = find_running().context("it has no process to signal")?;
            anyhow::ensure!(can_take_signal(&instance), Unready);
            send_signal(&instance, signal)?;
        }
        tracing::info!(%slot, "it has its new configuration");
        files.note_known_versions()
    })
    .await
}

/// An instance that has just started may have no signal handler yet, and a signal would kill it. An instance that is
/// slow to start may be waiting for the very file that changed, so the delay is limited.
pub(super) fn can_take_signal(instance: &InstanceReport) -> bool {
    instance.health != Health::Starting || instance.phase_age >= SIGNAL_SETUP_TIME
}

pub(super) fn send_signal(instance: &InstanceReport, signal: i32) -> anyhow::Result<()> {
    let pid = instance
        .pid
        .and_then(|pid| rustix::process::Pid::from_raw(pid.cast_signed()))
        .context("it has no process to signal")?;
    rustix::process::test_kill_process(pid).context("it cannot be signalled")?;
    quorate_host::signal::send(pid.as_raw_nonzero().get().cast_unsigned(), signal);
    Ok(())
}
