//! Reads the newest data on this node for a standby copy or a backup, by a freeze or by the service's snapshot command.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use futures::Stream;
use quorate_backups::FreezeWitness;
use quorate_copies::kept_index::KeptIndex;
use quorate_copies::manifest::append_manifest_part;
use quorate_copies::overrun::{CopyPurpose, FreezeOverrun, OverrunSeries};
use quorate_copies::owners::IdMeaning;
use quorate_copies::protocol::{CopyFormat, StandbyAnswer, StandbyRequest, StatePiece};
use quorate_copies::reader::{PassOptions, StateReader};
use quorate_copies::standby_sender::{Freezer, FrozenTree, SnapshotFolder, send_and_keep};
use quorate_copies::tree_choice::LiveTree;
use quorate_guard::JointFreeze;
use quorate_host::beneath::OpenFolder;
use quorate_host::cluster_time::cluster_now;
use quorate_host::file_owners::FileOwners;
use quorate_host::lock::lock;
use quorate_host::stack_folder::find_volumes;
use quorate_host::system::{Account, boot_now};
use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::moment::DataMoment;
use quorate_model::spec::Workload;
use quorate_model::stack_volumes::sees_all_data;
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_proto::cluster::Packet;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tonic::{Status, Streaming};

use super::copy_checks::survey_rules;
use super::copy_count::{CopyFingerprint, check_not_reverted, count_copy};
use super::live_migration::local_instances;
use super::prepare_data::open_newest_data;
use super::state_transfer::{next_request, open_staging, send_in_time, state_account};
use crate::context::NodeContext;
use crate::peers::client::encode_packet;

/// A snapshot may take long, so the standby hears this often that the source is still at work.
const WORKING_INTERVAL: Duration = Duration::from_secs(2);
/// How long a backup waits for a standby copy that is due, to share its freeze.
const SHARING_PATIENCE: Millis = Millis(10_000);
/// How long a freeze waits for a database that has answered just before it.
const WITNESS_PATIENCE: Millis = Millis(250);
/// The same if nothing runs, so that nobody waits for the thaw.
const STOPPED_WITNESS_PATIENCE: Millis = Millis(10_000);
/// An index is kept until the next copy is this much overdue.
const INDEX_PATIENCE: Duration = Duration::from_secs(5 * 60);

/// Limits the copies that are read at once. Migrations have their own limit, so that copies never make one fail.
static READER_PERMITS: Semaphore = Semaphore::const_new(16);

/// What a copy builds on, and what it leaves for the next. A backup builds on nothing.
#[derive(Default)]
pub(super) struct CopyContinuity {
    manifest: Vec<u8>,
    kept: Option<KeptIndex>,
    /// True if the standby has sent [`StandbyRequest::Known`].
    knows_patches: bool,
    /// The copy shows no earlier moment than this.
    frozen_after: Option<BootMs>,
}

/// Leaves one index for each standby, less those of the `running` copies. Returns how long an index is kept.
fn prune_indexes(context: &NodeContext, slot: &SlotId, running: usize) -> Duration {
    let state = context.applied_state();
    let every = state.standby_policy(slot).map_or(0, |policy| policy.every.0);
    let lifetime = Duration::from_millis(every) + INDEX_PATIENCE;
    let most = state.standby_nodes(slot).len().saturating_sub(running);
    context.local_work.standby_slot(slot).indexes.prune(most, lifetime);
    lifetime
}

fn keep_index(context: &NodeContext, id: &InstanceId, kept: KeptIndex) {
    let standby = context.local_work.standby_slot(&id.slot);
    standby.indexes.keep(id.token, kept);
    let lifetime = prune_indexes(context, &id.slot, 0);
    context.local_work.runtime.spawn(async move {
        sleep(lifetime).await;
        tokio::task::spawn_blocking(move || standby.indexes.prune(usize::MAX, lifetime));
    });
}

