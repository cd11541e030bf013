//! The section `state`: the folder that follows an instance, how much of it may be lost, and its standby copies.

use serde::{Deserialize, Serialize};

use super::backup::{DataBackupPolicy, is_declined, parse_backup};
use super::field_values::{MAX_PATH_BYTES, find_entry, normalize_absolute_path, normalize_relative_path};
use super::hooks::parse_hook;
use super::{Hook, MACHINE_STATE_DIR, UnitSource, UnitWorkload, Workload};
use crate::data::MaxLoss;
use crate::document::{Field, Fields, KeyDoc, YamlMapBuilder, YamlValue, key, yaml_text, yaml_unquoted};
use crate::units::{DAY, Millis};

/// The state folder of a service that has volumes and names none.
pub const DEFAULT_STATE_DIR: &str = "volumes";
const DEFAULT_INTERVAL: Millis = Millis(60_000);
const MAX_PATHS: usize = 64;
const REMEDY: &str = "write an absolute path that every node has, such as /mnt/nfs/mail";
const MAX_COPIES: u32 = 4;
const MIN_INTERVAL: Millis = Millis(100);
pub(super) const DEFAULT_PAUSE: Millis = Millis(200);
/// A backup is rare, and its freeze ends as soon as the busy files are read. Having none is worse than a long one.
const DEFAULT_BACKUP_PAUSE: Millis = Millis(60_000);
/// The longest time for which an instance is frozen for a standby copy.
pub const MAX_PAUSE: Millis = Millis(10_000);
/// With the default timings, silence proves an instance stopped this long after its grace period.
const USUAL_EVIDENCE_WAIT: Millis = Millis(6_000);

/// The folder that follows an instance from node to node, and how its data are protected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StatePolicy {
    /// The state folder, relative to the instance's own folder. `None` if the service has none.
    pub dir: Option<String>,
    /// How much of its state folder an instance may lose. `None` means the cluster's setting.
    pub max_loss: Option<MaxLoss>,
    /// How standby copies of the state folder are made, if any are.
    pub standby: Option<StandbyPolicy>,
    /// Absolute paths that every node has, so that links to them do not keep the data from moving.
    pub shared_paths: Vec<String>,
    /// What the file says about backups. `State::backup_policy_of` completes it with the cluster's settings.
    pub backup: Option<Box<DataBackupPolicy>>,
    /// True for `backup: false`, which keeps the data out of the cluster's repository.
    pub declines_backup: bool,
    /// True if the image decides whether there is a state folder. `dir` is then `None` until a node has found a `VOLUME`.
    pub from_image: bool,
}

impl StatePolicy {
    /// How a standby copy or a backup gets the folder at one moment: the longest freeze, or else the command that writes
    /// a snapshot. `None` if the service has neither copies nor backups.
    pub fn capture(&self) -> Option<(Millis, Option<&Hook>)> {
        let of_standby = self.standby.as_ref().map(|policy| (policy.pause, policy.snapshot.as_ref()));
        of_standby.or_else(|| self.backup.as_ref().map(|policy| (policy.pause, policy.snapshot.as_ref())))
    }

    /// Like [`Self::capture`], for a service that may get its backups from the cluster's setting alone.
    pub fn capture_or_default(&self) -> (Millis, Option<&Hook>) {
        self.capture().unwrap_or((DEFAULT_PAUSE, None))
    }

    /// The longest freeze for a backup. Without copies, a `state.pause` in the file can only be meant for backups.
    pub fn backup_pause(&self) -> Millis {
        let Some(policy) = &self.backup else { return DEFAULT_BACKUP_PAUSE };
        let is_meant = self.standby.is_none() && policy.pause != DEFAULT_PAUSE;
        policy.own_pause.unwrap_or(if is_meant { policy.pause } else { DEFAULT_BACKUP_PAUSE })
    }

    /// True if the file says more about the data than where they are.
    pub(super) fn has_rules(&self) -> bool {
        self.max_loss.is_some()
            || self.standby.is_some()
            || self.backup.is_some()
            || self.declines_backup
            || !self.shared_paths.is_empty()
    }

