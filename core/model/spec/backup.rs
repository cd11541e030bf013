//! The section `state.backup`: the restic repository that gets backups of each state folder, when, and how many stay.

use serde::{Deserialize, Serialize};

use super::Hook;
use super::field_values::{MAX_PATH_BYTES, is_default, normalize_absolute_path, normalize_relative_path};
use crate::document::{Field, YamlMapBuilder, YamlValue, yaml_text, yaml_unquoted};
use crate::ids::{AssetName, ServiceName, SlotId};
use crate::job::{Timetable, check_schedule};
use crate::retention::{BackupCalendar, DEFAULT_CALENDAR, DEFAULT_KEEP, Retention};
use crate::units::{Millis, WallMs};

/// State lists the backups of each instance, so their number is limited.
pub const MAX_KEPT_BACKUPS: u32 = 500;
/// The longest time for which an instance is ever frozen.
pub const MAX_BACKUP_PAUSE: Millis = Millis(600_000);
const MAX_EXCLUDES: usize = 64;
/// Marks a file whose `keep` keys name the very numbers that are stored for a file without any. The last backup of the
/// newest day stays anyway, so every release keeps the same backups with this calendar as without one.
const WRITTEN_DEFAULT: BackupCalendar = BackupCalendar { daily: 1, weekly: 0, monthly: 0 };
pub const DEFAULT_BACKUP_SCHEDULE: &str = "@daily";
/// The secret of the cluster's repository, and of every service that names no other.
pub const BACKUP_SECRET: &str = "backup";
const REPOSITORY_REMEDY: &str = "write s3:https://HOST/BUCKET, sftp:USER@HOST:/FOLDER, or an absolute path";

/// How the backups of a service's state folders are made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataBackupPolicy {
    /// Where the repositories of the instances are, in restic's notation. Empty if a file leaves that to the cluster.
    pub repository: String,
    /// The configuration whose variables hold the password and the keys.
    pub secret: AssetName,
    /// Empty if a file leaves both this and the repository to the cluster.
    pub schedule: String,
    /// How many of the newest backups stay. Read it through [`Self::retention`].
    pub keep: u32,
    /// `state.pause`. See [`super::StatePolicy::backup_pause`].
    pub pause: Millis,
    /// A command that writes a consistent copy, so that the instance need not be frozen.
    pub snapshot: Option<Hook>,
    /// True if the service restores from the repository and never writes to it, as in a drill.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// `state.backup.pause`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub own_pause: Option<Millis>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub calendar: BackupCalendar,
    /// Paths in the state folder whose contents are left out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exclude: Vec<String>,
    /// The service or stack whose backups are read in place of its own.
    #[serde(default, skip_serializing_if = "is_default")]
    pub from: Option<ServiceName>,
    /// True for an operator's service in the cluster's repository. Its backups lie apart, so that taking the name of
    /// an admin's former service gives no access to its data. No file sets this.
    #[serde(skip)]
    pub is_of_operator: bool,
}

impl DataBackupPolicy {
    /// What a file without the key `backup` stands for, given [`super::StatePolicy::capture_or_default`].
    pub fn unwritten((pause, snapshot): (Millis, Option<&Hook>)) -> Option<Self> {
        Some(Self {
            repository: String::new(),
            secret: BACKUP_SECRET.parse().ok()?,
            schedule: String::new(),
            keep: DEFAULT_KEEP,
            pause,
            snapshot: snapshot.cloned(),
            read_only: false,
            own_pause: None,
            calendar: BackupCalendar::default(),
            exclude: Vec::new(),
            from: None,
            is_of_operator: false,
        })
    }

    /// Releases before 0.14 stored a file without `keep` keys just like one with `keep: 14`. Both get the default, which
    /// keeps the newest 14 backups too.
    pub fn retention(&self) -> Retention {
        if self.keep == DEFAULT_KEEP && is_default(&self.calendar) {
            return Retention::ByTime;
        }
        Retention::ByKeys { newest: self.keep, calendar: self.calendar }
    }

