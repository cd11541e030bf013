//! Tells an instance to which release it belongs. The variables are added at its start and are no part of its spec, so
//! a release replaces no instance because of them.

use quorate_formats::spec::RunDigest;
use quorate_model::ids::{GroupName, ServiceName, Version};
use quorate_model::spec::{COMMIT_VARIABLE, RELEASE_VARIABLE, ServiceSpec};

use crate::{RecordTable, Release, ReleaseFate, ReleaseMember, ServiceRecord, State};

impl State {
    /// The variables for a start of this version. Empty unless the service belongs to a project with releases.
    pub fn list_release_variables(&self, name: &ServiceName, version: Version) -> Vec<(String, String)> {
        let found = self.services.get(name).and_then(|service| self.find_release_of(service, version));
        let Some((number, release)) = found else { return Vec::new() };
        // A client may send any text, and an engine refuses a variable with a NUL.
        let commit = release.commit.clone().filter(|commit| !commit.contains(char::is_control));
        let commit = commit.map(|commit| (COMMIT_VARIABLE.to_owned(), commit));
        [(RELEASE_VARIABLE.to_owned(), number.to_string())].into_iter().chain(commit).collect()
    }

    /// Uses only the records of releases, because an agent's part has no candidates.
    fn find_release_of(&self, service: &ServiceRecord, version: Version) -> Option<(u64, &Release)> {
        let spec = service.spec_of(version);
        let project = spec.group.as_ref()?;
        let with_service = || {
            self.releases_of(project).filter(|(_, release)| release.members.contains_key(spec.member_name()))
        };
        let has_version = |(_, release): &(u64, &Release)| {
            release.members.get(spec.member_name()).is_some_and(|member| runs_as(spec, &member.spec))
        };
        let current = self.current_release(project);
        // A rollback adapts the specs that it restores, so they need not equal those in its record.
        let unfinished = with_service().next().filter(|(_, release)| {
            matches!(release.fate, ReleaseFate::Running | ReleaseFate::Held)
                && version == service.version
                && !spec.is_one_off()
        });
        let with_version = || with_service().find(has_version);
        // A version that an operator has edited is in no release.
        let edited = current.filter(|_| with_service().next().is_some());
        current.filter(has_version).or(unfinished).or_else(with_version).or(edited)
    }

    /// The releases of these services' projects, each with only the members that the services need.
    pub(crate) fn select_releases(
        &self,
        services: &RecordTable<ServiceName, ServiceRecord>,
    ) -> RecordTable<(GroupName, u64), Release> {
        let mut selected = RecordTable::new();
        for spec in services.values().map(|service| &service.spec) {
            let Some(project) = &spec.group else { continue };
            for (number, release) in self.releases_of(project) {
                let key = (project.clone(), number);
                let mut members =
                    selected.remove(&key).map(|known: Release| known.members).unwrap_or_default();
                if let Some(ReleaseMember { spec, .. }) = release.members.get(spec.member_name()) {
                    members.insert(
                        spec.name.clone(),
                        ReleaseMember { spec: spec.clone(), completed: [].into() },
                    );
                }
                selected.insert(key, Release { members, failure: None, ..release.clone() });
            }
        }
        selected
    }
}

/// True if `spec` is this member of a release, or a one-off container of it.
fn runs_as(spec: &ServiceSpec, member: &ServiceSpec) -> bool {
    if !spec.is_one_off() {
        return spec.has_same_instance_spec(member);
    }
    let list_copied = |spec: &ServiceSpec| {
        let ServiceSpec { workload, image_pin, assets, .. } = spec.instance_part();
        (workload, image_pin, assets)
    };
    member
        .build_one_off(spec.name.clone(), None)
        .is_some_and(|built| list_copied(&built) == list_copied(spec))
}
