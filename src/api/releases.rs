//! Lists the releases of a project from State.

use std::collections::BTreeSet;

use quorate_formats::spec::RunDigest;
use quorate_host::ports::Caller;
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::spec::{ServiceRole, ServiceSpec};
use quorate_proto as proto;
use quorate_proto::error::ApiError;
use quorate_proto::{FieldChange, ListReleasesRequest, ListReleasesResponse};
use quorate_state::{
    CandidateRelease, DataRollback, DataRollbackStage, Release, ReleaseFate, ReleaseMember, ReleaseMembers,
    ReleaseTurn, State,
};
use quorate_view::{ShownRehearsal, list_rehearsals, recall_members};

use crate::field_changes::{added_service, compare_services, removed_service};

pub(super) fn list_releases(
    state: &State,
    request: &ListReleasesRequest,
) -> Result<ListReleasesResponse, ApiError> {
    let asked: ServiceName = request.project.parse()?;
    let project = state.find_project(&asked).ok_or_else(|| {
        ApiError::not_found(format!("no project {:?}", asked.stack_name()), "see `quorate services`")
    })?;
    let name = state.name_project(&project).unwrap_or(asked).to_string();
    let candidate = state.candidates.get(&project);
    let current = state.current_release(&project).map_or(0, |(number, _)| number);
    let deployed = candidate.map_or(current, |candidate| candidate.number);
    let find_members = |number: u64| {
        let number = if number == 0 { deployed } else { number };
        let members = state
            .find_release(&project, number)
            .map(|release| recall_members(state, &project, release, release.at).members);
        members.filter(|members| !members.is_empty()).ok_or_else(|| {
            ApiError::not_found(
                format!("release {number} of {project} is not remembered"),
                format!("see `quorate versions {name}`"),
            )
        })
    };
    let newest = state.releases_of(&project).next();
    let has_failed =
        newest.is_some_and(|(_, it)| matches!(it.fate, ReleaseFate::Held | ReleaseFate::TakenBack));
    let offer = has_failed.then(|| state.offer_data_rollback(&project, None)).flatten();
    let mut response = ListReleasesResponse {
        revision: state.revision.0,
        project: project.to_string(),
        name: name.clone(),
        current,
        has_running_step: state.find_running_step(&project).is_some(),
        candidate: candidate.map(|candidate| describe_candidate(state, &project, candidate)),
        data_rollback: state.data_rollbacks.get(&project).map(describe_data_rollback),
        backup_before_failure: offer.map(|(_, backup)| backup.id.to_string()),
        rehearsals: list_rehearsals(state, &project)
            .into_iter()
            .map(|it| describe_rehearsal(&project, it))
            .collect(),
        ..ListReleasesResponse::default()
    };
    for (number, release) in state.releases_of(&project) {
        let mut item = describe_release(number, release);
        let before =
            state.releases_of(&project).find(|(other, it)| *other < number && it.fate == ReleaseFate::Done);
        if release.failure.is_some() {
            item.finished_steps = list_finished_steps(state, &project, number, release);
        }
        if number == current {
            let servers = release.members.values().filter(|member| is_server(&member.spec));
            item.server_count = servers.clone().count() as u32;
            let departed = servers.filter(|member| has_departed(state, member));
            item.departed_servers = departed.map(|member| member.spec.name.to_string()).collect();
        }
        item.reverts_secrets = state.reverts_secrets(&project, number);
        item.backup = state.find_release_backup(&project, number).map(|id| id.to_string());
        if !request.brief {
            let is_past = release.fate == ReleaseFate::Done && number != newest.map_or(0, |(it, _)| it);
            let fitting = is_past.then(|| state.find_fitting_backup(&project, number)).flatten();
            item.fitting_backup = fitting.map(|backup| backup.id.to_string());
            let own = recall_members(state, &project, release, release.at);
            if let Some((_, before)) = before {
                let replaced = recall_members(state, &project, before, release.at);
                item.changes = compare_members(&replaced.members, &own.members);
            }
            item.later_changes = compare_members(&own.members, &release.members);
            item.may_include_later_changes = own.may_include_later_changes;
        }
        response.items.push(item);
    }
    if let Ok(members) = find_members(deployed) {
        let records = members.keys().filter_map(|name| state.services.get(name));
        let running = records.filter(|it| !it.stopped && !it.deleting && !it.is_job());
        response.services = running.map(|it| it.spec.name.to_string()).collect();
        let names =
            state.names.iter().filter(|(_, it)| !it.is_for_replicas && members.contains_key(&it.service));
        response.stable_names = names.map(|(host, it)| (it.service.to_string(), host.clone())).collect();
    }
    if let Some(number) = request.show {
        let members = find_members(number)?;
        let texts = members.values().map(|member| mask_for_caller(member).to_yaml());
        response.spec = Vec::from_iter(texts).join("---\n");
    }
    if let Some(from) = request.diff_from {
        response.changes = compare_members(&find_members(from)?, &find_members(request.diff_to)?);
    }
    Ok(response)
}

