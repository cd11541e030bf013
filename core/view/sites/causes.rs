//! Finds what came just before the trouble of a name. It is only a suspect, so the words are "after" and never "because".

use quorate_model::event_kinds::{DeployCause, EventKind};
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::{EventAudience, EventRecord, Severity};
use quorate_state::{Act, Release, ReleaseFate, State};

use crate::model::cluster::ServiceView;
use crate::model::sites::SiteView;
use crate::releases::sources::is_about_source;
use crate::wording::phrases::round_to_seconds;

/// A release may need this long until its last instance serves, or until a visitor opens the page that it broke.
const RELEASE_LEAD: Millis = Millis(600_000);
const EVENT_LEAD: Millis = Millis(60_000);
/// The loss of a node enters the log this long after it happened.
const EVENT_LAG: Millis = Millis(15_000);

/// Such as `12 s after release 7 of shop`.
pub(super) fn find_predecessor(state: &State, row: &ServiceView, since: WallMs) -> Option<String> {
    let release = find_recent_release(state, row, since).map(|(project, number, release)| {
        let delay = round_to_seconds(since.duration_since(release.at));
        format!("{} after release {number} of {project}", delay.format_rounded())
    });
    release.or_else(|| describe_release(state, row, since)).or_else(|| describe_event(state, since))
}

/// The project's newest release, if that came just before the trouble and still runs. It need not have changed this
/// service, which may only pass its requests on.
fn find_recent_release<'a>(
    state: &'a State,
    row: &ServiceView,
    since: WallMs,
) -> Option<(&'a GroupName, u64, &'a Release)> {
    let project = state.project_of(&row.name)?;
    let mut releases = state.releases_of(project);
    let (number, release) = releases.next()?;
    let mut changes = row.versions.iter().filter(|version| version.cause != DeployCause::Scale);
    let is_suspect = (release.at..=release.at + RELEASE_LEAD).contains(&since)
        && release.fate != ReleaseFate::TakenBack
        && !changes.any(|version| release.at < version.at && version.at <= since)
        && releases.any(|(_, earlier)| earlier.fate == ReleaseFate::Done && !earlier.members.is_empty());
    is_suspect.then_some((project, number, release))
}

/// The rollback of a rollback would bring the release back that an operator has just given up.
pub(super) fn find_rollback(state: &State, row: &ServiceView, since: WallMs) -> Option<ServiceName> {
    let (project, _, release) = find_recent_release(state, row, since)?;
    state.name_project(project).filter(|_| release.restores.is_none())
}

pub(super) fn advise_on_requests(row: &ServiceView, site: &SiteView) -> String {
    let logs = format!("see quorate logs {0} and quorate logs {0} --access", row.name);
    match &site.rollback {
        Some(project) => format!("{logs}; to undo the release: {}", Act::RollBack(project.clone(), None)),
        None => logs,
    }
}

fn describe_release(state: &State, row: &ServiceView, since: WallMs) -> Option<String> {
    let mut changes = row.versions.iter().filter(|version| version.cause != DeployCause::Scale);
    let change = changes.find(|version| version.at <= since)?;
    let delay = Some(since.duration_since(change.at)).filter(|delay| *delay <= RELEASE_LEAD)?;
    let release = state.project_of(&row.name).and_then(|project| {
        let (number, _) = state.releases_of(project).find(|(_, release)| release.at <= change.at)?;
        Some(format!("release {number} of {project}"))
    });
    let what = release.unwrap_or_else(|| format!("version {} of {}", change.version.0, row.name));
    // Nothing has worked before a first version, and a site that has worked with it was broken by something else.
    (change.version.0 > 1).then(|| format!("{} after {what}", round_to_seconds(delay).format_rounded()))
}

fn describe_event(state: &State, since: WallMs) -> Option<String> {
    let is_near = |record: &EventRecord| match record.kind() {
        EventKind::NodeLost => record.at <= since + EVENT_LAG,
        EventKind::ServiceStopped | EventKind::ServiceDeleting | EventKind::NodeCordoned => {
            record.at <= since
        }
        _ => record.at <= since && record.severity() >= Severity::Warning && !is_about_source(&record.event),
    };
    let mut recent = state.events.iter().rev().take_while(|record| record.at + EVENT_LEAD >= since);
    let record = recent.find(|record| is_near(record))?;
    Some(format!("after this event: {}", record.describe(EventAudience::View)))
}

pub(super) fn advise_on_certificate(site: &SiteView) -> String {
    format!("order or store a valid certificate for {}, with its whole chain", site.name)
}
