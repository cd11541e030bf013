//! Keeps the rendered files of each running instance up to date. A change of the catalogue is written at once. A new template
//! waits for its turn, and is then on trial: see `quorate_model::file_trials`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{OptionFuture, join};
use quorate_assets::load_proof::LoadProof;
use quorate_assets::reloads::{RELOAD_TIMEOUT, WatchedReload, count_handled_signals, judge_reload};
use quorate_executors::ask_loaded_digests;
use quorate_host::ports::RunId;
use quorate_host::reload::ProxyWorkers;
use quorate_host::system::boot_now;
use quorate_model::effect::StartInstance;
use quorate_model::file_trials::{FileHistory, FileSources, FileTrial, FilesReport, FilesStage};
use quorate_model::ids::{SlotId, Version};
use quorate_model::observation::{InstancePhase, InstanceReport};
use quorate_model::spec::{ConfigUse, ServiceSpec};
use quorate_state::FileTurn;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::front::follow_front;
use super::instances::{SlotTurn, can_take_signal, send_signal};
use super::rendered::{FileWriter, find_run, find_running};
use super::template_values::TemplateValues;
use crate::context::NodeContext;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a file has changed, in which the program can finish its reload.
const RELOAD_PAUSE: Duration = Duration::from_millis(800);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long files wait for a catalogue without stale listings. A node that has just restarted knows less than the file.
const CATALOGUE_PATIENCE: Duration = Duration::from_secs(10);
/// The instance that tries new files first reports nothing while it restarts. The next one waits this long for it.
const CANARY_PATIENCE: Duration = Duration::from_secs(15);
const MAX_NOTE_CHARACTERS: usize = 681;

/// One task for each run whose files have to be kept up to date.
#[derive(Default)]
pub(super) struct Followers(BTreeMap<RunId, AbortOnDropHandle<()>>);

impl Followers {
    pub(super) fn follow_runs(&mut self, context: &Arc<NodeContext>, slots: &BTreeSet<SlotId>) {
        let Some(instances) = context.local_work.instances.as_ref().filter(|_| !slots.is_empty()) else {
            return;
        };
        self.0.retain(|_, task| !task.is_finished());
        let reports = instances.list_slots().into_values().filter_map(|slot| slot.instance);
        for instance in reports.filter(|it| it.phase == InstancePhase::Running) {
            let Some(start) = instances.find_start(&instance.id) else { continue };
            if !start.spec.assets.configs.iter().all(ConfigUse::is_plain) {
                let run = RunId { instance: instance.id, restart: instance.restarts };
                self.0.entry(run.clone()).or_insert_with(|| {
                    let front = start
                        .spec
                        .front
                        .is_some()
                        .then(|| follow_front(context.clone(), run.clone(), start.clone()));
                    // The files that the key `front` implies need no follower.
                    let has_files = front.is_none() || start.spec.file_sources().is_some();
                    let files = has_files.then(|| follow_run(context.clone(), run, start));
                    let both = join(OptionFuture::from(front), OptionFuture::from(files));
                    AbortOnDropHandle::new(tokio::spawn(async move {
                        both.await;
                    }))
                });
            }
        }
    }
}

/// What State wants for a run.
struct WantedFiles {
    spec: Arc<ServiceSpec>,
    version: Version,
    sources: FileSources,
}

/// `None` while State is being replayed, which would restore old versions.
fn find_wanted_files(context: &NodeContext, run: &RunId) -> Option<WantedFiles> {
    let state = context.applied_state();
    context.leases.current().filter(|lease| state.revision >= lease.revision)?;
    let claim =
        state.slots.get(&run.instance.slot)?.claims.iter().find(|claim| claim.token == run.instance.token)?;
    let spec = state.services.get(&run.instance.slot.service)?.spec_of(claim.version).clone();
    Some(WantedFiles { sources: spec.file_sources()?, version: claim.version, spec })
}

struct FileFollower {
    context: Arc<NodeContext>,
    run: RunId,
    start: StartInstance,
    began: Instant,
    values: TemplateValues,
    history: FileHistory,
    /// The sources of the files that are in place.
    current: FileSources,
    /// When those files have to be rendered again.
    due: Option<Instant>,
    /// Why they could not be.
    trouble: Option<String>,
    reload: Option<WatchedReload>,
    proof: LoadProof,
    /// When the wanted sources may be tried next, and why the last attempt failed if it did.
    next_trial: (Instant, Option<String>),
}

async fn follow_run(context: Arc<NodeContext>, run: RunId, start: StartInstance) {
    let mut follower = None::<FileFollower>;
    let mut last_spec = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(instance) = find_run(&context, &run) else { return };
        let Some(wanted) = find_wanted_files(&context, &run) else { continue };
        let follower = match &mut follower {
            Some(known) => known,
            None => follower.insert(FileFollower::resume(&context, &run, &start, &wanted).await),
        };
        if last_spec.replace(wanted.spec.clone()).as_ref() != Some(&wanted.spec) {
            (follower.due, follower.next_trial) = (Some(follower.began), (follower.began, None));
        }
        follower.take_step(&instance, &wanted).await;
        follower.ask_for_proof().await;
        follower.publish_notes(&wanted);
    }
}

