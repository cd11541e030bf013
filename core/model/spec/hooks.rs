//! `before_start` and `after_stop`: commands that run before and after an instance's program, as part of the same run.

use serde::{Deserialize, Serialize};

use crate::document::{YamlValue, yaml_text_list};
use crate::observation::ExitReason;
use crate::units::{BootMs, Millis};

/// The commands around an instance's program.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hooks {
    /// Each has to succeed, in this order, before the program starts.
    pub before_start: Vec<Hook>,
    /// These run in order once the program's processes are gone.
    pub after_stop: Vec<Hook>,
}

/// One command of [`Hooks`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hook {
    /// Program and arguments.
    pub command: Vec<String>,
    /// The command is killed after this long.
    pub timeout: Millis,
}

/// The hook that a run is executing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookStep {
    /// The hook's position in its list.
    pub index: usize,
    /// When its timeout expires.
    pub kill_at: BootMs,
    /// During `after_stop`: how the program ended, or why it did not start. `None` during `before_start`.
    pub outcome: Option<Result<ExitReason, String>>,
}

impl Hook {
    pub(super) fn to_yaml(&self) -> YamlValue {
        YamlValue::Map(vec![
            ("command".to_owned(), yaml_text_list(&self.command)),
            ("timeout".to_owned(), YamlValue::Unquoted(self.timeout.to_string())),
        ])
    }
}

impl Hooks {
    /// The hook of a step, with its key in the service file.
    pub fn find_hook(&self, step: &HookStep) -> Option<(String, &Hook)> {
        let (key, hooks) = self.by_key()[usize::from(step.outcome.is_some())];
        Some((format!("{key}[{}]", step.index), hooks.get(step.index)?))
    }

    /// The longest time that `before_start` may take.
    pub fn max_time_before(&self) -> Millis {
        Millis(self.before_start.iter().map(|hook| hook.timeout.0).sum())
    }

    /// The longest time that `after_stop` may take.
    pub fn max_time_after(&self) -> Millis {
        Millis(self.after_stop.iter().map(|hook| hook.timeout.0).sum())
    }

    pub(super) fn by_key(&self) -> [(&'static str, &[Hook]); 2] {
        [("before_start", &self.before_start), ("after_stop", &self.after_stop)]
    }

    pub(super) fn to_yaml_pairs(&self) -> impl Iterator<Item = (String, YamlValue)> {
        let used = self.by_key().into_iter().filter(|(_, hooks)| !hooks.is_empty());
        used.map(move |(key, hooks)| {
            (key.to_owned(), YamlValue::List(hooks.iter().map(Hook::to_yaml).collect()))
        })
    }
}
