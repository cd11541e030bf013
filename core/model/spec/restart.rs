//! The section `restart`: whether an instance restarts after an exit, after what delay, and when it moves instead.

use serde::{Deserialize, Serialize};

use super::field_values::parse_duration_range;
use crate::document::{Field, Fields, KeyDoc, YamlMapBuilder, YamlValue, key, yaml_text, yaml_unquoted};
use crate::units::{DAY, Millis};

const POLICY_NAMES: [(&str, RestartWhen); 3] =
    [("always", RestartWhen::Always), ("on_failure", RestartWhen::OnFailure), ("never", RestartWhen::Never)];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestartWhen {
    Always,
    OnFailure,
    Never,
}

impl RestartWhen {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::OnFailure => "on_failure",
            Self::Never => "never",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestartPolicy {
    pub when: RestartWhen,
    /// The delay before the first restart. It doubles with each further restart.
    pub backoff_min: Millis,
    /// The longest delay. After a run of at least this length, the delay is `backoff_min` again.
    pub backoff_max: Millis,
    /// `None` if the file leaves this to the default rule.
    pub move_after: Option<MoveAfter>,
}

/// `restart.move_after`: the number of failures in a row after which an instance leaves its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MoveAfter(pub(super) u32);

impl MoveAfter {
    /// The instance stays on its node, however often it fails.
    pub const NEVER: Self = Self(0);
    pub const DEFAULT: Self = Self(5);
    /// The highest number that a file may name.
    pub const MAX_FAILURES: u32 = 100;
    /// A fault that lasts, such as a stopped engine, counts as one more failure after each of these periods.
    pub const FAILURE_PERIOD: Millis = Millis(2_000);

    /// The number of failures; `None` for never.
    pub fn failures(self) -> Option<u32> {
        (self != Self::NEVER).then_some(self.0)
    }

    /// How long a fault that lasts is tolerated; `None` for ever.
    pub fn patience(self) -> Option<Millis> {
        self.failures().map(|failures| Millis(Self::FAILURE_PERIOD.0 * u64::from(failures - 1)))
    }
}

impl RestartPolicy {
    pub const DEFAULT: Self = Self {
        when: RestartWhen::Always,
        backoff_min: Millis(1_000),
        backoff_max: Millis(60_000),
        move_after: None,
    };

    /// The delay before the next restart, after `restarts` earlier ones and a last run of length `ran`. It doubles each
    /// time, and is `backoff_min` again after a run of at least `backoff_max`.
    pub fn restart_delay(&self, restarts: u32, ran: Millis) -> Millis {
        let doublings = if ran >= self.backoff_max { 0 } else { restarts.min(32) };
        Millis(self.backoff_min.0.saturating_mul(1 << doublings).min(self.backoff_max.0))
    }

    /// Only the values that affect a running instance.
    pub(super) fn instance_part(self) -> Self {
        Self {
            when: self.when,
            backoff_min: self.backoff_min,
            backoff_max: self.backoff_max,
            ..Self::DEFAULT
        }
    }
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("restart", "mapping", "none", "restart: {policy: on_failure, backoff: 1s..60s}", "Whether and when an instance is restarted after it exits").rank(20),
    key("restart.policy", "always, on_failure or never", "`always`", "policy: on_failure", "When to restart an instance that has exited"),
    key("restart.backoff", "SHORTEST..LONGEST", "`1s..60s`", "backoff: 1s..60s", "Delay before a restart. It starts at the first value and doubles up to the second"),
    key("restart.move_after", "number or never", "5", "move_after: 1", "The number of failures in a row after which an instance moves to another node. A stopped engine or a dead link counts as one failure every 2 seconds. Without this key, it also moves if one restart does not cure a failed health check"),
];

pub(super) fn parse_restart_policy(map: &Fields<'_>) -> Option<RestartPolicy> {
    let defaults = RestartPolicy::DEFAULT;
    let Some(field) = map.get("restart") else { return Some(defaults) };
    // Accept the policy alone, as in Compose.
    if field.is_scalar() {
        let others = [("unless_stopped", RestartWhen::Always), ("no", RestartWhen::Never)];
        let when = field.parse_choice(&[&POLICY_NAMES[..], &others].concat())?;
        return Some(RestartPolicy { when, ..defaults });
    }
    let map = field.parse_section()?;
    let when = map.get("policy").map_or(Some(defaults.when), |field| field.parse_choice(&POLICY_NAMES));
    let remedy = "write the shortest and the longest wait, such as 1s..60s, from 10ms to 1d";
    let backoff = map.get("backoff").map_or(Some((defaults.backoff_min, defaults.backoff_max)), |field| {
        field.parse_with(64, remedy, |text| parse_duration_range(text, Millis(10)..=DAY))
    });
    let move_after = map.get("move_after").map_or(Some(None), |field| parse_move_after(&field).map(Some));
    let (backoff_min, backoff_max) = backoff?;
    Some(RestartPolicy { when: when?, backoff_min, backoff_max, move_after: move_after? })
}

fn parse_move_after(field: &Field<'_>) -> Option<MoveAfter> {
    let remedy = format!("write a number of failures from 1 to {}, or never", MoveAfter::MAX_FAILURES);
    field.parse_with(16, &remedy, |text| match text.trim().parse() {
        Ok(failures @ 1..=MoveAfter::MAX_FAILURES) => Ok(MoveAfter(failures)),
        _ if text.trim().eq_ignore_ascii_case("never") => Ok(MoveAfter::NEVER),
        _ => Err(format!("{text:?} is not a number of failures")),
    })
}

pub(super) fn restart_yaml(restart: RestartPolicy) -> YamlValue {
    let backoff = format!("{}..{}", restart.backoff_min, restart.backoff_max);
    let mut out = YamlMapBuilder::default();
    out.insert("policy", yaml_text(restart.when.name()));
    out.insert("backoff", yaml_unquoted(backoff));
    let failures =
        restart.move_after.map(|it| it.failures().map_or_else(|| "never".to_owned(), |n| n.to_string()));
    out.insert_if_some("move_after", failures.map(yaml_unquoted));
    out.into_value()
}