impl FileFollower {
    async fn resume(
        context: &Arc<NodeContext>,
        run: &RunId,
        start: &StartInstance,
        wanted: &WantedFiles,
    ) -> Self {
        let values = TemplateValues::default();
        let writer = FileWriter { context, spec: &wanted.spec, start, values: &values };
        let mut history = writer.read_history().await;
        // The previous process of this node did not see how its reload ended, so the files are written and tried again.
        if history.trial.take_if(|trial| trial.is_reload).is_some() {
            let configs = wanted.spec.assets.configs.iter().enumerate();
            let rendered = Vec::from_iter(configs.filter(|(_, config)| !config.is_plain()).map(|(at, _)| at));
            let _ = writer
                .with_files(move |files| rendered.iter().try_for_each(|at| files.note_delivered(*at, None)))
                .await;
        }
        let known = history.trial.as_ref().map(|trial| &trial.sources).or(history.loaded.as_ref()).cloned();
        // An earlier release has kept no history, and has always written the newest sources.
        let current = known.unwrap_or_else(|| {
            history.trial = Some(FileTrial { sources: wanted.sources.clone(), is_reload: false });
            wanted.sources.clone()
        });
        let began = Instant::now();
        let (context, run, start) = (context.clone(), run.clone(), start.clone());
        Self {
            context,
            run,
            start,
            began,
            values,
            history,
            current,
            due: None,
            trouble: None,
            reload: None,
            proof: LoadProof::default(),
            next_trial: (began, None),
        }
    }

    fn writer<'a>(&'a self, wanted: &'a WantedFiles) -> FileWriter<'a> {
        FileWriter { context: &self.context, spec: &wanted.spec, start: &self.start, values: &self.values }
    }

    async fn take_step(&mut self, instance: &InstanceReport, wanted: &WantedFiles) {
        self.judge_trial(instance, wanted).await;
        let has_templates = wanted.spec.assets.has_templates();
        if has_templates && self.values.refresh(&self.context, &wanted.spec.name).await {
            self.due = Some(self.began);
        }
        let awaits_catalogue =
            has_templates && !self.values.was_complete && self.began.elapsed() < CATALOGUE_PATIENCE;
        if awaits_catalogue || instance.phase != InstancePhase::Running || !can_take_signal(instance) {
            return;
        }
        if self.current != wanted.sources && self.is_own_turn(wanted) {
            self.begin_trial(instance, wanted).await;
        } else if self.due.is_some_and(|due| Instant::now() >= due) {
            let workers = instance.pid.and_then(ProxyWorkers::list);
            let (signals, trouble) = self.write_files(instance, wanted, &self.current).await;
            self.repeat_lost_signal(workers, &signals.unwrap_or_default()).await;
            self.trouble = trouble;
            self.due = self.trouble.as_ref().map(|_| Instant::now() + RETRY_DELAY);
        } else {
            return;
        }
        self.proof.expect(self.writer(wanted).list_digests());
    }

    async fn ask_for_proof(&mut self) {
        let now = std::time::Instant::now();
        if let Some(check) = self.start.spec.health.check.as_ref().filter(|_| self.proof.is_due(now)) {
            self.proof.record_answer(ask_loaded_digests(check).await, now);
        }
    }

    /// HAProxy drops a signal that arrives while it starts, although it already listens. Only a new worker proves a reload.
    async fn repeat_lost_signal(&self, mut before: Option<ProxyWorkers>, sent: &BTreeSet<i32>) {
        for _ in 0..3 {
            let Some(instance) = find_running(&self.context, &self.run) else { return };
            let Some(now) = instance.pid.and_then(ProxyWorkers::list) else { return };
            let has_reloaded = before.as_ref().is_some_and(ProxyWorkers::has_new_worker);
            if has_reloaded || !sent.contains(&now.signal) || send_signal(&instance, now.signal).is_err() {
                return;
            }
            before = Some(now);
            sleep(RELOAD_PAUSE * 2).await;
        }
    }

    fn is_own_turn(&mut self, wanted: &WantedFiles) -> bool {
        if self.history.explain_refusal(&wanted.sources, wanted.version).is_some() {
            return false;
        }
        let state = self.context.applied_state();
        let observed = self.context.observe_cluster(&state, boot_now());
        let turn = match self.history.loaded.as_ref() == Some(&wanted.sources) {
            true => FileTurn::Proven,
            false => state.find_file_turn(&observed, &self.run.instance.slot, wanted.sources.digest()),
        };
        let (not_before, failure) = &mut self.next_trial;
        match turn {
            FileTurn::Proven if failure.is_none() => true,
            FileTurn::Wait | FileTurn::Refused if failure.is_none() => {
                *not_before = Instant::now() + CANARY_PATIENCE;
                false
            }
            _ => Instant::now() >= *not_before,
        }
    }

