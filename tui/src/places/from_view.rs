//! Builds the rows of the places whose content is in the view. These also work in the past and without a quorum.

use std::collections::BTreeMap;

use quorate_model::group::GroupDemand;
use quorate_model::ids::GroupName;
use quorate_paint::format;
use quorate_view::{ClusterView, ServiceView, Severity, operator_name};

use crate::places::PlaceValue::{Number, Time};
use crate::places::backup_rows::build_backup_rows;
use crate::places::{Place, PlaceRow};

type RowBuilder = fn(&ClusterView) -> Vec<PlaceRow>;

/// Returns the function that builds a place's rows, or `None` if they have to be fetched.
pub(crate) fn find_builder(place: Place) -> Option<RowBuilder> {
    match place {
        Place::Sessions => Some(session_rows),
        Place::Groups => Some(group_rows),
        Place::Backups => Some(build_backup_rows),
        Place::Silences => Some(silence_rows),
        _ => None,
    }
}

fn session_rows(view: &ClusterView) -> Vec<PlaceRow> {
    let members = view.sessions.values().flat_map(|group| group.members.iter().map(move |it| (group, it)));
    let rows = members.map(|(group, it)| {
        let address = if it.port == 0 { it.host.clone() } else { format!("{}:{}", it.host, it.port) };
        PlaceRow::new([
            group.group.as_str().into(),
            (&it.identifier).into(),
            (&it.role).into(),
            it.token.clone().unwrap_or_default().into(),
            Time(it.since),
            address.into(),
            (&it.metadata).into(),
        ])
        .keyed_by(2)
    });
    rows.collect()
}

fn group_rows(view: &ClusterView) -> Vec<PlaceRow> {
    let named = view
        .cluster
        .groups
        .keys()
        .chain(view.cluster.max_running.keys())
        .chain(view.jobs.values().filter_map(|job| job.group.as_ref()));
    let mut groups: BTreeMap<&GroupName, Vec<&ServiceView>> = named.map(|name| (name, Vec::new())).collect();
    for (group, service) in view.services.values().filter_map(|it| Some((it.group.as_ref()?, it))) {
        groups.entry(group).or_default().push(service);
    }
    let of_quota = |used: String, quota: Option<String>| match quota {
        Some(quota) => format!("{used} of {quota}").into(),
        None => used.into(),
    };
    let rows = groups.into_iter().map(|(name, members)| {
        let rules = view.cluster.groups.get(name).cloned().unwrap_or_default();
        let jobs = view.jobs.values().filter(|job| job.group.as_ref() == Some(name)).map(|job| &*job.spec);
        let demand = GroupDemand::of_services(
            members.iter().filter(|it| !it.deleting).flat_map(|it| it.counted_specs()).chain(jobs),
        );
        let healthy: u32 = members.iter().map(|it| it.replicas.healthy).sum();
        let wanted: u32 = members.iter().map(|it| it.replicas.wanted).sum();
        PlaceRow::new([
            name.to_string().into(),
            format!("{healthy}/{wanted}").into(),
            Number(members.len() as u64),
            of_quota(format::cpu_cores(demand.cpu), rules.cpu.map(format::cpu_cores)),
            of_quota(format::memory_size(demand.memory), rules.memory.map(format::memory_size)),
            of_quota(demand.instances.to_string(), rules.instances.map(|most| most.to_string())),
            if rules.windows.is_empty() { "any time".into() } else { rules.describe_windows().into() },
        ])
        .warn_if(members.iter().any(|it| it.verdict.level >= Severity::Warning))
    });
    rows.collect()
}

fn silence_rows(view: &ClusterView) -> Vec<PlaceRow> {
    let silences = view.cluster.silences.iter();
    silences
        .map(|(key, it)| {
            PlaceRow::new([key.into(), Time(it.until), operator_name(&it.by).into(), (&it.reason).into()])
        })
        .collect()
}