pub(crate) async fn serve_copy(
    context: Arc<NodeContext>,
    mut requests: Streaming<Packet>,
) -> Result<impl Stream<Item = Result<Packet, Status>>, Status> {
    let arrived_at = boot_now();
    let permit = READER_PERMITS.acquire().await;
    let mut copy = CopyContinuity::default();
    let mut manifest_id = None;
    let (id, format, known) = loop {
        match next_request(&mut requests).await? {
            StandbyRequest::Manifest(part) => append_manifest_part(&mut copy.manifest, &part)
                .map_err(|error| Status::invalid_argument(error.to_string()))?,
            StandbyRequest::Known(id) => {
                copy.knows_patches = true;
                manifest_id = id;
            }
            StandbyRequest::Send(slot, token, knows_steps, known) => {
                break (InstanceId { slot, token }, CopyFormat::of_request(knows_steps), known);
            }
        }
    };
    let (to, answers) = mpsc::channel(8);
    tokio::task::spawn_blocking(move || {
        let _held = permit;
        let send = |answer| send_in_time(&context.local_work.runtime, &to, answer);
        if let Some(manifest_id) = manifest_id {
            copy.kept = context.local_work.standby_slot(&id.slot).indexes.take(id.token, manifest_id);
            if copy.kept.is_none() {
                let _the_standby_may_have_left = send(Ok(StandbyAnswer::NeedsManifest));
                return;
            }
        }
        prune_indexes(&context, &id.slot, 1);
        let mut fingerprint = CopyFingerprint::default();
        let sent =
            send_copy(&context, &id, CopyPurpose::Standby, format, &mut copy, (&[], None), |_, piece| {
                fingerprint.add_piece(&piece);
                send(Ok(StandbyAnswer::Piece(piece)))
            });
        if let Some(kept) = copy.kept.take() {
            fingerprint = CopyFingerprint(Some(kept.fingerprint()));
            keep_index(&context, &id, kept);
        }
        let sent = sent.and_then(|_| count_copy(&context, &id, known, &fingerprint));
        let sent = sent.and_then(|number| {
            if context.applied_state().numbers_copies() {
                send(Ok(StandbyAnswer::Number(number)))?;
            }
            let Some(frozen_after) = copy.frozen_after.filter(|_| copy.knows_patches) else { return Ok(()) };
            let waited = frozen_after.duration_since(arrived_at).0;
            // The standby's clock may run more slowly, and both times were rounded.
            let drift_pcm = u64::from(context.applied_state().cluster.settings.terms.clock_drift_pcm);
            let margin = (waited * 2 * drift_pcm).div_ceil(100_000) + 1;
            send(Ok(StandbyAnswer::FrozenAfter(Millis(waited.saturating_sub(margin)))))
        });
        let last = sent.map_err(|error| Status::failed_precondition(format!("{error:#}")));
        let _the_standby_may_have_left = send(last.map(|()| StandbyAnswer::Complete));
    });
    Ok(futures::stream::unfold(answers, |mut answers| async {
        let answer =
            timeout(WORKING_INTERVAL, answers.recv()).await.unwrap_or(Some(Ok(StandbyAnswer::Working)))?;
        Some((answer.map(|answer| encode_packet(&answer)), answers))
    }))
}

/// Opens the folder that [`send_copy`] would freeze.
pub(super) fn open_source(context: &NodeContext, id: &InstanceId) -> anyhow::Result<OpenFolder> {
    let slot = &id.slot;
    let state = context.applied_state();
    let home = state.find_copy_source(slot, id.token).context("the data are being replaced")?;
    let service = state.services.get(&slot.service).context("the service is gone")?;
    let claim = state.claims_of(&slot.service).find(|(of, claim)| *of == slot && claim.token == id.token);
    let spec = claim.map_or(&service.spec, |(_, claim)| service.spec_of(claim.version));
    let dir = spec.state.dir.as_ref().context("the version that runs has no state folder")?;
    open_newest_data(context, slot, home, dir, state_account(context, slot)?.1)
}