    /// Sets the `keep` keys for a rollback from the retention `now` to `earlier`, so that it erases no backups.
    pub(super) fn join_retentions(&mut self, now: Retention, earlier: Retention) {
        let list_counts = |retention| match retention {
            Retention::ByTime => (DEFAULT_KEEP, DEFAULT_CALENDAR),
            Retention::ByKeys { newest, calendar } => (newest, calendar),
        };
        let [(keep, calendar), (earlier_keep, earlier_calendar)] = [now, earlier].map(list_counts);
        let joined = (keep.max(earlier_keep), calendar.join(earlier_calendar));
        let is_by_time =
            [now, earlier].contains(&Retention::ByTime) && joined == list_counts(Retention::ByTime);
        (self.keep, self.calendar) =
            if is_by_time { (DEFAULT_KEEP, BackupCalendar::default()) } else { joined };
    }

    /// True if it can reach nothing but the service's own backups in the cluster's repository.
    pub fn is_confined(&self) -> bool {
        !self.names_repository() && self.from.is_none() && self.secret.as_str() == BACKUP_SECRET
    }

    pub fn names_repository(&self) -> bool {
        !self.repository.is_empty()
    }

    /// Each instance has a repository of its own. Services that share a bucket then never wait for one another's locks,
    /// never create the same repository at once, and cannot prune one another's backups.
    pub fn repository_of(&self, slot: &SlotId) -> String {
        let own = &slot.service;
        let name = match &self.from {
            Some(other) => own.as_str().replacen(own.stack_name(), other.stack_name(), 1),
            None => own.to_string(),
        };
        let folder = if self.is_of_operator { "/operators" } else { "" };
        format!("{}{folder}/{name}.{}", self.repository, slot.ordinal)
    }

    /// The first scheduled time after this one.
    pub fn next_after(&self, at: WallMs) -> Option<WallMs> {
        Timetable::of_schedule(&self.schedule).next_after(at)
    }

    pub(super) fn to_yaml(&self) -> YamlValue {
        let mut out = YamlMapBuilder::default();
        out.insert_if_some("repository", self.names_repository().then(|| yaml_text(&self.repository)));
        out.insert("secret", yaml_text(&self.secret));
        out.insert_if_some("schedule", (!self.schedule.is_empty()).then(|| yaml_text(&self.schedule)));
        out.insert_if_some("keep", (self.retention() != Retention::ByTime).then(|| yaml_unquoted(self.keep)));
        out.insert_if_some("pause", self.own_pause.map(yaml_unquoted));
        out.insert_flag("read_only", self.read_only);
        let is_mark = (self.keep, self.calendar) == (DEFAULT_KEEP, WRITTEN_DEFAULT);
        let BackupCalendar { daily, weekly, monthly } =
            if is_mark { BackupCalendar::default() } else { self.calendar };
        for (key, count) in [("keep_daily", daily), ("keep_weekly", weekly), ("keep_monthly", monthly)] {
            out.insert_if_some(key, (count > 0).then(|| yaml_unquoted(count)));
        }
        out.insert_texts("exclude", &self.exclude);
        out.insert_if_some("from", self.from.as_ref().map(yaml_text));
        out.into_value()
    }
}

/// True for `backup: false`.
pub(super) fn is_declined(field: &Field<'_>) -> bool {
    let is_false = |text: String| ["false", "no", "off"].contains(&text.to_lowercase().as_str());
    field.is_scalar() && field.parse_text(MAX_PATH_BYTES).is_some_and(is_false)
}

