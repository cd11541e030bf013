//! Shows a stack as one thing, although its owner and its containers are separate services.

use std::sync::Arc;

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::named::Names;

use crate::data::list::items::explain_missing_backups;
use crate::data::steps::{MismatchSubject, explain_mismatches};
use crate::model::cluster::{ClusterView, Explanation, ReplicaCounts, ServiceView};

impl ClusterView {
    /// The owner of the stack that has this name, or a service or job of this name.
    pub fn find_stack_of(&self, name: &str) -> Option<&Arc<ServiceView>> {
        self.services.get(self.resolve_owner(&name.parse().ok()?)?)
    }

    pub fn list_stack_members(&self, owner: &ServiceName) -> Vec<&Arc<ServiceView>> {
        self.services.values().filter(|service| service.spec.stack_owner() == Some(owner)).collect()
    }

    /// The service that best tells how the stack is doing. While the owner is down, the others only wait for it.
    pub fn find_telling_service<'a>(&'a self, owner: &'a Arc<ServiceView>) -> &'a Arc<ServiceView> {
        if owner.replicas.healthy == 0 {
            return owner;
        }
        let members = self.list_stack_members(&owner.name).into_iter();
        let rank = |it: &&Arc<ServiceView>| (it.verdict.level, it.spec.stack.is_none(), rank_as_witness(it));
        members.chain([owner]).max_by_key(rank).unwrap_or(owner)
    }
}

impl ServiceView {
    /// True for a service that Quorate adds by itself, such as `shop.stack` and `db.address`.
    pub fn is_helper(&self) -> bool {
        self.spec.stack.is_some() || self.spec.origin.address_of.is_some()
    }

    /// True for a helper and for a service of a clone. Neither counts as a service of the cluster, or has an availability.
    pub fn is_uncounted(&self) -> bool {
        self.is_helper() || self.spec.is_of_clone()
    }

    /// What the service adds to the cluster's totals. A helper counts only while it is missing, so that the cluster is not
    /// called healthy without it.
    pub fn count_for_totals(&self) -> ReplicaCounts {
        let ReplicaCounts { wanted, healthy, .. } = self.replicas;
        if self.spec.is_of_clone() {
            return ReplicaCounts::default();
        }
        if self.is_helper() {
            return ReplicaCounts { wanted: wanted.saturating_sub(healthy), ..ReplicaCounts::default() };
        }
        ReplicaCounts { healthy: healthy.min(wanted), ..self.replicas }
    }
}

/// Among services that are equally well, a running server tells most about its project, and a finished step least.
fn rank_as_witness(service: &ServiceView) -> (bool, bool) {
    (service.replicas.running > 0, service.replicas.healthy > 0)
}

/// `of_owner` has what concerns the stack's place and its data.
pub(crate) fn explain_stack(
    view: &ClusterView,
    owner: &Arc<ServiceView>,
    of_owner: &Explanation,
) -> Explanation {
    let telling = view.find_telling_service(owner);
    let mut why = of_owner.clone();
    if telling.name != owner.name {
        why.verdict = if telling.verdict.level == crate::Severity::Ok {
            telling.verdict.word.to_string()
        } else {
            telling.why.verdict.clone()
        };
    }
    for member in view.list_stack_members(&owner.name) {
        why.because.push(member.why.verdict.clone());
        if member.verdict.level > crate::Severity::Ok && owner.replicas.healthy > 0 {
            why.because.extend(member.why.because.iter().cloned());
        }
    }
    why.because.extend(owner.group.iter().flat_map(|project| describe_jobs(view, project)));
    why
}

/// Explains a project without volumes, which has no owner to speak for it.
pub(crate) fn explain_project(view: &ClusterView, project: &GroupName) -> Option<Explanation> {
    let members = view.list_project(project);
    let services = || members.iter().filter_map(|spec| view.services.get(&spec.name));
    let telling = services().max_by_key(|service| (service.verdict.level, rank_as_witness(service)));
    let (verdict, next) = match telling {
        Some(service) if service.verdict.level > crate::Severity::Ok => {
            (service.why.verdict.clone(), service.why.next.clone())
        }
        Some(service) => (service.verdict.word.to_string(), Vec::new()),
        None => ("it has only jobs".to_owned(), Vec::new()),
    };
    let mut because = Vec::new();
    for service in services() {
        because.push(service.why.verdict.clone());
        if service.verdict.level > crate::Severity::Ok {
            because.extend(service.why.because.iter().cloned());
        }
    }
    because.extend(describe_jobs(view, project));
    because.extend(members.iter().flat_map(|spec| explain_missing_backups(view, spec)));
    let subject = format!("project {}", project.name_whole()?);
    let mut why = Explanation { subject, verdict, because, evidence: Vec::new(), next };
    if let Some(release) = view.find_project_release(project) {
        crate::releases::projects::add_to_explanation(release, &mut why);
    }
    let level = telling.map_or(crate::Severity::Ok, |service| service.verdict.level);
    explain_mismatches(view, &MismatchSubject { project: Some(project), service: None, level }, &mut why);
    crate::clones::add_project_clones(view, project, &mut why);
    Some(why)
}

fn describe_jobs(view: &ClusterView, project: &GroupName) -> Vec<String> {
    let jobs = view.jobs.values().filter(|job| job.group.as_ref() == Some(project));
    jobs.map(|job| job.why.verdict.clone()).collect()
}
