//! Sentences for the parts of an answer that both the command line and the cockpit show.

use quorate_model::units::Millis;

use crate::error::{ApiError, ErrorCode};
use crate::{FieldChange, PlanResponse, PlanStep};

impl FieldChange {
    /// Describes the change briefly, without the service's name.
    pub fn to_text(&self) -> String {
        let value = |text: &String| (!text.is_empty()).then(|| text.clone());
        let old = value(&self.old);
        let new = value(&self.new);
        quorate_model::spec::FieldChange { path: self.path.clone(), old, new }.to_string()
    }
}

impl PlanResponse {
    /// Puts actions of the client's own before those of the planner.
    pub fn prepend_actions(&mut self, actions: Vec<String>) {
        if let Some(meaning) = &mut self.meaning {
            let to_step = |text: &String| PlanStep {
                kind: "other".to_owned(),
                text: text.clone(),
                ..PlanStep::default()
            };
            meaning.steps.splice(..0, actions.iter().map(to_step));
        }
        self.actions.splice(..0, actions);
    }

    /// Describes the longest time that the plan takes if nothing fails. A plan in which something waits has no end.
    pub fn describe_worst_case(&self) -> Option<String> {
        if !self.waiting.is_empty() {
            return None;
        }
        let copying =
            if self.slots.iter().any(|slot| slot.copies_state) { ", and the time to copy state" } else { "" };
        let unit = if self.worst_case_ms? > 120_000 { 60_000 } else { 1_000 };
        Some(format!(
            "if nothing fails, it takes at most {}{copying}",
            Millis(self.worst_case_ms?.next_multiple_of(unit))
        ))
    }
}

impl ApiError {
    /// A node's refusal of a restore, which a dry run reports just as the command does.
    pub fn restore_refused(instance: &str, why: &str, is_backup_unknown: bool) -> Self {
        Self::new(
            if is_backup_unknown { ErrorCode::NotFound } else { ErrorCode::Rejected },
            format!("{instance} is not restored, and keeps its data: {why}"),
            format!("see `quorate state {instance}`"),
        )
    }
}

impl crate::ChooseDataRequest {
    /// The `action` that starts the instance on an older copy.
    pub const USE_COPY: &str = "use_copy";
    /// The `action` that starts the instance on a backup.
    pub const RESTORE: &str = "restore";
    /// The `action` that starts the instance without data.
    pub const START_EMPTY: &str = "empty";
    /// The `action` that accepts the data on which the instance runs.
    pub const KEEP_CURRENT: &str = "keep";
    /// The `action` that has a backup made now.
    pub const BACK_UP: &str = "back_up";
    /// The `action` that erases an unused volume of a stack.
    pub const ACCEPT_STEPS: &str = "accept_steps";
    pub const USE_DATABASE: &str = "use_database";
    pub const ERASE_VOLUME: &str = "erase_volume";
}

impl crate::SecretStatus {
    /// The `phase` in which the cluster has one secret.
    pub const SETTLED: &str = "settled";
    /// The `phase` in which every node uses the new secret.
    pub const SWITCHED: &str = "switched";
}
