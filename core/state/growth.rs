//! Lets a service whose instances each need a host begin with fewer instances, if the cluster has only one or two hosts.
//!
//! Its size rises as hosts are admitted, exactly as if an operator had scaled it. It falls only for a service without
//! data, when an operator tells one of two hosts to leave. So the loss of a host cannot lower the replicas or `sync`.
//! The spec keeps the numbers of the file, so deploying that again changes nothing.
//!
//! A service begins like this again after a rebuild, and so does a database that is restored on too few hosts.

use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceSpec, Spread};

use crate::{State, slot_range};

/// Two members take no writes while either is down, so a primary stays alone until it can have two replicas.
const MEMBERS_FOR_FAILOVER: u32 = 3;

/// A spare instance needs a second host in any case.
pub(crate) fn can_start_alone(spec: &ServiceSpec) -> bool {
    let needs_own_hosts =
        spec.has_primary() || spec.placement.spread == Spread::Require || spec.needs_exclusive_resource();
    needs_own_hosts
        && spec.replicas >= 2
        && spec.job.is_none()
        && !spec.starts_first
        && spec.relations().with.is_none()
}

/// True if the file itself asks for replicas that confirm each write.
pub(crate) fn states_sync(spec: &ServiceSpec) -> bool {
    spec.count_fewest_replicas() > 1
}

fn count_hosts_to_grow(spec: &ServiceSpec) -> u32 {
    if states_sync(spec) {
        spec.count_fewest_replicas()
    } else if spec.has_primary() {
        spec.replicas.min(MEMBERS_FOR_FAILOVER)
    } else {
        2
    }
}

impl State {
    /// The replicas of a deployed service, as far as it has grown.
    pub fn size_of(&self, spec: &ServiceSpec) -> u32 {
        self.reduced_sizes.get(&spec.name).map_or(spec.replicas, |size| spec.replicas.min(*size))
    }

    /// True if the cluster has one node because it was founded or rebuilt so, and not because it has lost the others.
    pub fn is_on_first_host(&self) -> bool {
        self.level >= FeatureLevel::V0_13
            && self.nodes.len() == 1
            && (self.cluster.next_raft_id <= 2 || self.rebuild.is_some())
    }

    /// A stated `sync` is a promise to clients. Only a way back from the loss of hosts suspends it, and never a deploy.
    pub(crate) fn insists_on_sync(&self, spec: &ServiceSpec) -> bool {
        let deployed = self.services.get(&spec.name).filter(|_| self.reduced_sizes.contains_key(&spec.name));
        states_sync(spec)
            && deployed.is_none_or(|now| now.spec.count_fewest_replicas() != spec.count_fewest_replicas())
    }

    /// The size that the service gets with this spec, if that is less than its replicas.
    pub(crate) fn find_reduced_size(&self, spec: &ServiceSpec) -> Option<u32> {
        if self.level < FeatureLevel::V0_13 || !can_start_alone(spec) || self.insists_on_sync(spec) {
            return None;
        }
        if self.returns_to_one_host(spec) {
            return Some(1);
        }
        let remaining = || {
            self.nodes.values().filter(|node| self.level < FeatureLevel::V0_14 || !node.is_attested_dead())
        };
        let hosts = remaining().filter(|node| !node.witness && !node.leaving).count() as u32;
        // Two hosts with a witness are a complete cluster, in which a database must not stay alone for ever.
        let is_small = remaining().count() <= 2;
        let reached = match self.reduced_sizes.get(&spec.name) {
            Some(size) => *size,
            None if is_small && !self.has_had_several_instances(spec) => 1,
            None => return None,
        };
        let size = if hosts < count_hosts_to_grow(spec) { reached } else { reached.max(hosts) };
        (size < spec.replicas).then_some(size)
    }

    /// True if one of two hosts leaves, and the service can give up an instance without giving up data. Otherwise the
    /// only host could not be replaced, because its instance fits nowhere once the new host runs another.
    pub(crate) fn returns_to_one_host(&self, spec: &ServiceSpec) -> bool {
        self.nodes.len() == 2
            && self.nodes.values().any(|node| node.leaving)
            && spec.state.dir.is_none()
            && !self.carries_others(&spec.name)
    }

    /// The data of a deleted service count too, because its first member alone may lack acknowledged writes.
    fn has_had_several_instances(&self, spec: &ServiceSpec) -> bool {
        let name = &spec.name;
        let has_elected = self.primaries.get(name).is_some_and(|record| record.term > 0);
        let mut slots = self.slots.range(slot_range(name));
        let mut former = self.former_data.range(slot_range(name));
        (has_elected && self.count_voting_members(name) > 1)
            || slots.any(|(slot, record)| {
                slot.ordinal > 0
                    && (!record.claims.is_empty()
                        || record.last_ended.is_some()
                        || self.find_data_node(slot).is_some())
            })
            || self.lost_data.range(slot_range(name)).any(|(slot, _)| slot.ordinal > 0)
            || former.any(|(slot, home)| slot.ordinal > 0 && !self.is_purged(slot, home.generation))
    }

    /// Says what a deploy of this spec leaves out until more hosts join.
    pub fn note_on_growth(&self, spec: &ServiceSpec) -> Option<String> {
        let name = &spec.name;
        if let Some(size) = self.find_reduced_size(spec) {
            return Some(describe_size(spec, size));
        }
        if !self.is_on_first_host() {
            return None;
        }
        if states_sync(spec) {
            return Some(format!(
                "{name} waits for more hosts, because its file states primary.sync; remove that key to begin on one host"
            ));
        }
        (spec.state.standby.is_some() && spec.front.is_none()).then(|| {
            format!(
                "the data of {name} are on this host only; a standby copy follows when another host joins"
            )
        })
    }

    /// Explains why a deployed service has fewer instances than its file asks for.
    pub fn explain_reduced_size(&self, spec: &ServiceSpec) -> Option<String> {
        self.reduced_sizes.get(&spec.name).map(|size| describe_size(spec, *size))
    }
}

fn describe_size(spec: &ServiceSpec, size: u32) -> String {
    let ServiceSpec { name, replicas, .. } = spec;
    if spec.has_primary() && size == 1 {
        let hosts = count_hosts_to_grow(spec);
        let despite = if states_sync(spec) { " in spite of primary.sync" } else { "" };
        format!(
            "{name} runs alone{despite}, so its writes are on one host only; replicas follow once the cluster has {hosts} hosts"
        )
    } else {
        format!(
            "{name} runs {size} of {replicas} instances, because each needs its own host; the rest follow as hosts join"
        )
    }
}
