//! How the standby copies of a service are made. `standby` reads this from a service file.

use serde::{Deserialize, Serialize};

use super::hooks::Hook;
use crate::document::YamlValue;
use crate::units::Millis;

pub(super) const DEFAULT_INTERVAL: Millis = Millis(60_000);

/// How the standby copies of a service's state folders are made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StandbyPolicy {
    /// How many other nodes keep a copy of each instance's folder.
    pub copies: u32,
    /// The time from one copy to the next.
    pub every: Millis,
    /// The longest time for which the instance is frozen for a copy.
    pub pause: Millis,
    /// A command that writes a consistent copy, so that the instance need not be frozen.
    pub snapshot: Option<Hook>,
    /// `state.max_loss`, if it is a length of time.
    pub max_loss: Option<Millis>,
}

impl StandbyPolicy {
    /// A copy that is further behind than this raises an alert.
    pub fn overdue_after(&self) -> Millis {
        self.max_loss.unwrap_or(Millis(self.every.0.saturating_mul(3)).max(DEFAULT_INTERVAL))
    }

    pub(super) fn to_yaml_pairs(&self) -> Vec<(&'static str, YamlValue)> {
        let time = |time: Millis| YamlValue::Unquoted(time.to_string());
        let mut pairs = Vec::from_iter(self.max_loss.map(|limit| ("max_loss", time(limit))));
        pairs.push(("copies", YamlValue::Unquoted(self.copies.to_string())));
        pairs.push(("every", time(self.every)));
        pairs.push(match &self.snapshot {
            Some(hook) => ("snapshot", hook.to_yaml()),
            None => ("pause", time(self.pause)),
        });
        pairs
    }
}
