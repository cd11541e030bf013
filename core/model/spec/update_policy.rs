//! How a new version is rolled out, and what follows if it fails. `update` reads this from a service file.

use serde::{Deserialize, Serialize};

use crate::units::Millis;

/// How a new version is rolled out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatePolicy {
    /// Instances that are replaced at a time.
    pub parallel: u32,
    /// The number of instances that get the new version first.
    pub canary: u32,
    /// For how long a new instance has to stay healthy.
    pub healthy_for: Millis,
    /// How long a new instance may take to become healthy.
    pub deadline: Millis,
    /// `None` leaves it to the cluster's setting.
    pub on_failure: Option<OnFailure>,
    /// True if an operator must promote the canaries.
    pub needs_approval: bool,
}

impl Default for UpdatePolicy {
    fn default() -> Self {
        Self {
            parallel: 1,
            canary: 1,
            healthy_for: Millis(10_000),
            deadline: Millis(300_000),
            on_failure: None,
            needs_approval: false,
        }
    }
}

/// What happens when a new version fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnFailure {
    /// Everything stays as it is until an operator acts.
    #[default]
    Hold,
    /// The last good version is restored.
    RollBack,
}

impl OnFailure {
    /// Its name in files and settings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hold => "hold",
            Self::RollBack => "roll_back",
        }
    }
}

impl std::str::FromStr for OnFailure {
    type Err = String;

    /// Also accepts the terms that Compose uses.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_lowercase().replace(['_', '-', ' '], "").as_str() {
            "hold" | "pause" => Ok(Self::Hold),
            "rollback" => Ok(Self::RollBack),
            _ => Err(format!("{text:?} is not something that can follow a failure")),
        }
    }
}
