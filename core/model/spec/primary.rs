//! The section `primary`, and the other keys that it requires.

use serde::{Deserialize, Serialize};

use super::process::parse_command;
use super::{RestartWhen, ServiceSpec, Workload};
use crate::data::MaxLoss;
use crate::document::{Field, Fields, KeyDoc, YamlMapBuilder, YamlValue, key, yaml_text, yaml_unquoted};
use crate::units::{DAY, Millis};

const AUTO_SYNC: &str = "auto";
const MAX_MEMBERS: u32 = 9;
const DEFAULT_TIMEOUT: Millis = Millis(30_000);
const DEFAULT_REBUILD_AFTER: Millis = Millis(600_000);

/// Makes one instance of a service the primary, and the others its replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PrimaryPolicy {
    /// The program and its arguments. The action is appended.
    pub hooks: Vec<String>,
    /// How many replicas have a write before it is acknowledged.
    pub sync: u32,
    /// With `sync: 0`, how far a replica may be behind the last reported offset of a lost primary, and still succeed it.
    pub max_lag: Option<u64>,
    /// True if only an operator lets another member succeed a primary that has failed.
    pub is_manual: bool,
    pub timeout: Millis,
    /// How long a member's node has to be silent before the member is rebuilt on another.
    pub rebuild_after: Millis,
    /// True for `sync: auto`: `sync` applies only while the service has a replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sync_auto: bool,
}

impl PrimaryPolicy {
    /// How many replicas confirm a write if the service has this many members.
    pub fn sync_among(&self, members: u32) -> u32 {
        if self.is_sync_auto && members == 1 { 0 } else { self.sync }
    }

    /// Only what a running instance cannot change.
    pub(super) fn instance_part(&self) -> Box<Self> {
        Box::new(Self { hooks: self.hooks.clone(), ..Self::default() })
    }

    pub(super) fn to_yaml_value(&self) -> YamlValue {
        let mut out = YamlMapBuilder::default();
        out.insert_texts("hooks", &self.hooks);
        out.insert(
            "sync",
            if self.is_sync_auto { yaml_unquoted(AUTO_SYNC) } else { yaml_unquoted(self.sync) },
        );
        out.insert_if_some("max_lag", self.max_lag.map(yaml_unquoted));
        out.insert("failover", yaml_unquoted(if self.is_manual { "by_hand" } else { "auto" }));
        out.insert("timeout", yaml_unquoted(self.timeout));
        out.insert("rebuild_after", yaml_unquoted(self.rebuild_after));
        out.into_value()
    }
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("primary", "mapping", "none", "primary: {hooks: [./hooks], sync: 1}", "Makes one instance the primary and the others its replicas, each on its own node. Needs state.dir and a native process").rank(17),
    key("primary.hooks", "list", "required", "hooks: [./hooks]", "Program that is called beside the instance with position, init, promote, follow or status"),
    key("primary.sync", "auto, or 0 to 8", "`auto`", "sync: 2", "Number of replicas that have a write before it is acknowledged. With auto it is 1, or 0 for a single member"),
    key("primary.max_lag", "number", "none", "max_lag: 1048576", "With sync: 0, how far a replica may be behind the last reported offset of a lost primary, and still be promoted"),
    key("primary.failover", "auto or by_hand", "`auto`", "failover: by_hand", "Whether a replica succeeds a failed primary by itself, or only after `quorate switchover`"),
    key("primary.timeout", "duration", "30s", "timeout: 2m", "How long one call of a hook may take"),
    key("primary.rebuild_after", "duration", "10m", "rebuild_after: 1h", "How long a replica's node has to be silent before the replica is rebuilt on a free node"),
];

impl ServiceSpec {
    /// True if the service's instances are a primary and its replicas.
    pub fn has_primary(&self) -> bool {
        self.primary.is_some()
    }

    /// The smallest number of instances with which the service can run.
    pub fn count_fewest_replicas(&self) -> u32 {
        self.primary.as_ref().map_or(1, |policy| policy.sync_among(1) + 1)
    }