    /// Only the values that affect a running instance. The volumes of an image are in the same place with and without a
    /// state folder.
    pub(super) fn instance_part(&self) -> Self {
        Self { dir: self.dir.clone().filter(|_| !self.from_image), ..Self::default() }
    }
}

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

    fn insert_into(&self, out: &mut YamlMapBuilder) {
        out.insert_if_some("max_loss", self.max_loss.map(yaml_unquoted));
        out.insert("copies", yaml_unquoted(self.copies));
        out.insert("every", yaml_unquoted(self.every));
    }
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("state", "mapping", "none", "state: {dir: data}", "Persistent data folder, which moves with its instance").rank(11),
    key("state.dir", "path", "none", "dir: data", "Folder that holds the data, relative to the instance's folder"),
    key("state.from_image", "true or false", "false", "from_image: true", "In place of dir, for a container with keep_image_volumes: the other keys of state apply only if its image has a VOLUME").rank_last(),
    key("state.max_loss", "time or all", "the cluster's `state.max_loss`", "max_loss: all", "How much data a failover may lose. With 0s, the instance waits for the node that has its data. With a time such as 5m, it starts on a standby copy that lacks at most that span of writes. With all, it starts on another node even without data"),
    key("state.copies", "number", "0", "copies: 1", "How many other nodes keep a standby copy of each state folder, up to 4"),
    key("state.every", "time", "1m, or a quarter of `max_loss` if that is less", "every: 10s", "Time from one standby copy to the next"),
    key("state.pause", "time", "200ms", "pause: 1s", "Longest time for which the instance is frozen for a standby copy, up to 10s. A copy that needs longer is dropped"),
    key("state.snapshot", "command", "none", "snapshot: [./write-snapshot]", "Command that writes a consistent copy of the data to $QUORATE_SNAPSHOT_DIR, so that the instance is not frozen. It may take 1m, or write {command: [..], timeout: 5m}"),
    key("state.shared", "list", "none", "shared: [/mnt/nfs/mail]", "Absolute paths that every node has, such as a network file system. A link from the state folder to data anywhere else keeps the folder from being moved or copied"),
    key("state.backup", "mapping or repository", "by the cluster's `backup.repository`", "backup: /mnt/backup", "Scheduled backups of each state folder, made by restic. An instance that has no data yet starts from its newest backup. With false, none are made"),
    key("state.backup.repository", "text", "the cluster's `backup.repository`", "repository: /mnt/backup", "Where the backups go: s3:https://HOST/BUCKET, sftp:USER@HOST:/FOLDER, or a folder that every node has. Each instance gets a restic repository below it, such as db.0"),
    key("state.backup.secret", "name", "`backup`", "secret: backup", "Secret with the variable RESTIC_PASSWORD, and for S3 with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
    key("state.backup.schedule", "schedule", "`@daily`, or in the cluster's repository its `backup.schedule`", "schedule: \"30 2 * * *\"", "When a backup is made, written like the schedule of a job. Times are in UTC, unless the schedule begins with CRON_TZ=ZONE"),
    key("state.backup.keep", "number", "14", "keep: 30", "How many of the newest backups of each instance are kept, up to 500. Without any keep key, one backup of each of 24 hours, 14 days, 8 weeks and 6 months is kept too"),
    key("state.backup.keep_daily", "number", "0", "keep_daily: 7", "For how many days the last backup of the day is kept too"),
    key("state.backup.keep_weekly", "number", "0", "keep_weekly: 4", "For how many weeks the last backup of the week is kept too"),
    key("state.backup.keep_monthly", "number", "0", "keep_monthly: 12", "For how many months the last backup of the month is kept too"),
    key("state.backup.exclude", "list", "none", "exclude: [site/cache]", "Paths in the state folder that are left out. A folder is restored empty"),
    key("state.backup.from", "name", "none", "from: shop", "Restore from the backups of this other service or stack, and make none, as for a staging copy"),
    key("state.backup.pause", "time", "1m", "pause: 5m", "Longest time for which the instance is frozen for a backup, up to 10m. The freeze ends as soon as the changed files are read"),
    key("state.backup.read_only", "true or false", "false", "read_only: true", "Restore from the repository, but make and remove no backups, as in a drill"),
];