    async fn begin_trial(&mut self, instance: &InstanceReport, wanted: &WantedFiles) {
        let before =
            self.history.trial.replace(FileTrial { sources: wanted.sources.clone(), is_reload: true });
        // Stored first, because the reload may end the run. The end of a run that already fails is not their fault.
        if instance.is_healthy() {
            self.writer(wanted).write_history(self.history.clone()).await;
        }
        let workers = instance.pid.and_then(ProxyWorkers::list);
        match self.write_files(instance, wanted, &wanted.sources).await {
            (signals, None) => {
                let previous = std::mem::replace(&mut self.current, wanted.sources.clone());
                let previous = self.reload.take().map_or(previous, |unfinished| unfinished.previous);
                let workers =
                    workers.filter(|proxy| signals.is_some_and(|sent| sent.contains(&proxy.signal)));
                self.reload = Some(WatchedReload {
                    began: std::time::Instant::now(),
                    previous,
                    was_healthy: instance.is_healthy(),
                    workers,
                });
                (self.due, self.trouble, self.next_trial.1) = (None, None, None);
                return;
            }
            // Only some files were replaced. They are put back, and no further attempt flips them again and again.
            (Some(_), Some(why)) => {
                self.history.fail_trial(wanted.version, why);
                self.due = Some(self.began);
            }
            (None, Some(why)) => self.next_trial = (Instant::now() + RETRY_DELAY, Some(why)),
        }
        self.history.trial = before;
        self.writer(wanted).write_history(self.history.clone()).await;
    }

    async fn judge_trial(&mut self, instance: &InstanceReport, wanted: &WantedFiles) {
        let verdict = match &self.reload {
            _ if self.history.trial.is_none() || instance.phase != InstancePhase::Running => return,
            Some(reload) => judge_reload(reload, instance, &wanted.spec),
            None => instance.is_healthy().then_some(Ok(())),
        };
        let Some(verdict) = verdict else { return };
        match (verdict, self.reload.take()) {
            (Err(why), Some(reload)) => {
                self.history.fail_trial(wanted.version, format!("{}: {why}", wanted.spec.name_tried_files()));
                self.current = self.history.loaded.clone().unwrap_or(reload.previous);
                self.due = Some(self.began);
            }
            _ => self.history.pass_trial(),
        }
        self.writer(wanted).write_history(self.history.clone()).await;
    }

    /// Writes the files that differ, and waits until the program has had time to load them. Returns what `update_files` does.
    async fn write_files(
        &self,
        instance: &InstanceReport,
        wanted: &WantedFiles,
        sources: &FileSources,
    ) -> (Option<BTreeSet<i32>>, Option<String>) {
        let turn = SlotTurn::wait_for(&self.context, &self.run.instance.slot).await;
        if find_running(&self.context, &self.run).is_none() {
            return (None, None);
        }
        let handled = count_handled_signals(instance, &wanted.spec);
        let (signals, trouble) = self.writer(wanted).update_files(&self.run, sources).await;
        drop(turn);
        if signals.is_some() {
            sleep(RELOAD_PAUSE).await;
            // HAProxy discards a signal that arrives during a reload, and would keep the older file.
            let deadline = Instant::now() + RELOAD_TIMEOUT;
            let is_reloading = || {
                count_handled_signals(instance, &wanted.spec) < handled
                    && find_running(&self.context, &self.run).is_some()
            };
            while is_reloading() && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
        }
        (signals, trouble.map(|why| format!("{why:#}")))
    }

    fn publish_notes(&self, wanted: &WantedFiles) {
        let Some(instances) = &self.context.local_work.instances else { return };
        let is_current = self.current == wanted.sources;
        let refusal =
            self.history.explain_refusal(&wanted.sources, wanted.version).or(self.next_trial.1.as_deref());
        let refusal = refusal.filter(|_| !is_current);
        let stage = match (is_current, refusal) {
            (true, _) if self.history.trial.is_some() => FilesStage::Trying,
            (true, _) => FilesStage::Loaded,
            (false, Some(_)) => FilesStage::Refused,
            (false, None) => FilesStage::Waiting,
        };
        let unloaded = self.proof.find_unloaded_file().map(|name| {
            format!(
                "{name}: the program has not loaded the new file; run: quorate restart {}",
                self.run.instance.slot
            )
        });
        let trouble = refusal.or(self.trouble.as_deref()).or(unloaded.as_deref());
        let trouble = trouble.map(|why| why.chars().take(MAX_NOTE_CHARACTERS).collect());
        let report = FilesReport { sources: wanted.sources.digest(), version: wanted.version, stage };
        instances.report_files(&self.run, report, trouble);
    }
}
