//! Configuration files that are more than a copy: templates, inline texts, and files with a check. Each is rendered,
//! checked and only then put in place. A running instance keeps its previous file if either step fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use quorate_assets::instance_files::InstanceFiles;
use quorate_assets::template::MAX_RENDERED_BYTES;
use quorate_executors::run_as_instance;
use quorate_host::ports::RunId;
use quorate_host::subprocess::{ProgramCall, ProgramError, run_program};
use quorate_model::effect::StartInstance;
use quorate_model::ids::SlotId;
use quorate_model::observation::{CONFIG_NOTE, InstancePhase, InstanceReport};
use quorate_model::spec::{ConfigUse, OnChange, ServiceSpec};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::instances::{SlotTurn, can_take_signal, find_instance, load_config, open_files, send_signal};
use super::template_values::TemplateValues;
use super::with_store;
use crate::context::NodeContext;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a file has changed, in which the program can finish its reload.
const RELOAD_PAUSE: Duration = Duration::from_millis(800);
/// The longest wait for a program to handle its reload signal again.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The limit for rendering a file, and for checking it.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long files wait for a catalogue without stale listings. A node that has just restarted knows less than the file.
const CATALOGUE_PATIENCE: Duration = Duration::from_secs(10);
const MAX_NOTE_CHARACTERS: usize = 700;

/// Puts the files in place for a start. `placed` is the spec that will run. The caller holds the slot's turn.
pub(super) async fn place_first(
    context: &Arc<NodeContext>,
    start: &StartInstance,
    placed: &ServiceSpec,
    is_wanted: &(dyn Fn() -> bool + Sync),
) -> anyhow::Result<()> {
    let mut values = TemplateValues::default();
    if placed.extras.assets.has_templates() {
        values.refresh(context, &placed.name).await;
    }
    let writer = FileWriter {
        context,
        spec: &start.spec,
        start: &StartInstance { spec: Arc::new(placed.clone()), ..start.clone() },
        values: &values,
    };
    for (at, config) in placed.extras.assets.configs.iter().enumerate().filter(|(_, it)| !it.is_plain()) {
        // A check is the service's own command, and the steps before it may have outlasted the claim.
        ensure!(is_wanted(), "the start was called off");
        let written =
            writer.write_if_changed(at, config).await.with_context(|| format!("configs: {}", config.name))?;
        writer.with_files(move |files| files.note_delivered(at, written.as_deref())).await?;
    }
    Ok(())
}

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
            if !start.spec.extras.assets.configs.iter().all(ConfigUse::is_plain) {
                let run = RunId { instance: instance.id, restart: instance.restarts };
                self.0.entry(run.clone()).or_insert_with(|| {
                    AbortOnDropHandle::new(tokio::spawn(follow_run(context.clone(), run, start)))
                });
            }
        }
    }
}

fn find_run(context: &NodeContext, run: &RunId) -> Option<InstanceReport> {
    find_instance(context, &run.instance.slot)
        .filter(|it| it.id == run.instance && it.restarts == run.restart && it.phase.may_run())
}

fn find_running(context: &NodeContext, run: &RunId) -> Option<InstanceReport> {
    find_run(context, run).filter(|it| it.phase == InstancePhase::Running)
}

/// The run's spec in State. `None` while State is being replayed, which would restore old versions.
fn find_current_spec(context: &NodeContext, run: &RunId) -> Option<Arc<ServiceSpec>> {
    let state = context.applied_state();
    context.leases.current().filter(|lease| state.revision >= lease.revision)?;
    let claim =
        state.slots.get(&run.instance.slot)?.claims.iter().find(|claim| claim.token == run.instance.token)?;
    Some(state.services.get(&run.instance.slot.service)?.spec_of(claim.version).clone())
}