/// A scalar is shorthand for `repository`. `pause` and `snapshot` are those of the section `state`.
pub(super) fn parse_backup(
    field: &Field<'_>,
    pause: Millis,
    snapshot: Option<Hook>,
) -> Option<DataBackupPolicy> {
    let map = if field.is_scalar() { None } else { Some(field.parse_section()?) };
    let find = |key: &str| map.as_ref()?.get(key);
    let repository = match &map {
        Some(map) => map.get("repository"),
        None => Some(field.clone()),
    };
    let names_repository = repository.is_some();
    let repository = match repository {
        Some(field) => field.parse_with(MAX_PATH_BYTES, REPOSITORY_REMEDY, parse_repository),
        None => Some(String::new()),
    };
    let secret = match find("secret") {
        Some(field) => {
            field.parse_with(256, "name a secret that has RESTIC_PASSWORD", str::parse::<AssetName>)
        }
        None => BACKUP_SECRET.parse().ok(),
    };
    let schedule = match find("schedule") {
        Some(field) => {
            field.parse_with(256, "write \"30 2 * * *\", \"@daily\" or \"@every 6h\"", parse_backup_schedule)
        }
        None if names_repository => Some(DEFAULT_BACKUP_SCHEDULE.to_owned()),
        None => Some(String::new()),
    };
    let keep = find("keep").map_or(Some(DEFAULT_KEEP), |field| field.parse_whole(1..=MAX_KEPT_BACKUPS));
    let read_only = find("read_only").map_or(Some(false), |field| field.parse_bool());
    let own_pause = find("pause")
        .map_or(Some(None), |field| field.parse_duration(Millis(10)..=MAX_BACKUP_PAUSE).map(Some));
    let count = |key| find(key).and_then(|field| field.parse_whole(0..=MAX_KEPT_BACKUPS)).unwrap_or(0);
    let calendar = BackupCalendar {
        daily: count("keep_daily"),
        weekly: count("keep_weekly"),
        monthly: count("keep_monthly"),
    };
    if keep? + calendar.daily + calendar.weekly + calendar.monthly > MAX_KEPT_BACKUPS {
        return field
            .report_error(format!("more than {MAX_KEPT_BACKUPS} backups would be kept"), "keep fewer");
    }
    let has_keys =
        ["keep", "keep_daily", "keep_weekly", "keep_monthly"].into_iter().any(|key| find(key).is_some());
    let calendar =
        if has_keys && keep? == DEFAULT_KEEP && is_default(&calendar) { WRITTEN_DEFAULT } else { calendar };
    let excluded = find("exclude").and_then(|field| field.parse_list(MAX_EXCLUDES)).unwrap_or_default();
    let from: Option<ServiceName> =
        find("from").and_then(|field| field.parse_with(256, "name a service or a stack", str::parse));
    Some(DataBackupPolicy {
        repository: repository?,
        secret: secret?,
        schedule: schedule?,
        keep: keep?,
        pause,
        snapshot,
        read_only: read_only? || from.is_some(),
        calendar,
        exclude: excluded.iter().filter_map(parse_excluded).collect(),
        from,
        own_pause: own_pause?,
        is_of_operator: false,
    })
}

fn parse_excluded(field: &Field<'_>) -> Option<String> {
    field.parse_with(MAX_PATH_BYTES, "write a path in the state folder, such as site/cache", |text| {
        let path = normalize_relative_path(text).filter(|path| !path.contains(['*', '?']));
        path.ok_or("this is not a relative path without wildcards")
    })
}