fn describe_rehearsal(project: &GroupName, shown: ShownRehearsal) -> proto::ReleaseRehearsal {
    let ShownRehearsal { release, is_running, rehearsal } = shown;
    proto::ReleaseRehearsal {
        release,
        is_running,
        at_ms: rehearsal.at.0,
        took_ms: rehearsal.took.0,
        findings: rehearsal.list_findings(project),
        has_warnings: rehearsal.has_warnings(),
        failure: rehearsal.failure,
    }
}

fn is_server(spec: &ServiceSpec) -> bool {
    spec.role() == ServiceRole::Server && spec.job.is_none() && spec.stack.is_none() && spec.replicas > 0
}

/// True if this server of the current release is stopped, or has been given another version.
fn has_departed(state: &State, member: &ReleaseMember) -> bool {
    let name = &member.spec.name;
    match (state.services.get(name), state.find_member_change(name)) {
        (None, _) => true,
        (Some(service), _) if service.stopped || service.deleting => true,
        // An instance that starts first leaves the old one running until the new one has proven itself.
        (Some(service), Some(_)) => !state.claims_of(name).any(|(_, claim)| {
            claim.stop.is_none() && service.spec_of(claim.version).has_same_instance_spec(&member.spec)
        }),
        (Some(service), None) => !service.spec.has_same_instance_spec(&member.spec),
    }
}

/// The turns of a release are forgotten when it is taken back, but the marks that its steps have left on the data stay.
fn list_finished_steps(state: &State, project: &GroupName, number: u64, release: &Release) -> Vec<String> {
    let periods = state.step_histories.values().flat_map(|record| &record.periods);
    let marks = periods.flat_map(|period| &period.history).filter(|mark| {
        mark.project == *project
            && mark.run.is_some_and(|run| (run.release, run.released_at) == (number, release.at))
    });
    let candidate = state.candidates.get(project).filter(|candidate| candidate.number == number);
    let changes = candidate.into_iter().flat_map(|candidate| &candidate.changes);
    let through = changes.filter(|(_, change)| change.is_step && change.turn == ReleaseTurn::Through);
    let names = BTreeSet::from_iter(marks.map(|mark| &mark.step).chain(through.map(|(name, _)| name)));
    names.into_iter().map(ToString::to_string).collect()
}

fn mask_for_caller(member: &ReleaseMember) -> ServiceSpec {
    if Caller::is_viewer() { member.spec.without_secrets() } else { ServiceSpec::clone(&member.spec) }
}

fn compare_members(old: &ReleaseMembers, new: &ReleaseMembers) -> Vec<FieldChange> {
    // A release without members has forgotten them.
    if old.is_empty() || new.is_empty() {
        return Vec::new();
    }
    let changed = new.iter().flat_map(|(name, member)| match old.get(name) {
        Some(earlier) => compare_services(&mask_for_caller(earlier), &mask_for_caller(member), false),
        None => vec![added_service(&member.spec)],
    });
    let removed = old.values().filter(|member| !new.contains_key(&member.spec.name));
    changed.chain(removed.map(|member| removed_service(&member.spec))).collect()
}

fn describe_release(number: u64, release: &Release) -> proto::ProjectRelease {
    let fate = match release.fate {
        ReleaseFate::Running => proto::ReleaseFate::Running,
        ReleaseFate::Done => proto::ReleaseFate::Done,
        ReleaseFate::Held => proto::ReleaseFate::Held,
        ReleaseFate::TakenBack => proto::ReleaseFate::Reverted,
        ReleaseFate::Replaced => proto::ReleaseFate::Replaced,
    };
    let failure = release.failure.as_ref();
    proto::ProjectRelease {
        number,
        fate: fate.into(),
        by: release.by.clone(),
        at_ms: release.at.0,
        commit: release.commit.clone(),
        restores: release.restores,
        failure: failure.map(|it| it.because.clone()),
        failed_service: failure.and_then(|it| it.service.as_ref()).map(ToString::to_string),
        ..Default::default()
    }
}

fn describe_data_rollback(rollback: &DataRollback) -> proto::DataRollback {
    let stage = match rollback.stage {
        DataRollbackStage::Fetching | DataRollbackStage::Pending => proto::DataRollbackStage::Pending,
        DataRollbackStage::Done => proto::DataRollbackStage::Done,
        DataRollbackStage::Dropped => proto::DataRollbackStage::Dropped,
    };
    proto::DataRollback { revision: rollback.since.0, release: rollback.release, stage: stage.into() }
}

fn describe_candidate(
    state: &State,
    project: &GroupName,
    candidate: &CandidateRelease,
) -> proto::ReleaseCandidate {
    let members = candidate.changes.iter().map(|(name, change)| {
        let turn = match change.turn {
            ReleaseTurn::Waiting => proto::ReleaseTurn::Waiting,
            ReleaseTurn::Begun => proto::ReleaseTurn::Begun,
            ReleaseTurn::Through => proto::ReleaseTurn::Through,
        };
        proto::ChangedMember { service: name.to_string(), turn: turn.into(), is_step: change.is_step }
    });
    proto::ReleaseCandidate {
        number: candidate.number,
        is_prepared: candidate.is_prepared,
        awaits_backup: state.awaits_release_backup(project),
        members: members.collect(),
        running_step: state.find_running_step(project).map(|slot| slot.service.to_string()),
        irreversible: state.find_irreversible_member(candidate).map(ToString::to_string),
    }
}
