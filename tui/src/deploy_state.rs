//! What the cockpit remembers of its deploys, and where an edit began.

use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::units::WallMs;
use quorate_paint::clock::LocalClock;
use quorate_view::{ClusterView, VersionView};

#[derive(Debug, Default)]
pub(crate) struct DeployDesk {
    /// The folder in which a pasted file is taken to lie, as it was typed. Empty for the working directory.
    pub folder: String,
    /// The folder whose names complete a typed path, and those names.
    pub listing: Option<(String, Vec<String>)>,
    pub opening: Option<OpeningEdit>,
    pub running: Option<RunningDeploy>,
}

/// An edit that waits for the files of its project.
#[derive(Debug)]
pub(crate) struct OpeningEdit {
    pub id: u64,
    pub base: EditBase,
    /// The selected service, which is edited by itself if the project has no files.
    pub member: Option<ServiceName>,
    pub is_for_variables: bool,
}

#[derive(Debug)]
pub(crate) struct RunningDeploy {
    pub id: u64,
    pub what: String,
    pub last_lines: Vec<String>,
    pub is_from_editor: bool,
    /// When the operator was last told that leaving would stop it.
    pub warned_ms: Option<u64>,
}

#[derive(Debug, Clone)]
pub(crate) enum EditedSubject {
    Project(GroupName),
    Service(ServiceName),
}

impl EditedSubject {
    pub fn name(&self) -> &str {
        match self {
            Self::Project(project) => project.as_str(),
            Self::Service(service) => service.as_str(),
        }
    }

    fn find_last_change<'a>(&self, view: &'a ClusterView) -> Option<&'a VersionView> {
        let members = view.list_specs().filter(|spec| match self {
            Self::Project(project) => spec.group.as_ref() == Some(project) && !spec.is_one_off(),
            Self::Service(service) => spec.name == *service,
        });
        let versions = members.filter_map(|spec| view.find_deployments(&spec.name)).flat_map(|(_, all)| all);
        versions.filter(|version| version.cause != DeployCause::Restart).max_by_key(|version| version.at)
    }
}

/// The subject of an edit, and the time of its last change before the edit began.
#[derive(Debug, Clone)]
pub(crate) struct EditBase {
    pub subject: EditedSubject,
    changed_at: Option<WallMs>,
}

impl EditBase {
    pub fn new(subject: EditedSubject, view: &ClusterView) -> Self {
        Self { changed_at: subject.find_last_change(view).map(|version| version.at), subject }
    }

    /// Says who has changed the subject since the edit began, if anybody has.
    pub fn describe_newer_change(&self, view: &ClusterView, clock: &LocalClock) -> Option<String> {
        let name = self.subject.name();
        let Some(last) = self.subject.find_last_change(view) else {
            return self.changed_at.map(|_| format!("{name} was deleted after this edit began."));
        };
        (Some(last.at) > self.changed_at).then(|| {
            let by = quorate_paint::format::clean(&last.by);
            let at = clock.date_time(last.at);
            format!(
                "{by} changed {name} at {at}, after this edit began. Deploying the edit can undo that change."
            )
        })
    }
}