pub(super) fn parse_state(
    field: &Field<'_>,
    workload: Option<&Workload>,
    has_volumes: bool,
    has_snapshot_volume: bool,
) -> Option<StatePolicy> {
    // A scalar is shorthand for `dir`.
    if field.is_scalar() {
        return Some(StatePolicy { dir: Some(parse_state_dir(field, workload)?), ..StatePolicy::default() });
    }
    let map = field.parse_section()?;
    let rules = parse_loss_rules(&map);
    let has_valid_rules = rules.is_some();
    let (max_loss, standby) = rules.unwrap_or_default();
    if has_volumes
        && !has_snapshot_volume
        && let Some(snapshot) = map.get("snapshot")
    {
        return snapshot.report_error(
            "this container has no named volume of its own in which it could write a snapshot",
            "mount one for writing, or remove this key",
        );
    }
    let is_machine = matches!(workload, Some(Workload::Machine(_)));
    if is_machine && let Some(snapshot) = map.get("snapshot") {
        return snapshot.report_error("no command runs inside of a virtual machine", "remove this key");
    }
    let declines_backup = map.get("backup").is_some_and(|field| is_declined(&field));
    let backup = map.get("backup").filter(|_| !declines_backup).and_then(|field| {
        // With standby copies, a mistake in these two keys has been reported already.
        let (pause, snapshot) = match &standby {
            Some(policy) => (policy.pause, policy.snapshot.clone()),
            None if map.get("copies").is_some() && !has_valid_rules => (DEFAULT_PAUSE, None),
            None => parse_capture(&map)?,
        };
        parse_backup(&field, pause, snapshot).map(Box::new)
    });
    if let Some(field) = map.get("from_image")
        && field.parse_bool()?
    {
        if let Some(dir) = map.get("dir") {
            return dir.report_error(
                "with from_image, the state folder has no other name",
                "remove one of the two keys",
            );
        }
        if !has_volumes {
            return field.report_error(
                "this service keeps no VOLUME of an image",
                "add spec.keep_image_volumes: true",
            );
        }
        return Some(StatePolicy {
            max_loss,
            standby,
            backup,
            declines_backup,
            from_image: true,
            ..StatePolicy::default()
        });
    }
    let dir = match map.get("dir") {
        None if is_machine => MACHINE_STATE_DIR.to_owned(),
        None if has_volumes => DEFAULT_STATE_DIR.to_owned(),
        _ => parse_state_dir(&map.require("dir", "write dir: data")?, workload)?,
    };
    Some(StatePolicy { dir: Some(dir), max_loss, standby, backup, declines_backup, ..StatePolicy::default() })
}

fn parse_state_dir(dir: &Field<'_>, workload: Option<&Workload>) -> Option<String> {
    let text = dir.parse_text(256)?;
    if matches!(workload, Some(Workload::Machine(_))) && text != MACHINE_STATE_DIR {
        return dir.report_error(
            "the folder with the disk of a virtual machine has a fixed name",
            "remove state.dir",
        );
    }
    if matches!(workload, Some(Workload::Unit(UnitWorkload { source: UnitSource::Existing(_), .. }))) {
        return dir.report_error(
            "no folder of Quorate is given to a unit that the host has already, so there is none to copy",
            "remove state, and keep what must move with it where every node reaches it",
        );
    }
    normalize_relative_path(&text).or_else(|| {
        dir.report_error(
            format!("{text:?} leaves the instance's own folder"),
            "write a relative path without .., such as data",
        )
    })
}

pub(super) fn parse_shared_paths(service: &Fields<'_>) -> Option<Vec<String>> {
    let Some(field) = service.get("state").and_then(|state| find_entry(&state, "shared")) else {
        return Some(Vec::new());
    };
    let parse_path = |item: &Field<'_>| item.parse_with(MAX_PATH_BYTES, REMEDY, normalize_absolute_path);
    // Every item is parsed before any failure counts, so that all mistakes are reported at once.
    let paths: Vec<Option<String>> = field.parse_list(MAX_PATHS)?.iter().map(parse_path).collect();
    paths.into_iter().collect()
}

pub(super) fn state_yaml(state: &StatePolicy) -> Option<YamlValue> {
    let mut out = YamlMapBuilder::default();
    if !state.from_image {
        out.insert("dir", yaml_text(state.dir.as_ref()?));
    } else if state.has_rules() {
        out.insert_flag("from_image", true);
    } else {
        return None;
    }
    out.insert_if_some("max_loss", state.max_loss.map(|loss| yaml_text(loss.name())));
    if let Some(policy) = &state.standby {
        policy.insert_into(&mut out);
    }
    match state.capture() {
        Some((_, Some(hook))) => out.insert("snapshot", hook.to_yaml()),
        Some((DEFAULT_PAUSE, None)) if state.standby.is_none() => {}
        Some((pause, None)) => out.insert("pause", yaml_unquoted(pause)),
        None => {}
    }
    out.insert_if_some("backup", state.backup.as_ref().map(|policy| policy.to_yaml()));
    out.insert_if_some("backup", state.declines_backup.then(|| yaml_unquoted(false)));
    out.insert_texts("shared", &state.shared_paths);
    Some(out.into_value())
}

