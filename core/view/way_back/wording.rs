//! The one wording of a way back.

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::job::format_utc;
use quorate_model::units::{Millis, WallMs};

use super::{
    DataDoubt, DatabaseFate, LeftBehindData, OfferedBackup, PlannedData, PlannedDatabase, PlannedLoss,
    PlannedRun, PlannedSource, ReleaseOfData, WayBackKind, WayBackPlan,
};

/// A list names this many items, and only counts the rest. The JSON has all of them.
const MAX_LISTED: usize = 20;

/// One sentence of a plan, without its full stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WayBackLine {
    pub text: String,
    /// True if it concerns writes or steps that will be missing.
    pub warns: bool,
}

fn join_some(items: &[String]) -> String {
    let named = items[..items.len().min(MAX_LISTED)].join(", ");
    match items.len().saturating_sub(MAX_LISTED) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

fn name_data(owner: &SlotId, path: Option<&String>) -> String {
    path.map_or_else(|| owner.to_string(), |path| format!("{path} of {owner}"))
}

fn locate(node: Option<&NodeId>) -> String {
    node.map(|node| format!(" on {node}")).unwrap_or_default()
}

/// People get whole seconds, rounded so that the sentence stays true.
fn format_start(at: WallMs) -> String {
    format_utc(WallMs(at.0 / 1_000 * 1_000))
}

fn format_end(at: WallMs) -> String {
    format_utc(WallMs(at.0.div_ceil(1_000).saturating_mul(1_000)))
}

impl WayBackPlan {
    pub fn describe(&self) -> Vec<WayBackLine> {
        let inform = |text| WayBackLine { text, warns: false };
        let warn = |text| WayBackLine { text, warns: true };
        let is_plain =
            |data: &&PlannedData| data.source == PlannedSource::Newest && data.instead_of.is_none();
        let mut lines = Vec::from_iter(self.describe_runs().map(inform));
        lines.extend(self.data.iter().filter(|data| !is_plain(data)).map(|data| warn(data.describe())));
        if self.kind == WayBackKind::Rebuild && self.data.iter().any(|it| it.is_database()) {
            let text = "the copy of a project's database in its server's own backup is put aside, not erased; `quorate state \
                        PROJECT` will list it";
            lines.push(inform(text.to_owned()));
        }
        let has_exception = |data: &PlannedData| {
            data.path.is_none()
                && self.data.iter().any(|other| other.owner == data.owner && !is_plain(&other))
        };
        let newest = Vec::from_iter(self.data.iter().filter(is_plain).map(|data| {
            let rest = if has_exception(data) { "the rest of " } else { "" };
            format!("{rest}{}", name_data(&data.owner, data.path.as_ref()))
        }));
        if !newest.is_empty() {
            lines.push(inform(format!("the newest data stay in use for {}", join_some(&newest))));
        }
        // The restore of a server has a line for each of its databases already.
        let is_news = |database: &&PlannedDatabase| {
            (self.kind, database.fate) != (WayBackKind::Restore, DatabaseFate::WithServer)
                || !database.borrowers.is_empty()
        };
        lines.extend(self.databases.iter().filter(is_news).map(PlannedDatabase::describe));
        lines.extend(self.left_behind.iter().map(|left| warn(left.describe())));
        if let Some(loss) = &self.loss {
            lines.extend(self.describe_loss(loss).map(warn));
            lines.extend(loss.undo.as_ref().map(|undo| inform(format!("to undo this afterwards: {undo}"))));
        }
        lines.extend(self.offered_backup.as_ref().map(|offer| inform(offer.describe())));
        lines.extend(self.release_of_data.map(ReleaseOfData::describe));
        for mismatch in &self.step_mismatches {
            lines.push(warn(mismatch.describe(&format!("afterwards, {}", mismatch.name_data()))));
            lines.extend(mismatch.describe_ways().into_iter().map(inform));
        }
        lines
    }

    fn describe_loss(&self, loss: &PlannedLoss) -> Option<String> {
        let span = Millis(loss.span_ms?.0.div_ceil(1_000) * 1_000).format_rounded();
        self.data.iter().find_map(|data| data.backup)?;
        let origin = match loss.backup_before_release {
            Some(number) => format!("release {number} took that backup before it changed anything"),
            None => "no release took that backup, so it may be much older than the change that you undo"
                .to_owned(),
        };
        Some(format!("this loses the writes of the last {span}, and all until the project stops; {origin}"))
    }

    fn describe_runs(&self) -> Option<String> {
        let is_rollback = matches!(self.kind, WayBackKind::Rollback | WayBackKind::RollbackWithData);
        let steps = if is_rollback { ", and no step is repeated" } else { "" };
        match &self.runs[..] {
            [] => None,
            [PlannedRun { name, release: Some(number), .. }] => {
                Some(format!("{name} will run release {number}{steps}"))
            }
            [PlannedRun { name, version: Some(version), .. }] => {
                Some(format!("{name} will run version {version} again"))
            }
            [_] if !matches!(self.kind, WayBackKind::Recovery | WayBackKind::Rebuild) => None,
            runs => {
                let name_run = |run: &PlannedRun| match run.release {
                    Some(number) => format!("{} (release {number})", run.name),
                    None => run.name.clone(),
                };
                Some(format!(
                    "the cluster will run {}",
                    join_some(&Vec::from_iter(runs.iter().map(name_run)))
                ))
            }
        }
    }
}

impl PlannedData {
    /// The sentence for data other than those that simply stay.
    pub fn describe(&self) -> String {
        let Self { owner, path, node, .. } = self;
        let place = locate(node.as_ref());
        let source = match self.source {
            PlannedSource::Newest => {
                let abandoned = self.instead_of.as_deref().unwrap_or_default();
                let kept = path.as_deref().unwrap_or_default();
                return format!(
                    "{owner} keeps its newest data in {kept}{place}, and does not return to {abandoned}"
                );
            }
            PlannedSource::Unknown => {
                let why =
                    self.doubt.as_ref().map(|doubt| doubt.describe(owner, node.as_ref())).unwrap_or_default();
                let data = name_data(owner, path.as_ref());
                return match self.doubt {
                    Some(DataDoubt::UnreadRepository) => format!("{data} {why}"),
                    _ => format!("it is not known which data {data} will get: {why}"),
                };
            }
            PlannedSource::Empty => return format!("{owner} will start on an empty folder"),
            PlannedSource::Backup => {
                self.backup.map_or_else(|| "a backup".to_owned(), |id| format!("the backup {id}"))
            }
            PlannedSource::StandbyCopy => format!("the standby copy{place}"),
            PlannedSource::OlderCopy => format!("the older copy{place}"),
        };
        let part = path.as_ref().map(|path| format!(" for {path}")).unwrap_or_default();
        let moment = match (self.earliest.map(format_start), self.latest.map(format_end)) {
            (Some(start), Some(end)) => format!(", with every write before {start} and none after {end}"),
            (Some(start), None) => format!(", with every write before {start} and perhaps later ones"),
            (None, Some(end)) => format!(", with no write after {end}"),
            (None, None) => ", whose age is not known".to_owned(),
        };
        format!("{owner} will start on {source}{part}{moment}")
    }
}

impl OfferedBackup {
    fn describe(&self) -> String {
        let Self { backup, command, .. } = self;
        let time = self.earliest.map(|at| format!(" of {}", format_start(at))).unwrap_or_default();
        format!(
            "the data keep what later steps have done; to return to the backup {backup}{time} too: {command}"
        )
    }
}

impl ReleaseOfData {
    fn describe(self) -> WayBackLine {
        let text = match self {
            Self::Deployable(number) => {
                format!("these data are of release {number}; to bring that release along, add --with-release")
            }
            Self::ImagesLost(number) => format!(
                "these data are of release {number}, whose built images were probably lost with the old hosts; to run \
                 that code, deploy its commit again"
            ),
            Self::Forgotten => {
                "the release of these data can no longer be deployed; to run that code, deploy its file again"
                    .to_owned()
            }
        };
        WayBackLine { text, warns: !matches!(self, Self::Deployable(_)) }
    }
}

impl DataDoubt {
    fn describe(&self, owner: &SlotId, node: Option<&NodeId>) -> String {
        match self {
            Self::NewestOutOfReach => {
                format!("the newest are out of reach; `quorate state {owner}` shows the choices")
            }
            Self::Election => "its remaining members have to elect a primary".to_owned(),
            Self::Unreported => {
                let last =
                    node.map(|node| format!(", and they were last recorded on {node}")).unwrap_or_default();
                format!("the nodes have yet to report what they have{last}")
            }
            Self::OpenChoice => "an earlier choice of other data is still in progress".to_owned(),
            Self::FolderOfCopy => {
                "it goes back with the copy only if a restore has replaced it since".to_owned()
            }
            Self::UnreadRepository => {
                "will start on the newest backup that its node finds in the repository".to_owned()
            }
            Self::NoBackup(why) => format!("it will wait for a choice, because {why}"),
        }
    }
}

impl LeftBehindData {
    fn describe(&self) -> String {
        let data = name_data(&self.owner, self.path.as_ref());
        let place = locate(self.node.as_ref());
        match self.since {
            Some(since) => format!("left behind{place}: the writes to {data} since {}", format_start(since)),
            None => format!("left behind{place}: the newest data in {data}"),
        }
    }
}
