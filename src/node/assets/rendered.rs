//! Configuration files that are more than a copy: templates, inline texts, and files with a check. Each is rendered,
//! checked and only then put in place. If either step fails, the instance keeps its previous file, or starts with it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use quorate_assets::file_histories::{read_history, write_history};
use quorate_assets::instance_files::InstanceFiles;
use quorate_assets::load_proof::{fill_digest, find_digest};
use quorate_assets::node_assets::FileKey;
use quorate_assets::template::MAX_RENDERED_BYTES;
use quorate_executors::run_as_instance;
use quorate_formats::spec::RunDigest;
use quorate_host::lock::lock;
use quorate_host::ports::RunId;
use quorate_host::subprocess::{ProgramCall, ProgramError, run_program};
use quorate_host::system::boot_now;
use quorate_model::effect::StartInstance;
use quorate_model::file_trials::{FileHistory, FileSources, FileTrial};
use quorate_model::observation::{InstancePhase, InstanceReport};
use quorate_model::spec::{ConfigUse, OnChange, ServiceSpec};
use quorate_state::FileTurn;
use tokio::time::timeout;

use super::instances::{find_instance, load_config, open_files, send_signal};
use super::template_values::TemplateValues;
use super::with_store;
use crate::context::NodeContext;

/// The limit for rendering a file, and for checking it.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Puts the files in place for a start. `placed` is the spec that will run. The caller holds the slot's turn.
pub(super) async fn place_first(
    context: &Arc<NodeContext>,
    start: &StartInstance,
    placed: &ServiceSpec,
    is_wanted: &(dyn Fn() -> bool + Sync),
) -> anyhow::Result<()> {
    let mut values = TemplateValues::default();
    if placed.assets.has_templates() {
        values.refresh(context, &placed.name).await;
    }
    let writer = FileWriter {
        context,
        spec: &start.spec,
        start: &StartInstance { spec: Arc::new(placed.clone()), ..start.clone() },
        values: &values,
    };
    let Some(wanted) = start.spec.file_sources() else {
        return writer.write_first(&placed.assets.configs, is_wanted).await;
    };
    let mut history = writer.read_history().await;
    let state = context.applied_state();
    let mut choices = history.choose_for_start(
        wanted.clone(),
        start.version,
        start.restart,
        state.list_earlier_sources(&start.spec),
    );
    let turn =
        state.find_file_turn(&context.observe_cluster(&state, boot_now()), &start.id.slot, wanted.digest());
    if turn == FileTurn::Refused && start.restart == 0 {
        choices.sort_by_key(|sources| *sources == wanted);
    }
    let mut outcome = Ok(());
    for sources in choices {
        match writer.write_first(&start.spec.configs_from(&sources), is_wanted).await {
            Ok(()) => {
                history.trial = Some(FileTrial { sources, is_reload: false });
                writer.write_history(history).await;
                return Ok(());
            }
            // The error of the newest sources is the one that the operator has to correct.
            Err(error) if sources == wanted => outcome = Err(error),
            Err(_) => {}
        }
    }
    // No template works with today's catalogue, as when another service has a bad label. Old endpoints beat no proxy.
    if history.loaded.is_some() && writer.restore_last_files().await.is_ok() {
        writer.write_history(history).await;
        return Ok(());
    }
    outcome
}

pub(super) fn find_run(context: &NodeContext, run: &RunId) -> Option<InstanceReport> {
    find_instance(context, &run.instance.slot)
        .filter(|it| it.id == run.instance && it.restarts == run.restart && it.phase.may_run())
}

pub(super) fn find_running(context: &NodeContext, run: &RunId) -> Option<InstanceReport> {
    find_run(context, run).filter(|it| it.phase == InstancePhase::Running)
}

pub(super) struct FileWriter<'a> {
    pub context: &'a Arc<NodeContext>,
    /// The spec before its paths were pointed at the artifact.
    pub spec: &'a Arc<ServiceSpec>,
    /// The start as the guard gets it.
    pub start: &'a StartInstance,
    pub values: &'a TemplateValues,
}

