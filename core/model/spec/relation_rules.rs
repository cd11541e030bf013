//! Finds relations that can never hold: cycles and contradictions. The same rules judge one file and a whole cluster.

use std::collections::BTreeMap;

use super::{Constraint, ServiceSpec, Spread};
use crate::ids::ServiceName;

/// The most services in a chain of `after`, `needs` and `with`. This bounds every recursion over relations.
const MAX_CHAIN: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelationError {
    /// The service whose file has to change.
    pub service: ServiceName,
    pub because: String,
    pub remedy: String,
}

type FindSpec<'f, 'a> = &'f dyn Fn(&ServiceName) -> Option<&'a ServiceSpec>;

/// Checks the relations of these services. A name that `find` does not know is skipped.
pub fn check_relations<'a>(
    specs: &[&'a ServiceSpec],
    find: &dyn Fn(&ServiceName) -> Option<&'a ServiceSpec>,
) -> Result<(), RelationError> {
    let mut lengths = BTreeMap::new();
    for spec in specs.iter().filter(|spec| !spec.relations().is_empty()) {
        measure_chain(spec, find, &mut Vec::new(), &mut lengths)?;
        check_kinds(spec, find)?;
        check_with(spec, find)?;
        check_apart(spec, find)?;
    }
    specs.iter().try_for_each(|spec| super::volumes::check_borrowed_volumes(spec, find))
}

pub(super) fn refuse<T>(
    spec: &ServiceSpec,
    because: String,
    remedy: impl Into<String>,
) -> Result<T, RelationError> {
    Err(RelationError { service: spec.name.clone(), because, remedy: remedy.into() })
}

/// Returns the length of the longest chain that begins with this service. `path` is the chain that led here.
fn measure_chain<'a>(
    spec: &'a ServiceSpec,
    find: FindSpec<'_, 'a>,
    path: &mut Vec<&'a ServiceSpec>,
    lengths: &mut BTreeMap<&'a ServiceName, usize>,
) -> Result<usize, RelationError> {
    if let Some(first) = path.iter().position(|other| other.name == spec.name) {
        path.push(spec);
        let describe = |pair: &[&ServiceSpec]| match &pair[0].origin.address_of {
            Some(owner) => format!("{} follows {owner}", pair[0].name),
            None => format!("{} {}", pair[0].name, pair[0].relations().describe(&pair[1].name)),
        };
        let links: Vec<String> = path[first..].windows(2).map(describe).collect();
        let because = format!("{} could never start, because of a cycle: {}", spec.name, links.join(", "));
        return refuse(spec, because, "remove one of these relations");
    }
    let known = lengths.get(&spec.name).copied();
    if path.len() + known.unwrap_or(1) > MAX_CHAIN {
        let because = format!(
            "{} is in a chain of more than {MAX_CHAIN} services that wait for one another",
            spec.name
        );
        return refuse(spec, because, "shorten the chain");
    }
    if let Some(length) = known {
        return Ok(length);
    }
    path.push(spec);
    let mut length = 1;
    // An address holder is placed only beside a healthy instance of its owner.
    for other in spec.relations().required().chain(&spec.origin.address_of).filter_map(find) {
        length = length.max(1 + measure_chain(other, find, path, lengths)?);
    }
    path.pop();
    lengths.insert(&spec.name, length);
    Ok(length)
}