    /// Finds a key that does not fit `primary`. Returns the reason and the remedy.
    pub fn find_primary_conflict(&self) -> Option<(String, &'static str)> {
        let sync = self.primary.as_ref()?.sync_among(self.replicas);
        let enough = format!("needs at least {} instances for sync: {sync}", sync + 1);
        let at_most = format!("has at most {MAX_MEMBERS} instances");
        let may_lose = self.state.max_loss.is_some_and(|loss| loss != MaxLoss::Nothing);
        let may_overlap = self.exclusive == Some(false) || self.keep_on_isolation;
        let backup = self.state.backup.as_deref();
        let conflicts = [
            (
                !matches!(self.workload, Workload::Process(_)),
                "has to be a native process",
                "write executor: process",
            ),
            (self.state.dir.is_none(), "needs a state folder", "add state: {dir: data}"),
            (self.is_on_every_node(), "needs a fixed number of instances", "write replicas: 3"),
            ((1..=sync).contains(&self.replicas), &enough, "raise replicas, or lower primary.sync"),
            (self.replicas > MAX_MEMBERS, &at_most, "lower replicas"),
            (may_lose, "never starts on older data", "remove state.max_loss"),
            (self.state.standby.is_some(), "has replicas instead of standby copies", "remove state.copies"),
            (
                backup.is_some() && self.database.is_none(),
                "and hooks of its own is backed up by the tools of its database",
                "remove state.backup",
            ),
            (
                backup.is_some_and(|policy| {
                    !policy.exclude.is_empty() || policy.snapshot.is_some() || policy.own_pause.is_some()
                }),
                "is backed up whole, and is not frozen for that",
                "remove state.snapshot, state.backup.exclude and state.backup.pause",
            ),
            (may_overlap, "is always exclusive", "remove exclusive and on_isolation"),
            (self.starts_first, "has no spare instance", "remove update.order"),
            (
                self.update.is_some_and(|it| it.parallel > 1),
                "is updated one instance at a time",
                "remove update.parallel",
            ),
            (self.restart.when != RestartWhen::Always, "is always restarted", "remove restart.policy"),
        ];
        let (_, why, remedy) = conflicts.into_iter().find(|(applies, ..)| *applies)?;
        Some((format!("a service with a primary {why}"), remedy))
    }
}

/// Adds the key `primary` to a spec, together with the keys that it implies.
pub(super) fn add_primary(
    service: &Fields<'_>,
    mut spec: ServiceSpec,
    knows_auto: bool,
) -> Option<ServiceSpec> {
    let Some(field) = service.get("primary") else { return Some(spec) };
    if service.get("job").is_some() {
        return field.report_error("a job cannot have a primary", "remove primary, or deploy a service");
    }
    spec.primary = Some(Box::new(parse_policy(&field, spec.replicas, knows_auto)?));
    if let Some((why, remedy)) = spec.find_primary_conflict() {
        return field.report_error(why, remedy);
    }
    spec.exclusive = Some(true);
    spec.state.max_loss = Some(MaxLoss::Nothing);
    Some(spec)
}

fn parse_policy(field: &Field<'_>, replicas: u32, knows_auto: bool) -> Option<PrimaryPolicy> {
    let map = field.parse_section()?;
    let hooks = map.require("hooks", "write hooks: [./hooks]")?;
    let (sync, is_sync_auto) = match map.get("sync") {
        Some(field) if field.to_yaml_value() == yaml_text(AUTO_SYNC) => (1, true),
        Some(field) => (field.parse_whole(0..=MAX_MEMBERS - 1)?, false),
        None => (u32::from(knows_auto || replicas != 1), knows_auto),
    };
    let max_lag = map.get("max_lag").and_then(|field| match sync {
        0 => field.parse_unsigned(0..=u64::MAX),
        _ => field.report_error(
            "a failover with synchronous replicas loses nothing",
            "remove max_lag, or write sync: 0",
        ),
    });
    let modes = [("auto", false), ("by_hand", true)];
    let parse_time = |key, default, longest| {
        map.get(key).map_or(Some(default), |field| field.parse_duration(Millis(100)..=longest))
    };
    Some(PrimaryPolicy {
        hooks: parse_command(&hooks)?,
        sync,
        is_sync_auto,
        max_lag,
        is_manual: map.get("failover").map_or(Some(false), |field| field.parse_choice(&modes))?,
        timeout: parse_time("timeout", DEFAULT_TIMEOUT, DAY)?,
        rebuild_after: parse_time("rebuild_after", DEFAULT_REBUILD_AFTER, Millis(365 * DAY.0))?,
    })
}