/// `state.max_loss` if it is `0s` or `all`, and the policy if the service has copies.
fn parse_loss_rules(state: &Fields<'_>) -> Option<(Option<MaxLoss>, Option<StandbyPolicy>)> {
    let (max_loss, limit) =
        state.get("max_loss").map_or(Some((None, None)), |field| parse_max_loss(&field))?;
    let copies = state.get("copies").map_or(Some(0), |field| field.parse_whole(0..=MAX_COPIES))?;
    if copies > 0 {
        return Some((max_loss, Some(parse_policy(state, copies, limit)?)));
    }
    if limit.is_some() {
        return state.get("max_loss")?.report_error(
            "a length of time needs a standby copy to fail over to",
            "add copies: 1, or write 0s to wait for the newest data, or all for a cache",
        );
    }
    if let Some(field) = state.get("every") {
        return field.report_error("this key applies only to standby copies", "add copies: 1");
    }
    match state.get("pause").or(state.get("snapshot")).filter(|_| state.get("backup").is_none()) {
        Some(field) => field.report_error(
            "this key applies only to standby copies and backups",
            "add copies: 1, or state.backup",
        ),
        None => Some((max_loss, None)),
    }
}

fn parse_max_loss(field: &Field<'_>) -> Option<(Option<MaxLoss>, Option<Millis>)> {
    let text = field.parse_text(64)?;
    if let Ok(max_loss) = text.parse() {
        return Some((Some(max_loss), None));
    }
    if !text.trim().starts_with(|first: char| first.is_ascii_digit()) {
        return field.report_error(
            format!("{text:?} is neither a length of time nor all"),
            "write 0s to wait for the newest data, 5m to accept a standby copy of that age, or all for a cache",
        );
    }
    Some((None, Some(field.parse_duration(Millis(1_000)..=Millis(30 * DAY.0))?)))
}

pub(super) fn default_interval(max_loss: Option<Millis>) -> Millis {
    max_loss.map_or(DEFAULT_INTERVAL, |limit| Millis(limit.0 / 4).min(DEFAULT_INTERVAL))
}

fn parse_policy(state: &Fields<'_>, copies: u32, max_loss: Option<Millis>) -> Option<StandbyPolicy> {
    let usual = default_interval(max_loss);
    let every = state.get("every").map_or(Some(usual), |field| field.parse_duration(MIN_INTERVAL..=DAY))?;
    if let Some(limit) = max_loss.filter(|limit| *limit <= every) {
        return state.get("every")?.report_error(
            format!("a copy every {every} cannot stay within state.max_loss, which is {limit}"),
            format!("write every: {usual}, or raise max_loss"),
        );
    }
    let (pause, snapshot) = parse_capture(state)?;
    Some(StandbyPolicy { copies, every, pause, snapshot, max_loss })
}

/// `state.pause` and `state.snapshot`.
fn parse_capture(state: &Fields<'_>) -> Option<(Millis, Option<Hook>)> {
    let snapshot = match (state.get("snapshot"), state.get("pause")) {
        (None, _) => None,
        (Some(_), Some(pause)) => {
            return pause
                .report_error("an instance with state.snapshot is not frozen", "remove one of the two keys");
        }
        (Some(field), None) if field.is_scalar() => {
            return field.report_error(
                "the command has to be a list",
                "write [program, argument], or {command: [program, argument], timeout: 5m}",
            );
        }
        (Some(field), None) => Some(parse_hook(&field)?),
    };
    let pause = state
        .get("pause")
        .map_or(Some(DEFAULT_PAUSE), |field| field.parse_duration(Millis(10)..=MAX_PAUSE))?;
    Some((pause, snapshot))
}