fn check_kinds(spec: &ServiceSpec, find: FindSpec<'_, '_>) -> Result<(), RelationError> {
    let name = &spec.name;
    let relations = spec.relations();
    if relations.every_node && relations.with.is_some() {
        let because = format!("{name} cannot run both on every node and only with another service");
        return refuse(spec, because, "remove placement.with, or give replicas a number");
    }
    if relations.auto_rebalance && (relations.every_node || spec.job.is_some()) {
        return refuse(spec, format!("the instances of {name} never move"), "remove placement.rebalance");
    }
    for other in relations.required().filter_map(find) {
        let target = &other.name;
        if other.job.is_some() {
            let remedy = "a step such as a migration is a service: write name: in place of job:, and restart: on_failure";
            return refuse(spec, format!("{name} {}, which is a job", relations.describe(target)), remedy);
        }
        if other.role() == super::ServiceRole::Step
            && (relations.needs.contains(target) || relations.is_with(target))
        {
            let remedy =
                format!("write after: [{target}] instead; if {target} keeps running, give it role: server");
            return refuse(
                spec,
                format!("{name} {}, which runs to completion", relations.describe(target)),
                remedy,
            );
        }
    }
    Ok(())
}

/// The service, the one that it runs with, the one that this runs with, and so on.
pub(super) fn list_hosts<'a>(spec: &'a ServiceSpec, find: FindSpec<'_, 'a>) -> Vec<&'a ServiceSpec> {
    std::iter::successors(Some(spec), |spec| find(spec.relations().with.as_ref()?)).take(MAX_CHAIN).collect()
}

fn is_single(spec: &ServiceSpec) -> bool {
    spec.replicas == 1 && !spec.is_on_every_node()
}

fn are_contradictory(one: &Constraint, other: &Constraint) -> bool {
    one.attribute == other.attribute
        && if one.value == other.value { one.equal != other.equal } else { one.equal && other.equal }
}

fn check_with<'a>(spec: &'a ServiceSpec, find: FindSpec<'_, 'a>) -> Result<(), RelationError> {
    let name = &spec.name;
    for host in &list_hosts(spec, find)[1..] {
        let target = &host.name;
        let together = format!("{name} runs with {target}");
        if let Some(what) = spec.describe_collision(host, &[]) {
            return refuse(spec, format!("{together}, but both use {what}"), "change it for one of them");
        }
        for own in &spec.placement.constraints {
            if let Some(theirs) =
                host.placement.constraints.iter().find(|theirs| are_contradictory(own, theirs))
            {
                return refuse(
                    spec,
                    format!("{together}, but no node meets both {own} and {theirs}"),
                    "remove one of these constraints",
                );
            }
        }
        if is_single(host) && spec.replicas > 1 && spec.placement.spread == Spread::Require {
            let because =
                format!("{together}, which has one instance, but requires {} different nodes", spec.replicas);
            return refuse(spec, because, "remove spread: require, or give both the same number of replicas");
        }
        if spec.relations().needs.contains(target)
            && spec.may_run_without_lease()
            && !host.may_run_without_lease()
        {
            let because = format!(
                "{name} needs {target}, but a node that is cut off would stop {target} and keep {name} running"
            );
            return refuse(spec, because, "give both the same priority and on_isolation");
        }
    }
    Ok(())
}

fn check_apart<'a>(spec: &'a ServiceSpec, find: FindSpec<'_, 'a>) -> Result<(), RelationError> {
    let name = &spec.name;
    for other in spec.relations().apart.iter().filter_map(find) {
        let target = &other.name;
        if target == name {
            return refuse(
                spec,
                format!("{name} names itself in placement.apart"),
                "to keep its instances on different nodes, write spread: require",
            );
        }
        let theirs = list_hosts(other, find);
        let mut shared =
            list_hosts(spec, find).into_iter().filter(|host| theirs.iter().any(|it| it.name == host.name));
        if shared.any(|host| is_single(host) || host.name == *name || host.name == *target) {
            let because =
                format!("{name} stays apart from {target}, but placement.with puts both on one node");
            return refuse(spec, because, "remove either with or apart");
        }
        if let Some(agent) =
            [spec, other].iter().find(|it| it.is_on_every_node() && it.placement.constraints.is_empty())
        {
            let because = format!("{name} stays apart from {target}, but {} runs on every node", agent.name);
            return refuse(
                spec,
                because,
                format!("remove apart, or give {} placement.constraints", agent.name),
            );
        }
    }
    Ok(())
}