impl FileWriter<'_> {
    /// Writes the files for a start.
    async fn write_first(
        &self,
        configs: &[ConfigUse],
        is_wanted: &(dyn Fn() -> bool + Sync),
    ) -> anyhow::Result<()> {
        for (at, config) in configs.iter().enumerate().filter(|(_, it)| !it.is_plain()) {
            // A check is the service's own command, and the steps before it may have outlasted the claim.
            ensure!(is_wanted(), "the start was called off");
            let written = self
                .write_if_changed(at, config, configs)
                .await
                .with_context(|| format!("configs: {}", config.name))?;
            if let Some(text) = written {
                self.with_files(move |files| files.note_delivered(at, Some(&text))).await?;
            }
        }
        Ok(())
    }

    async fn restore_last_files(&self) -> anyhow::Result<()> {
        for (at, config) in self.spec.assets.configs.iter().enumerate().filter(|(_, it)| !it.is_plain()) {
            let last = lock(&self.context.assets.last_files).get(&self.key_of(at)).cloned();
            let (text, path) = last.zip(config.path.clone()).context("no earlier file is known")?;
            self.with_files(move |files| {
                files.write_config(at, &path, &text).and_then(|()| files.note_delivered(at, Some(&text)))
            })
            .await?;
        }
        Ok(())
    }

    /// The names and digests of the files in place whose templates print `file_digest`.
    pub(super) fn list_digests(&self) -> Vec<(String, String)> {
        let templates = self.spec.assets.configs.iter().enumerate().filter(|(_, config)| config.is_template);
        let find = |(at, config): (usize, &ConfigUse)| {
            let text = lock(&self.context.assets.last_files).get(&self.key_of(at)).cloned()?;
            Some((config.name.to_string(), find_digest(&text)?))
        };
        templates.filter_map(find).collect()
    }

    fn key_of(&self, at: usize) -> FileKey {
        (self.start.id.slot.clone(), self.spec.run_digest(), at)
    }

    pub(super) async fn read_history(&self) -> FileHistory {
        let (layout, slot) = (self.context.local_work.layout.clone(), self.start.id.slot.clone());
        let read = tokio::task::spawn_blocking(move || read_history(&layout, &slot)).await;
        read.unwrap_or_default().for_spec(self.spec.run_digest())
    }

    /// A history that cannot be stored only makes the way back less exact, so that fails nothing.
    pub(super) async fn write_history(&self, history: FileHistory) {
        let (layout, slot) = (self.context.local_work.layout.clone(), self.start.id.slot.clone());
        if let Ok(Err(error)) =
            tokio::task::spawn_blocking(move || write_history(&layout, &slot, &history)).await
        {
            tracing::warn!(instance = %self.start.id, %error, "cannot record which of its files have loaded");
        }
    }

    /// Updates the files of a running instance. Returns the signals that it was sent if any has changed, and the first
    /// failure.
    pub(super) async fn update_files(
        &self,
        run: &RunId,
        sources: &FileSources,
    ) -> (Option<BTreeSet<i32>>, Option<anyhow::Error>) {
        let mut written = Vec::new();
        let mut signals = BTreeSet::new();
        let mut trouble = None;
        let configs = self.spec.configs_from(sources);
        for (at, config) in configs.iter().enumerate().filter(|(_, it)| !it.is_plain()) {
            let OnChange::Rewrite(signal) = config.on_change else { continue };
            match self.write_if_changed(at, config, &configs).await {
                Ok(None) => {}
                Ok(Some(text)) => {
                    written.push((at, text));
                    signals.extend(signal);
                }
                Err(error) => trouble = trouble.or(Some(error.context(config.name.clone()))),
            }
        }
        if written.is_empty() {
            return (None, trouble);
        }
        let notified = async {
            let instance = find_running(self.context, run).context("it has no process to signal")?;
            signals.iter().try_for_each(|signal| send_signal(&instance, *signal))?;
            tracing::info!(instance = %run.instance, "it has its new configuration");
            // Recorded last, so that a node that restarts in between sends the signal again.
            self.with_files(move |files| {
                written.iter().try_for_each(|(at, text)| files.note_delivered(*at, Some(text)))
            })
            .await
        };
        let failure = notified.await.context("configuration").err();
        (Some(signals), trouble.or(failure))
    }

    /// Returns the new content, or `None` if the instance already has it.
    async fn write_if_changed(
        &self,
        at: usize,
        config: &ConfigUse,
        all: &[ConfigUse],
    ) -> anyhow::Result<Option<Arc<[u8]>>> {
        let path = config.path.clone().context("it is not a file")?;
        let mut text = load_config(self.context, config).await?;
        if config.is_template {
            text = self.render_text(&text, &all[..at]).await.map_err(|why| self.hide_secret(config, why))?;
        }
        let text: Arc<[u8]> = text.into();
        let own = text.clone();
        let is_delivered = self.with_files(move |files| Ok(files.is_delivered(at, &own))).await?;
        if !is_delivered && !config.check.is_empty() {
            let checked = self.check_text(at, &config.check, path.clone(), text.clone()).await;
            checked.map_err(|why| self.hide_secret(config, why)).context("the new file fails its check")?;
        }
        lock(&self.context.assets.last_files).insert(self.key_of(at), text.clone());
        if is_delivered {
            return Ok(None);
        }
        self.with_files(move |files| {
            files.note_delivered(at, None)?;
            files.write_config(at, &path, &text).context("the file cannot be written")?;
            Ok(Some(text))
        })
        .await
    }

    async fn render_text(&self, source: &[u8], earlier: &[ConfigUse]) -> anyhow::Result<Vec<u8>> {
        let source = str::from_utf8(source).context("save the template as UTF-8")?;
        let call = ProgramCall {
            input: serde_json::to_string(&(source, self.values.to_json(self.context, self.start, earlier)))?,
            max_output_bytes: MAX_RENDERED_BYTES,
            ..ProgramCall::new("/proc/self/exe").args(["render-template"])
        };
        let output = run_program(call, STEP_TIMEOUT).await.map_err(|error| match error {
            ProgramError::TimedOut(..) => anyhow!("rendering the template took more than {STEP_TIMEOUT:?}"),
            ProgramError::NotStarted(_, error) => anyhow!("the template cannot be rendered: {error}"),
        })?;
        ensure!(
            output.status.code().is_some(),
            "rendering was aborted; the template probably needs too much memory"
        );
        ensure!(output.status.success(), "{}", output.describe_output().trim_start_matches("error: "));
        Ok(fill_digest(&output.stdout).into_bytes())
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

    pub(super) async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&InstanceFiles<'_>) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let context = self.context.clone();
        let slot = self.start.id.slot.clone();
        let spec = self.spec.clone();
        with_store(self.context, move |_| work(&open_files(&context, &slot, &spec)?)).await
    }
}