/// Refuses standby copies and backups for instances that never fail over to a copy.
pub(super) fn check_may_have_copies(
    service: &Fields<'_>,
    state: &StatePolicy,
    is_on_every_node: bool,
) -> Option<()> {
    let only_backs_up_database = service.get("database").is_some() && state.standby.is_none();
    let obstacles = [
        (service.get("job").is_some(), "a job"),
        (
            service.get("primary").is_some() && !only_backs_up_database,
            "a service with a primary, which replicates its data itself",
        ),
        (is_on_every_node, "a service on every node, whose instances never move"),
    ];
    let Some((_, what)) = obstacles.into_iter().find(|(applies, _)| *applies) else { return Some(()) };
    let (copies, key) =
        if state.standby.is_some() { ("standby copies", "copies") } else { ("backups", "backup") };
    service
        .get("state")?
        .report_error(format!("{copies} are not available for {what}"), format!("remove state.{key}"))
}

/// A warning if a failover would probably not use the service's copies.
pub(super) fn note_on_copies(state: &StatePolicy, claim_grace: Millis) -> Option<String> {
    let policy = state.standby.as_ref()?;
    if state.max_loss.is_some() {
        return None;
    }
    let Some(limit) = policy.max_loss else {
        return Some(
            "state.copies: without state.max_loss, the cluster's setting decides whether a failover uses a copy, \
             and its default is to wait; write how much may be lost, such as max_loss: 5m"
                .to_owned(),
        );
    };
    let needed = policy.every + claim_grace + USUAL_EVIDENCE_WAIT;
    (limit < needed).then(|| {
        format!(
            "state.max_loss: the wait for proof that an instance has stopped counts as loss, so with the default \
             timings a failover needs about {needed}, and {limit} is probably too short"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{ServiceSpec, SpecDefaults, parse_service};

    fn parse(head: &str, keys: &str) -> Result<ServiceSpec, String> {
        let text = format!("{{{head}, spec: {{command: [run]}}, state: {{dir: data, {keys}}}}}");
        parse_service(&text, &SpecDefaults::default()).map_err(|errors| errors.to_string())
    }

    #[test]
    fn the_interval_follows_the_limit_and_a_limit_below_a_failover_is_noted() {
        for (limit, every, has_note) in [("1h", 60_000, false), ("1m", 15_000, false), ("10s", 2_500, true)] {
            let spec = parse("name: db", &format!("copies: 1, max_loss: {limit}")).unwrap();
            assert_eq!(note_on_copies(&spec.state, spec.claim_grace()).is_some(), has_note, "{limit}");
            assert_eq!(spec.own_max_loss(), Some(MaxLoss::Nothing));
            assert_eq!(spec.state.standby.unwrap().every, Millis(every));
        }
    }

    #[test]
    fn the_written_form_reads_back_the_same() {
        for keys in ["copies: 2, max_loss: 90s, pause: 1s", "copies: 1, max_loss: all, snapshot: [dump, a b]"]
        {
            let spec = parse("name: db", keys).unwrap();
            assert_eq!(parse_service(&spec.to_yaml(), &SpecDefaults::default()).unwrap().state, spec.state);
        }
    }

    #[test]
    fn keys_that_cannot_work_are_refused_with_the_reason() {
        for (head, keys, words) in [
            ("name: db", "max_loss: 5m", "add copies: 1"),
            ("name: db", "every: 5s", "only to standby copies"),
            ("name: db", "copies: 1, max_loss: 5", "without its unit"),
            ("name: db", "copies: 1, max_loss: some", "neither a length of time nor all"),
            ("name: db", "copies: 1, max_loss: 1m, every: 1m", "cannot stay within"),
            ("name: db", "copies: 1, pause: 1s, snapshot: [dump]", "is not frozen"),
            ("job: db", "copies: 1", "not available for a job"),
            ("name: db, replicas: every_node", "copies: 1", "never move"),
        ] {
            let error = parse(head, keys).unwrap_err();
            assert!(error.contains(words), "{keys}: {error}");
        }
    }

    #[test]
    fn shared_paths_are_absolute_read_back_the_same_and_restart_nothing() {
        let spec = parse("name: db", "shared: [/mnt//nfs/, /srv/a b]").unwrap();
        assert_eq!(spec.state.shared_paths, ["/mnt/nfs", "/srv/a b"]);
        assert_eq!(parse_service(&spec.to_yaml(), &SpecDefaults::default()).unwrap(), spec);
        assert_eq!(parse("name: db", "shared: /mnt").unwrap().state.shared_paths, ["/mnt"]);
        assert!(parse("name: db", "shared: [pg_wal]").unwrap_err().contains("is not an absolute path"));
    }
}