pub fn parse_backup_schedule(text: &str) -> Result<String, String> {
    check_schedule(text, "UTC")?;
    let timetable = Timetable::of_schedule(text);
    if timetable.times_after(WallMs(0)).nth(1).is_none() {
        return Err(format!("{text:?} comes only once, and backups have to recur"));
    }
    Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// The errors do not quote the text, because it may contain a password.
pub fn parse_repository(text: &str) -> Result<String, String> {
    if text.starts_with('/') {
        return normalize_absolute_path(text);
    }
    let text = text.trim_end_matches('/');
    let (kind, rest) = text.split_once(':').unwrap_or_default();
    let place =
        ["https://", "http://", "//"].iter().find_map(|scheme| rest.strip_prefix(scheme)).unwrap_or(rest);
    let (authority, path) = match kind {
        "sftp" if place == rest => place.split_once(':').unwrap_or_default(),
        "s3" | "sftp" => place.split_once('/').unwrap_or_default(),
        _ => return Err("this is neither an S3 bucket, an SFTP server nor a folder".to_owned()),
    };
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let port = host.rsplit_once(':').filter(|_| !host.ends_with(']')).map(|(_, port)| port);
    let has_bad_port = port.is_some_and(|port| port.parse::<u16>().is_err());
    // A slash in a secret key ends the authority early.
    if user.contains(':') || (kind == "s3" && !user.is_empty()) || (has_bad_port && path.contains('@')) {
        return Err("everybody who reads the service would see these credentials; put them into the secret"
            .to_owned());
    }
    if text.starts_with("s3://") && !host.contains(['.', ':']) {
        return Err("restic would take the name after s3:// for the server, not for the bucket".to_owned());
    }
    // ssh would take a leading dash for an option. restic removes brackets, and may split the address at any `@`.
    let is_plain = !text.contains(|it: char| it.is_whitespace() || it.is_control() || "?#".contains(it));
    if [host, path].contains(&"")
        || has_bad_port
        || !is_plain
        || place.split(['@', '[']).any(|it| it.starts_with('-'))
    {
        return Err("this does not name a host and a bucket or folder on it".to_owned());
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use crate::spec::{ServiceSpec, SpecDefaults, parse_service};

    fn parse(head: &str, keys: &str) -> Result<ServiceSpec, String> {
        let text = format!("{{{head}, spec: {{command: [run]}}, state: {{dir: data, {keys}}}}}");
        parse_service(&text, &SpecDefaults::default()).map_err(|errors| errors.to_string())
    }

    #[test]
    fn any_keep_key_replaces_the_default_even_if_it_names_the_default_number() {
        let hours = Vec::from_iter((0..100).rev().map(|hour| super::WallMs(hour * 3_600_000)));
        let count_kept = |keys: &str| {
            let policy = parse("name: db", &format!("backup: {{{keys}}}")).unwrap().state.backup.unwrap();
            policy.retention().select_by_dates(&hours).len()
        };
        let counts =
            ["repository: /b", "keep: 14", "keep_weekly: 0", "keep: 3", "keep_daily: 3"].map(count_kept);
        assert_eq!(counts, [28, 14, 14, 3, 15]);
    }

    #[test]
    fn the_written_form_reads_back_the_same_and_restarts_nothing() {
        let plain = parse("name: db", "max_loss: 0s").unwrap();
        for keys in [
            "backup: /mnt/backup/",
            "backup: {exclude: [cache]}",
            "backup: {keep: 14}",
            "backup: {keep: 3, keep_daily: 1}",
            "backup: {schedule: '@hourly'}",
            "backup: {repository: /b, from: live, keep_daily: 7, keep_monthly: 6, exclude: [a/b]}",
            "backup: {repository: /b, read_only: true, pause: 2m}",
            "backup: 's3:https://s3.example.org/bucket', pause: 1s",
            "backup: 'sftp://ann@host:2222//srv/restic', snapshot: [dump]",
            "backup: 'sftp://ann@[::1]:22//srv/my-shop'",
            "copies: 1, pause: 2s, backup: {repository: 'sftp:ann@host:/srv', secret: b, schedule: '@every 1h', keep: 3}",
        ] {
            let spec = parse("name: db", keys).unwrap();
            assert!(
                spec.state.backup.is_some() && spec.state.instance_part() == plain.state.instance_part(),
                "{keys}"
            );
            assert_eq!(parse_service(&spec.to_yaml(), &SpecDefaults::default()).unwrap().state, spec.state);
        }
        let policy = parse("name: db", "backup: /mnt/backup/").unwrap().state.backup.unwrap();
        assert_eq!(policy.repository_of(&"db/2".parse().unwrap()), "/mnt/backup/db.2");
    }

    #[test]
    fn a_backup_that_cannot_work_is_refused_with_the_reason() {
        for (head, keys, words) in [
            ("name: db", "backup: backups", "neither an S3 bucket"),
            ("name: db", "backup: 'rclone:remote:path'", "neither an S3 bucket"),
            ("name: db", "backup: 's3:https://host'", "does not name a host and a bucket"),
            ("name: db", "backup: 'sftp:-v:/srv'", "does not name a host"),
            ("name: db", "backup: 'sftp://[-v]/srv'", "does not name a host"),
            ("name: db", "backup: 'sftp:ann@example@-v@host:/srv'", "does not name a host"),
            ("name: db", "backup: 's3:https://key:word@host/bucket'", "put them into the secret"),
            ("name: db", "backup: 's3:https://key:ab/cd@host/bucket'", "put them into the secret"),
            ("name: db", "backup: 's3://my-bucket/shop'", "for the server"),
            ("name: db", "backup: 's3:https:/host/bucket'", "does not name a host"),
            ("name: db", "backup: {repository: /b, schedule: '@at 2030-01-01 09:00'}", "only once"),
            ("job: db", "backup: /b", "not available for a job"),
        ] {
            let error = parse(head, keys).unwrap_err();
            assert!(error.contains(words), "{keys}: {error}");
        }
    }
}
