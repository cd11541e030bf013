//! Lists the fields of a service that a deploy or a rollback changes.

use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::{Revision, ServiceName};
use quorate_model::spec::{ServiceRole, ServiceSpec, diff_services};
use quorate_proto::FieldChange;
use quorate_state::{State, VersionRecord};

/// Lists the changes that a deploy makes to a service, or one entry if the service is new.
pub(super) fn list_changes(state: &State, spec: &ServiceSpec) -> Vec<FieldChange> {
    let Some(record) = state.services.get(&spec.name) else { return vec![added_service(spec)] };
    let moved =
        state.find_moved_pin(spec).map(|(gone, heir)| quorate_state::replace_pin(spec, &gone, Some(&heir)));
    let spec = moved.as_ref().unwrap_or(spec);
    let mut changes = compare_services(&record.spec, spec, is_scaled_by_hand(&record.versions));
    if record.stopped {
        let old = "true".to_owned();
        let new = "false".to_owned();
        let path = "stopped".to_owned();
        changes.insert(0, FieldChange { service: spec.name.to_string(), path, old, new, by_hand: true });
    }
    changes
}

/// Lists the changes of an earlier deploy whose response is being repeated, unless the service has changed since.
pub(super) fn list_earlier_changes(
    state: &State,
    name: &ServiceName,
    revision: Revision,
) -> Vec<FieldChange> {
    let record = state.services.get(name).filter(|record| record.changed == revision);
    match record.map_or(&[][..], |record| &record.versions) {
        [] => Vec::new(),
        [only] => vec![added_service(&only.spec)],
        [new, earlier @ ..] => compare_services(&earlier[0].spec, &new.spec, is_scaled_by_hand(earlier)),
    }
}

pub(super) fn compare_services(
    old: &ServiceSpec,
    new: &ServiceSpec,
    scaled_by_hand: bool,
) -> Vec<FieldChange> {
    let change = |change: quorate_model::spec::FieldChange| FieldChange {
        service: new.name.to_string(),
        by_hand: scaled_by_hand && change.path == "replicas",
        path: change.path,
        old: change.old.unwrap_or_default(),
        new: change.new.unwrap_or_default(),
    };
    let role =
        |spec: &ServiceSpec| Some(if spec.origin.restricted { "operator" } else { "admin" }.to_owned());
    let rights =
        quorate_model::spec::FieldChange { path: "rights".to_owned(), old: role(old), new: role(new) };
    diff_services(old, new)
        .into_iter()
        .chain((rights.old != rights.new).then_some(rights))
        .map(change)
        .collect()
}

/// True if the number of instances was last set by `quorate scale` rather than by a file. `versions` is newest first.
fn is_scaled_by_hand(versions: &[VersionRecord]) -> bool {
    let mut steps = versions.windows(2);
    let changed = steps.find(|step| step[0].spec.replicas != step[1].spec.replicas);
    changed.is_some_and(|step| step[0].cause == DeployCause::Scale)
}

/// Describes a new service as a single change.
pub(super) fn added_service(spec: &ServiceSpec) -> FieldChange {
    FieldChange {
        service: spec.name.to_string(),
        path: "service".to_owned(),
        old: String::new(),
        new: match &spec.job {
            Some(policy) => format!("job, {}", policy.describe_triggers()),
            None => {
                let role = if spec.role() == ServiceRole::Step { "step, " } else { "" };
                format!(
                    "{role}{} {}, {}",
                    spec.workload.executor_kind(),
                    spec.describe_replicas(),
                    spec.priority
                )
            }
        },
        by_hand: false,
    }
}

pub(super) fn removed_service(spec: &ServiceSpec) -> FieldChange {
    let added = added_service(spec);
    FieldChange { old: added.new, new: String::new(), ..added }
}