/// Returns the moment that the copy shows: the span of the freeze, or of the snapshot command. Only a backup has
/// `trees`: first the state folder, and then the project's own folders. Its `witness` stands for the project's database.
pub(super) fn send_copy(
    context: &NodeContext,
    id: &InstanceId,
    purpose: CopyPurpose,
    format: CopyFormat,
    copy: &mut CopyContinuity,
    (trees, witness): (&[LiveTree<'_>], Option<&dyn FreezeWitness>),
    mut send: impl FnMut(usize, StatePiece) -> anyhow::Result<()>,
) -> anyhow::Result<DataMoment> {
    let work = &context.local_work;
    let slot = &id.slot;
    let state = context.applied_state();
    let outdated = || format!("generation {} is not the newest, or is being replaced", id.token);
    let home = state.find_copy_source(slot, id.token).with_context(outdated)?;
    check_not_reverted(context, &state, slot)?;
    let service = state.services.get(&slot.service).context("the service is gone")?;
    // The snapshot command runs with the rights of the instance, so it has to come from that instance's version.
    let claim = state.claims_of(&slot.service).find(|(of, claim)| *of == slot && claim.token == id.token);
    let spec = claim.map_or(&service.spec, |(_, claim)| service.spec_of(claim.version));
    let (pause, snapshot_command) = spec.state.capture_or_default();
    let dir = spec.state.dir.as_ref().context("the version that runs has no state folder")?;
    let (account, owner) = state_account(context, slot)?;
    let owners = FileOwners::load(&account);
    let reader =
        StateReader { account: &account, owners: &owners, ids: IdMeaning::of_instance(&owner), format };
    let open = || open_newest_data(context, slot, home, dir, owner.clone());
    let rules = survey_rules(context, slot, account.clone())?;
    let instances = local_instances(work)?;
    let standby = work.standby_slot(slot);
    // A stack runs its snapshot command in one of its containers.
    let named = spec.stack.as_ref().and_then(|stack| stack.snapshot_in.as_ref());
    let member = state.list_stack_members(&slot.service).into_iter().find(|it| Some(&it.spec.name) == named);
    let in_member = member.and_then(|member| {
        let (slot, claim) = state.claims_of(&member.spec.name).find(|(_, it)| it.node == home.node)?;
        Some((InstanceId { slot: slot.clone(), token: claim.token }, member.spec_of(claim.version)))
    });
    // Volumes that were added to a snapshot would be from another moment. So the stack is frozen instead while that
    // container cannot see them all, or is not placed.
    let found = if in_member.is_some() { find_volumes(&open()?)? } else { Default::default() };
    let in_member =
        in_member.filter(|(_, member)| sees_all_data(&found, |volume| member.uses_stack_volume(volume)));
    let snapshot_command = if spec.stack.is_some() && in_member.is_none() { None } else { snapshot_command };
    // The same holds for the project's own folders, and for its database.
    let snapshot_command = snapshot_command.filter(|_| trees.len() <= 1 && witness.is_none());
    let choice = trees.first().map(|tree| tree.choice.clone()).unwrap_or_default();
    let (writer, writer_spec) = in_member.unwrap_or((id.clone(), spec));
    let moment = if let Some((hook, (run, _))) = snapshot_command.zip(instances.current_run(&writer)) {
        let _turn = lock(&standby.source_turn);
        let is_container = matches!(spec.workload, Workload::Container(_));
        let volume = writer_spec.find_snapshot_volume();
        ensure!(spec.stack.is_none() || volume.is_some(), "{} has no volume for a snapshot", writer.slot);
        let parent = match volume {
            Some(volume) => open()?.open_folder(&volume.name)?,
            None if is_container => open()?,
            None => OpenFolder::open(&work.layout.instance_dir(slot))?,
        };
        let failure = "cannot make a folder for the snapshot";
        let mut snapshot = SnapshotFolder::create(&parent, &open()?, rand::random()).context(failure)?;
        if volume.is_some() {
            snapshot.add_volumes(&open()?).context(failure)?;
        }
        let began = cluster_now();
        copy.frozen_after = Some(boot_now());
        let written = work.runtime.block_on(instances.run_snapshot_command(&run, hook, snapshot.path()));
        written.map_err(|why| anyhow!("state.snapshot: {why}"))?;
        let moment = DataMoment::between(began, cluster_now());
        rules.check_chosen_links(
            &parent.open_below(snapshot.path()).context("state.snapshot left no folder")?,
            &choice,
        )?;
        snapshot.choice = choice;
        if let Some(kept) = copy.kept.take() {
            copy.manifest = kept.into_manifest().into();
        }
        snapshot.send(&reader, &copy.manifest, |piece| send(0, piece))?;
        moment
    } else {
        let may_run = instances.instance_phase(id)?.is_some_and(|phase| phase.may_run());
        ensure!(snapshot_command.is_none() || !may_run, "the instance is starting or stopping");
        let pause = if purpose == CopyPurpose::Backup { spec.state.backup_pause() } else { pause };
        if may_run
            && let Some(overrun) =
                lock(&standby.freezes).overruns_of(purpose).find_obstacle(pause, boot_now())
        {
            bail!(overrun.explain(purpose, pause));
        }
        open_staging(&work.layout)?;
        if copy.kept.is_none() {
            rules.check_chosen_links(&open()?, &choice)?;
        }
        let find_run = || instances.current_run(id).map(|(run, _)| run);
        let run_before = find_run();
        let mut freezer = GuardFreezer { witness, ..GuardFreezer::new(context, slot, pause) };
        let own_account = Account::current()?;
        let own_owners = FileOwners::load(&own_account);
        let own_reader = StateReader::for_this_host(&own_account, &own_owners);
        let manifest = std::mem::take(&mut copy.manifest);
        let options = PassOptions::for_standby(manifest, copy.kept.take(), copy.knows_patches)
            .with_misses_of(&standby.indexes)
            .with_tracker(&work.tracker)
            .with_choice(&choice);
        let mut frozen = vec![FrozenTree { reader: &reader, open: &open, options }];
        for tree in trees.iter().skip(1) {
            frozen.push(FrozenTree {
                reader: &own_reader,
                open: &*tree.open,
                options: PassOptions::new(&[], true).with_tracker(&work.tracker).with_choice(&tree.choice),
            });
        }
        let mut kept = None;
        freezer.share(purpose, |shared| {
            let sent = send_and_keep(frozen, &work.layout.staging_root(), shared, send)?;
            copy.frozen_after = Some(sent.frozen_after);
            kept = sent.kept;
            Ok(())
        })?;
        // A machine may write through a name outside of the watched folder, which shows only while the disk is open.
        ensure!(
            !spec.is_machine() || (run_before.is_some() == may_run && find_run() == run_before),
            "the machine started or stopped during the copy"
        );
        if let Some(kept) = kept {
            rules.check_copied_links(&open()?, &kept)?;
            work.deleted.inventory.measurements.note_copy(slot, &kept);
            copy.kept = Some(kept);
        } else {
            // A link may be made or removed during the passes, so neither walk alone covers the moment of the freeze.
            rules.check_chosen_links(&open()?, &choice)?;
        }
        DataMoment::between(freezer.frozen_at, freezer.thawed_at)
    };
    // The folder gets other data only for a later generation, which this node would know of by now.
    context.applied_state().find_copy_source(slot, id.token).map(|_| moment).with_context(outdated)
}

/// Freezes a slot together with all that may write to its volumes.
pub(crate) struct GuardFreezer<'a> {
    context: &'a NodeContext,
    slot: &'a SlotId,
    pause: Millis,
    held: Option<JointFreeze>,
    frozen_at: WallMs,
    /// A program of the host is not frozen, so a folder of the host may have its writes up to this time.
    thawed_at: WallMs,
    slots: BTreeSet<SlotId>,
    began: BootMs,
    /// The revision of the State from which the slots were listed.
    listed_at: u64,
    witness: Option<&'a dyn FreezeWitness>,
}

impl<'a> GuardFreezer<'a> {
    pub(crate) fn new(context: &'a NodeContext, slot: &'a SlotId, pause: Millis) -> Self {
        Self {
            listed_at: 0,
            witness: None,
            context,
            slot,
            pause,
            held: None,
            frozen_at: cluster_now(),
            thawed_at: cluster_now(),
            slots: BTreeSet::new(),
            began: boot_now(),
        }
    }

    /// Runs `copy` with a freeze that a backup and a standby copy may share, and remembers whether it was long enough.
    fn share(
        &mut self,
        purpose: CopyPurpose,
        copy: impl FnOnce(&mut dyn Freezer) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let standby = self.context.local_work.standby_slot(self.slot);
        let every = self.context.applied_state().standby_policy(self.slot).map(|policy| policy.every);
        let began = boot_now();
        let patience = || {
            let history = lock(&standby.freezes);
            let next = history.last_copy_at.zip(every).map(|(last, every)| last + every);
            let is_due = next.is_some_and(|next| next.0.abs_diff(boot_now().0) < SHARING_PATIENCE.0);
            Duration::from_millis(if is_due || history.running_copies > 0 { SHARING_PATIENCE.0 } else { 0 })
        };
        let copied = match purpose {
            CopyPurpose::Backup => copy(&mut standby.meeting.host(self, &patience)),
            CopyPurpose::Standby => {
                lock(&standby.freezes).last_copy_at = Some(began);
                lock(&standby.freezes).running_copies += 1;
                let copied = copy(&mut standby.meeting.guest(self));
                lock(&standby.freezes).running_copies -= 1;
                copied
            }
        };
        let mut history = lock(&standby.freezes);
        let Err(error) = copied else {
            *history.overruns_of(purpose) = OverrunSeries::default();
            return Ok(());
        };
        let overrun = error.downcast::<FreezeOverrun>()?;
        history.overruns_of(purpose).add(overrun.clone(), self.pause, began, boot_now());
        bail!(overrun.explain(purpose, self.pause))
    }

    fn excuse_health_checks(&self, until: BootMs) {
        if let Some(instances) = &self.context.local_work.instances {
            instances.note_freeze(&self.slots, self.began, until);
        }
    }
}

impl Freezer for GuardFreezer<'_> {
    fn freeze(&mut self) -> anyhow::Result<Option<BootMs>> {
        self.witness.map_or(Ok(()), FreezeWitness::prepare)?;
        let work = &self.context.local_work;
        let state = self.context.applied_state();
        self.slots = state.list_slots_to_freeze(self.slot);
        self.listed_at = state.revision.0;
        let frozen = work.runtime.block_on(work.guard.freeze_together(
            self.slots.clone(),
            rand::random(),
            self.pause,
        ))?;
        self.frozen_at = cluster_now();
        self.began = boot_now();
        self.excuse_health_checks(frozen.thaw_at.unwrap_or(self.began));
        Ok(self.held.insert(frozen).thaw_at)
    }

    fn frozen_processes(&self) -> &[u32] {
        self.held.as_ref().map_or(&[], |held| held.processes.as_slice())
    }

    fn thaw(&mut self) -> anyhow::Result<()> {
        let work = &self.context.local_work;
        let held = self.held.take().context("the instance was not frozen")?;
        if let Some(witness) = self.witness {
            let left = held.thaw_at.map(|limit| Millis(limit.duration_since(boot_now()).0 / 2));
            let patience = left.map_or(STOPPED_WITNESS_PATIENCE, |left| left.min(WITNESS_PATIENCE));
            witness.witness(Duration::from_millis(patience.0));
        }
        self.thawed_at = cluster_now();
        // This node starts only what its State has, so a writer that was deployed during the freeze is listed by now.
        let state = self.context.applied_state();
        let added = state.list_volume_writers(&self.slot.service).into_iter().find(|slot| !held.covers(slot));
        if let Some(ended) = held.thaw_at.map(|limit| limit.min(boot_now())) {
            self.excuse_health_checks(ended);
            tracing::debug!(slot = %self.slot, freeze_ms = ended.duration_since(self.began).0, "frozen for a copy");
            lock(&work.standby_slot(self.slot).freezes).note_length(ended.duration_since(self.began));
        }
        work.runtime.block_on(work.guard.thaw_together(held))?;
        // A one-off container may be gone again by now, but its start has changed the record of the stack's owner.
        let owner = state.services.get(&self.slot.service).filter(|it| it.spec.stack.is_some());
        ensure!(
            owner.is_none_or(|it| it.changed.0 <= self.listed_at),
            "a container may have started during the copy"
        );
        added.map_or(Ok(()), |slot| Err(anyhow!("{slot} may have started during the copy")))
    }
}