async fn follow_run(context: Arc<NodeContext>, run: RunId, start: StartInstance) {
    let Some(instances) = &context.local_work.instances else { return };
    let began = Instant::now();
    let mut values = TemplateValues::default();
    let mut last_spec = None;
    let mut due = Some(began);
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(instance) = find_run(&context, &run) else { return };
        let Some(spec) = find_current_spec(&context, &run) else { continue };
        let has_templates = spec.extras.assets.has_templates();
        if (has_templates && values.refresh(&context, &spec.name).await) || last_spec.as_ref() != Some(&spec)
        {
            (due, last_spec) = (Some(began), Some(spec.clone()));
        }
        let awaits_catalogue = has_templates && !values.was_complete && began.elapsed() < CATALOGUE_PATIENCE;
        if due.is_none_or(|due| Instant::now() < due) || awaits_catalogue || !can_take_signal(&instance) {
            continue;
        }
        let turn = SlotTurn::wait_for(&context, &run.instance.slot).await;
        if find_running(&context, &run).is_none() {
            continue;
        }
        let writer = FileWriter { context: &context, spec: &spec, start: &start, values: &values };
        let handled = count_handled_signals(&instance, &spec);
        let (has_written, trouble) = writer.update_files(&run).await;
        drop(turn);
        due = trouble.as_ref().map(|_| Instant::now() + RETRY_DELAY);
        let note =
            trouble.map(|why| format!("{CONFIG_NOTE}{why:#}").chars().take(MAX_NOTE_CHARACTERS).collect());
        instances.set_config_trouble(&run, note);
        if has_written {
            sleep(RELOAD_PAUSE).await;
            // HAProxy discards a signal that arrives during a reload, and would keep the older file.
            let deadline = Instant::now() + RELOAD_TIMEOUT;
            while count_handled_signals(&instance, &spec) < handled && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Counts the configurations whose signal the main process would handle now: it is caught, not blocked and not pending.
fn count_handled_signals(instance: &InstanceReport, spec: &ServiceSpec) -> usize {
    let status = instance
        .pid
        .and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/status")).ok())
        .unwrap_or_default();
    let mask = |name: &str| {
        status
            .lines()
            .find_map(|line| u64::from_str_radix(line.strip_prefix(name)?.trim(), 16).ok())
            .unwrap_or(0)
    };
    let handled = mask("SigCgt:") & !mask("SigBlk:") & !mask("ShdPnd:");
    let is_handled = |config: &&ConfigUse| match config.on_change {
        OnChange::Rewrite(Some(signal @ 1..=64)) => handled & (1_u64 << (signal - 1)) != 0,
        _ => false,
    };
    spec.extras.assets.configs.iter().filter(is_handled).count()
}

/// Writes the files of one instance.
struct FileWriter<'a> {
    context: &'a Arc<NodeContext>,
    /// The spec before its paths were pointed at the artifact.
    spec: &'a Arc<ServiceSpec>,
    /// The start as the guard gets it.
    start: &'a StartInstance,
    values: &'a TemplateValues,
}

impl FileWriter<'_> {
    /// Updates the files of a running instance. Returns whether any has changed, and the first failure.
    async fn update_files(&self, run: &RunId) -> (bool, Option<anyhow::Error>) {
        let mut written = Vec::new();
        let mut signals = BTreeSet::new();
        let mut trouble = None;
        for (at, config) in
            self.spec.extras.assets.configs.iter().enumerate().filter(|(_, it)| !it.is_plain())
        {
            let OnChange::Rewrite(signal) = config.on_change else { continue };
            match self.write_if_changed(at, config).await {
                Ok(None) => {}
                Ok(Some(text)) => {
                    written.push((at, text));
                    signals.extend(signal);
                }
                Err(error) => trouble = trouble.or(Some(error.context(config.name.clone()))),
            }
        }
        if written.is_empty() {
            return (false, trouble);
        }
        let notified = async {
            let instance = find_running(self.context, run).context("it has no process to signal")?;
            signals.into_iter().try_for_each(|signal| send_signal(&instance, signal))?;
            tracing::info!(instance = %run.instance, "it has its new configuration");
            // Recorded last, so that a node that restarts in between sends the signal again.
            self.with_files(move |files| {
                written.iter().try_for_each(|(at, text)| files.note_delivered(*at, Some(text)))
            })
            .await
        };
        let failure = notified.await.context("configuration").err();
        (true, trouble.or(failure))
    }

    /// Returns the new content, or `None` if the instance already has it.
    async fn write_if_changed(&self, at: usize, config: &ConfigUse) -> anyhow::Result<Option<Arc<[u8]>>> {
        let path = config.path.clone().context("it is not a file")?;
        let mut text = load_config(self.context, config).await?;
        if config.is_template {
            text = self.render_text(&text).await.map_err(|why| self.hide_secret(config, why))?;
        }
        let text: Arc<[u8]> = text.into();
        let own = text.clone();
        if self.with_files(move |files| Ok(files.is_delivered(at, &own))).await? {
            return Ok(None);
        }
        if !config.check.is_empty() {
            let checked = self.check_text(at, &config.check, path.clone(), text.clone()).await;
            checked.map_err(|why| self.hide_secret(config, why)).context("the new file fails its check")?;
        }
        self.with_files(move |files| {
            files.note_delivered(at, None)?;
            files.write_config(at, &path, &text).context("the file cannot be written")?;
            Ok(Some(text))
        })
        .await
    }

    async fn render_text(&self, source: &[u8]) -> anyhow::Result<Vec<u8>> {
        let source = str::from_utf8(source).context("save the template as UTF-8")?;
        let call = ProgramCall {
            program: "/proc/self/exe".into(),
            arguments: vec!["render-template".to_owned()],
            variables: Vec::new(),
            input: serde_json::to_string(&(source, self.values.to_json(self.context, self.start)))?,
            max_output_bytes: MAX_RENDERED_BYTES,
        };
        let output = run_program(&call, STEP_TIMEOUT).await.map_err(|error| match error {
            ProgramError::TimedOut(..) => anyhow!("rendering the template took more than {STEP_TIMEOUT:?}"),
            ProgramError::NotStarted(_, error) => anyhow!("the template cannot be rendered: {error}"),
        })?;
        ensure!(
            output.status.code().is_some(),
            "rendering was aborted; the template probably needs too much memory"
        );
        ensure!(output.status.success(), "{}", output.describe_output().trim_start_matches("error: "));
        Ok(output.stdout.into_bytes())
    }

    async fn check_text(
        &self,
        at: usize,
        check: &[String],
        path: String,
        text: Arc<[u8]>,
    ) -> anyhow::Result<()> {
        let own = path.clone();
        let candidate =
            self.with_files(move |files| files.write_candidate(at, &own, &text)).await?.display().to_string();
        let command = [check, std::slice::from_ref(&candidate)].concat();
        let checking =
            run_as_instance(&self.context.local_work.layout, self.context.node_id(), self.start, &command);
        let outcome = timeout(STEP_TIMEOUT, checking)
            .await
            .unwrap_or_else(|_| Err(format!("{} did not end within {STEP_TIMEOUT:?}", command[0])));
        let outcome = outcome.map(drop).map_err(|why| anyhow!(why.replace(&candidate, &path)));
        self.with_files(move |files| files.remove_candidate(&path)).await.and(outcome)
    }

    /// An error may quote the file, and every viewer can read `why`.
    fn hide_secret(&self, config: &ConfigUse, why: anyhow::Error) -> anyhow::Error {
        let state = self.context.applied_state();
        let mut versions = state.configs.versions_of(&config.name);
        if config.is_stored() && versions.any(|(_, it)| it.content.sealed_by.is_some()) {
            anyhow!("the error is hidden, because it may quote a secret")
        } else {
            why
        }
    }

    async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&InstanceFiles<'_>) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let context = self.context.clone();
        let slot = self.start.id.slot.clone();
        let spec = self.spec.clone();
        with_store(self.context, move |_| work(&open_files(&context, &slot, &spec)?)).await
    }
}
