//! What a rollback leaves of the protection of data. An earlier `keep` would erase backups for good, and a version from
//! before the first copies and backups would end them.

use super::{MaxLoss, ServiceSpec, StatePolicy};
use crate::retention::Retention;

impl ServiceSpec {
    /// `earlier` with this spec's backups, standby copies and allowed loss. What this spec has given up of them returns.
    #[must_use]
    pub fn protect_data_of(&self, mut earlier: Self) -> Self {
        self.keep_machine_disk_in(&mut earlier);
        // A rollback must not open a site to everybody.
        if self.route.basic_auth.is_some() && earlier.labels.contains_key(crate::routes::HOST_LABEL) {
            earlier.route.basic_auth.clone_from(&self.route.basic_auth);
        }
        let now = &self.state;
        let then = earlier.state.clone();
        let is_same_kind =
            self.has_primary() == earlier.has_primary() && self.job.is_some() == earlier.job.is_some();
        if now.dir.is_none() || then.dir.is_none() || !is_same_kind {
            return earlier;
        }
        let state = &mut earlier.state;
        let has_given_up =
            now.max_loss == Some(MaxLoss::All) || (now.max_loss.is_none() && now.standby.is_none());
        if !has_given_up || then.max_loss == Some(MaxLoss::All) {
            state.max_loss = now.max_loss;
            state.standby.clone_from(&now.standby);
        }
        state.standby = state.standby.take().or_else(|| now.standby.clone());
        if state.shared_paths.is_empty() {
            state.shared_paths.clone_from(&now.shared_paths);
        }
        // A node with rules would refuse to run an operator's version with an admin's repository.
        if (self.origin.restricted || !earlier.origin.restricted) && now.backup.is_some() {
            state.backup.clone_from(&now.backup);
        }
        state.declines_backup &= now.declines_backup;
        // A snapshot command belongs to the program that it was deployed with.
        let capture = match (now.capture(), then.capture()) {
            (Some((_, new)), Some((pause, old))) if new != old => Some((pause, old)),
            (new, old) => new.or(old),
        };
        let Some((pause, snapshot)) = capture else { return earlier };
        if let Some(standby) = &mut state.standby {
            let both = now.standby.iter().chain(&then.standby);
            standby.copies = both.map(|policy| policy.copies).fold(0, u32::max);
            standby.pause = pause;
            standby.snapshot = snapshot.cloned();
        }
        if let Some(backup) = &mut state.backup {
            let written = |state: &StatePolicy| state.backup.as_ref().map(|policy| policy.retention());
            // A file without the key may have backups in the cluster's repository.
            let unwritten = (!now.declines_backup && !backup.names_repository()).then_some(Retention::ByTime);
            let own = backup.retention();
            backup.join_retentions(written(now).or(unwritten).unwrap_or(own), written(&then).unwrap_or(own));
            backup.pause = pause;
            backup.snapshot = snapshot.cloned();
        }
        earlier
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;

    #[test]
    fn a_rollback_keeps_the_protection_that_was_added_and_brings_back_what_was_removed() {
        let with =
            |keys: &str| one(&format!("{{name: db, spec: {{command: [a]}}, state: {{dir: data, {keys}}}}}"));
        let full = "copies: 2, max_loss: 5m, pause: 1s, backup: {repository: /b, keep: 100}";
        for (now, then, wanted) in [
            (full, "", full),
            ("", full, full),
            ("max_loss: all", full, full),
            (full, "copies: 1, max_loss: all, backup: {repository: /old, keep: 2}", full),
            ("backup: {repository: /b, keep: 2}", "backup: /b", "backup: /b"),
            ("backup: /b", "backup: {repository: /b, keep: 14}", "backup: /b"),
            ("", "backup: {keep: 3, exclude: [a]}", "backup: {exclude: [a]}"),
            (
                "backup: /b",
                "backup: {repository: /b, keep: 30}",
                "backup: {repository: /b, keep: 30, keep_daily: 14, keep_weekly: 8, keep_monthly: 6}",
            ),
            ("", "max_loss: all", ""),
            ("backup: /b, snapshot: [new]", "backup: /a, snapshot: [old]", "backup: /b, snapshot: [old]"),
        ] {
            assert_eq!(with(now).protect_data_of(with(then)), with(wanted), "from {now} to {then}");
        }
    }
}
