//! Applies cluster-wide commands: bootstrap, settings and backups.

use quorate_model::backup::BackupStatus;
use quorate_model::ids::{ClusterId, Epoch, NodeId};
use quorate_model::lease::LeaseTerms;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::OnFailure;

use super::{CommandResult, EntryApplier, limits, operator_name, refused, truncate_text};
use crate::command::Proposal;
use crate::event::Event;
use crate::{ClusterRecord, ClusterSettings, Rejection, Reply, SettingChange};

impl EntryApplier<'_> {
    pub(super) fn bootstrap_cluster(
        &mut self,
        id: &ClusterId,
        name: &str,
        settings: &ClusterSettings,
    ) -> CommandResult {
        let current = &self.state.cluster.id;
        if current == id && !id.0.is_empty() {
            return Ok(Reply::Unchanged);
        }
        if !current.0.is_empty() {
            return Err(refused(
                format!("this is cluster {current} already"),
                "use an empty data directory to make another",
            ));
        }
        if id.0.is_empty() || id.0.len() > limits::NAME_BYTES {
            return Err(refused("a cluster's id has 1 to 128 bytes", "let the bootstrapping node draw one"));
        }
        settings.validate()?;
        self.state.cluster = ClusterRecord {
            id: id.clone(),
            name: truncate_text(name, limits::NAME_BYTES),
            epoch: Epoch(1),
            recovery: None,
            settings: settings.clone(),
            settings_changed: self.state.revision,
            next_raft_id: 1,
            next_operation: 1,
            kv_bytes: 0,
        };
        self.emit_event(Event::Bootstrapped);
        Ok(Reply::Accepted)
    }

    /// The first command that needs a higher feature level raises the cluster's level, if every node supports that
    /// level.
    pub(super) fn raise_level(&mut self, proposal: &Proposal) -> Result<(), Rejection> {
        let level = proposal.command.required_level();
        if level > self.state.level {
            self.state.check_level(level)?;
            let recorded_data = self.state.records_data();
            let kept_disks = self.state.level >= FeatureLevel::V0_12;
            if level >= FeatureLevel::V0_14 && self.state.level < FeatureLevel::V0_14 {
                self.record_plain_texts();
                self.record_roles();
            }
            self.state.level = level;
            if self.state.records_data() && !recorded_data {
                self.record_existing_data();
            }
            if level >= FeatureLevel::V0_12 && !kept_disks {
                for name in self.state.services.keys().cloned().collect::<Vec<_>>() {
                    self.adopt_machine_disks(&name);
                }
            }
            self.at = proposal.proposed_at;
            self.operator = operator_name(&proposal.actor);
            self.emit_event(Event::LevelRaised(level));
        }
        Ok(())
    }

    pub(super) fn change_settings(&mut self, changes: &[SettingChange]) -> CommandResult {
        let old = self.state.cluster.settings.clone();
        let new = old.with_changes(changes)?;
        if new == old {
            return Ok(Reply::Unchanged);
        }
        let texts = changes.iter().map(|SettingChange { name, value }| format!("{name} = {value}")).collect();
        if new.terms != old.terms {
            self.extend_held_terms(new.terms);
        }
        self.state.cluster.settings = new;
        self.state.cluster.settings_changed = self.state.revision;
        self.emit_event(Event::SettingsChanged(texts));
        Ok(Reply::Accepted)
    }

    pub(super) fn set_on_failure(&mut self, choice: OnFailure) -> CommandResult {
        if std::mem::replace(&mut self.state.on_failure, choice) == choice {
            return Ok(Reply::Unchanged);
        }
        self.state.cluster.settings_changed = self.state.revision;
        // The initial value at bootstrap is not reported as a change.
        if !self.state.nodes.is_empty() {
            self.emit_event(Event::SettingsChanged(vec![format!("update.on_failure = {}", choice.name())]));
        }
        Ok(Reply::Accepted)
    }

    pub(super) fn record_backup(&mut self, node: &NodeId, status: Option<&BackupStatus>) -> CommandResult {
        self.require_node(node)?;
        self.state.backups.remove(node);
        if let Some(status) = status {
            let error = status
                .error
                .clone()
                .map(|error| truncate_text(&String::from(error), limits::TEXT_BYTES).into());
            self.state.backups.insert(node.clone(), BackupStatus { error, ..status.clone() });
        }
        Ok(Reply::Accepted)
    }

    /// Until a node confirms the new terms, it may act on the old or the new ones, so evidence must use the longer.
    fn extend_held_terms(&mut self, new: LeaseTerms) {
        let nodes: Vec<_> = self.state.nodes.keys().cloned().collect();
        for node in nodes {
            self.state.nodes.update(&node, |record| record.held = longest_terms(record.held, new));
        }
    }
}

/// Terms whose lease ends no earlier than a lease under either input.
fn longest_terms(one: LeaseTerms, two: LeaseTerms) -> LeaseTerms {
    LeaseTerms {
        number: one.number.max(two.number),
        heartbeat: one.heartbeat.max(two.heartbeat),
        lease: one.lease.max(two.lease),
        kill_margin: one.kill_margin.max(two.kill_margin),
        clock_drift_pcm: one.clock_drift_pcm.max(two.clock_drift_pcm),
    }
}
