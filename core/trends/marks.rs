//! The deploys that graphs mark. They are kept here because State remembers only the last few of each service.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::units::WallMs;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

/// The oldest marks are forgotten once all marks together name more services than this.
const MAX_NAMES: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrendMark {
    pub at: WallMs,
    pub services: Vec<ServiceName>,
    pub kind: TrendMarkKind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TrendMarkKind {
    Release {
        project: GroupName,
        number: u64,
        has_failed: bool,
    },
    /// A deploy outside any project.
    Version {
        service: ServiceName,
        version: u64,
    },
}

impl TrendMark {
    fn to_key(&self) -> (WallMs, String, u64) {
        match &self.kind {
            TrendMarkKind::Release { project, number, .. } => (self.at, project.to_string(), *number),
            TrendMarkKind::Version { service, version } => (self.at, service.to_string(), *version),
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum ReceivedTrendMark {
    Known(TrendMark),
    Unknown(IgnoredAny),
}

/// Skips the kinds of marks that a later release has added.
pub(crate) fn read_known_marks<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<TrendMark>, D::Error> {
    let known = Vec::<ReceivedTrendMark>::deserialize(input)?.into_iter().filter_map(|mark| match mark {
        ReceivedTrendMark::Known(mark) => Some(mark),
        ReceivedTrendMark::Unknown(IgnoredAny) => None,
    });
    Ok(known.collect())
}

/// Oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrendMarks(pub Vec<TrendMark>);

impl TrendMarks {
    /// Returns these marks together with more. A release that either side knows to have failed stays failed.
    pub fn merge(&self, more: Vec<TrendMark>) -> Self {
        let mut merged: BTreeMap<_, _> = self.0.iter().map(|mark| (mark.to_key(), mark.clone())).collect();
        for mark in more {
            let known = merged.entry(mark.to_key()).or_insert_with(|| mark.clone());
            if matches!(mark.kind, TrendMarkKind::Release { has_failed: true, .. }) {
                known.kind = mark.kind;
            }
            if mark.services.len() > known.services.len() {
                known.services = mark.services;
            }
        }
        let mut names = 0;
        let mut kept = Vec::new();
        for mark in merged.into_values().rev() {
            names += mark.services.len().max(1);
            if names > MAX_NAMES {
                break;
            }
            kept.push(mark);
        }
        kept.reverse();
        Self(kept)
    }

    /// Lists the marks in a time that concern one of the services, or all in that time for `None`.
    pub(crate) fn select(
        &self,
        from: WallMs,
        until: WallMs,
        services: Option<&BTreeSet<&str>>,
    ) -> Vec<TrendMark> {
        let is_wanted = |mark: &TrendMark| {
            services.is_none_or(|wanted| mark.services.iter().any(|name| wanted.contains(name.as_str())))
        };
        self.0.iter().filter(|mark| (from..until).contains(&mark.at) && is_wanted(mark)).cloned().collect()
    }
}
