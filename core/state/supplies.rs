//! Which images and artifacts each node has to get ready before an instance needs them, and what it has to look for.
//! Nodes work through what is listed here, and the planner waits for the same list, so the two cannot disagree.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::ids::{NodeId, Revision, ServiceName, SlotId};
use quorate_model::image::WantedImage;
use quorate_model::observation::SupplyKey;
use quorate_model::spec::{ContainerEngine, ServiceSpec};

use crate::table::hash_of;
use crate::{
    MigrationPhase, MigrationRecord, OperationKind, Prerequisite, RolloutStage, ServiceRecord, State,
};

/// Limits the size of a heartbeat. What is beyond it is looked for only when a move has chosen the node.
const MAX_STANDING_CHECKS: usize = 128;

/// Something that a start would otherwise have to wait for, or would fail without.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Supply {
    Image(WantedImage),
    /// The unpacked artifact of this spec. Each instance has a copy of its own.
    Artifact(SlotId, Arc<ServiceSpec>),
    /// The node only looks whether it meets this.
    Prerequisite(ContainerEngine, Prerequisite),
    /// The node only looks whether it has this image, so that a preview can say who has to fetch it.
    HeldImage(WantedImage),
    /// The node looks whether this version would find its data, given the `VOLUME`s of its image.
    Mounts(Arc<ServiceSpec>),
}

impl Supply {
    pub fn key(&self) -> SupplyKey {
        SupplyKey(match self {
            Self::Image(image) => hash_of(image),
            Self::Artifact(slot, spec) => hash_of(&(slot, spec.run_digest())),
            Self::Prerequisite(engine, prerequisite) => hash_of(&("prerequisite", engine, prerequisite)),
            Self::HeldImage(image) => hash_of(&("held", image)),
            Self::Mounts(spec) => hash_of(&("mounts", &spec.name, &spec.labels, spec.run_digest())),
        })
    }

    /// Such as `the image nginx:1.27`.
    pub fn describe(&self) -> String {
        match self {
            Self::Image(image) | Self::HeldImage(image) => format!("the image {}", image.name),
            Self::Prerequisite(_, prerequisite) => prerequisite.describe(),
            Self::Mounts(spec) => format!("the image and the mounts of {}", spec.name),
            Self::Artifact(_, spec) => match &spec.assets.artifact {
                Some((name, version)) => format!("the artifact {name}@{version}"),
                None => "the artifact".to_owned(),
            },
        }
    }

    /// What a node has to fetch for an instance of this spec.
    pub fn list_for(slot: &SlotId, spec: &Arc<ServiceSpec>) -> Vec<Self> {
        let artifact = spec.assets.artifact.as_ref().map(|_| Self::Artifact(slot.clone(), spec.clone()));
        WantedImage::of_service(spec).map(Self::Image).into_iter().chain(artifact).collect()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedSupply {
    pub supply: Supply,
    /// The node has to look for the supply again if its last attempt began before this revision.
    pub since: Revision,
}

impl State {
    /// The services that follow this one to another node, directly or through others.
    pub fn list_followers(&self, name: &ServiceName) -> Vec<&ServiceRecord> {
        let mut followers: Vec<&ServiceRecord> = Vec::new();
        let mut open = vec![name.clone()];
        while let Some(carrier) = open.pop() {
            // An agent's part has no index of relations, and only few services.
            let candidates: Vec<&ServiceRecord> = match self.scope {
                Some(_) => self.services.values().collect(),
                None => self.referrers_of(&carrier).collect(),
            };
            for other in candidates.into_iter().filter(|other| other.spec.relations().is_with(&carrier)) {
                let is_known = other.spec.name == *name
                    || followers.iter().any(|known| known.spec.name == other.spec.name);
                if !is_known && is_in_use(other) {
                    open.push(other.spec.name.clone());
                    followers.push(other);
                }
            }
        }
        followers
    }

    /// What the slot and its followers need on another node.
    pub fn list_project_supplies(&self, slot: &SlotId) -> Vec<Supply> {
        let Some(service) = self.service_to_start(slot) else { return Vec::new() };
        let mut supplies = Supply::list_for(slot, &service.spec);
        supplies.extend(self.list_prerequisites(&service.spec));
        for follower in self.list_followers(&slot.service) {
            let first = self.first_replica(follower);
            let Some(follower) = self.service_to_start(&first) else { continue };
            // A job's copy of an artifact is made for each attempt.
            let is_needed = |supply: &Supply| !follower.is_job() || matches!(supply, Supply::Image(_));
            supplies.extend(Supply::list_for(&first, &follower.spec).into_iter().filter(is_needed));
            supplies.extend(self.list_follower_prerequisites(&follower));
        }
        supplies
    }

    /// Empty for a follower that does not start with the move: a job, or a step that has finished.
    pub fn list_follower_prerequisites(&self, follower: &ServiceRecord) -> Vec<Supply> {
        let first = self.first_replica(follower);
        if follower.is_job() || self.finished_run(&first).is_some() {
            return Vec::new();
        }
        self.list_prerequisites(&follower.spec)
    }

    /// What this node keeps looking for on behalf of the containers that could come to it, so that placement and previews
    /// know it beforehand. An agent does not know those containers.
    pub fn list_standing_checks(&self, node: &NodeId) -> Vec<Supply> {
        let Some(record) = self.nodes.get(node).filter(|_| self.scope.is_none()) else { return Vec::new() };
        let mut checks = BTreeMap::new();
        let services = self.services.values().filter(|service| is_in_use(service) && !service.is_job());
        for spec in services.flat_map(|service| self.list_startable_specs(service)) {
            let Some(image) = WantedImage::of_service(spec) else { continue };
            if !spec.placement.constraints.iter().all(|rule| rule.is_met(node.as_str(), &record.facts.labels))
            {
                continue;
            }
            let mut supplies = self.list_prerequisites(spec);
            // The service's own instance holds its ports here.
            if self.claims_of(&spec.name).any(|(_, claim)| claim.node == *node) {
                supplies.retain(|it| !matches!(it, Supply::Prerequisite(_, Prerequisite::Port { .. })));
            }
            for supply in std::iter::once(Supply::HeldImage(image)).chain(supplies) {
                if checks.len() == MAX_STANDING_CHECKS {
                    return checks.into_values().collect();
                }
                checks.insert(supply.key(), supply);
            }
        }
        checks.into_values().collect()
    }

    /// What the target of a migration needs, until the instance runs there.
    pub fn list_move_supplies(&self, migration: &MigrationRecord) -> Vec<Supply> {
        if migration.moves_only_data() || migration.phase > MigrationPhase::Switchover {
            return Vec::new();
        }
        self.list_project_supplies(&migration.slot)
    }

    /// What migrations and rollouts wait for on this node.
    pub fn list_awaited_supplies(&self, node: &NodeId) -> Vec<WantedSupply> {
        let mut wanted = Vec::new();
        for operation in self.operations.values().filter(|operation| operation.ended.is_none()) {
            if let OperationKind::Migration(migration) = &operation.kind
                && migration.target.as_ref() == Some(node)
            {
                let supplies = self.list_move_supplies(migration).into_iter();
                wanted.extend(supplies.map(|supply| WantedSupply { supply, since: operation.changed }));
            }
        }
        for (project, candidate) in self.candidates.iter() {
            let supplies =
                self.list_release_supplies(project, node).into_iter().flat_map(|(_, supplies)| supplies);
            let images = self.list_standby_images(project, node).into_iter().map(|(_, image)| image);
            wanted
                .extend(supplies.chain(images).map(|supply| WantedSupply { supply, since: candidate.since }));
        }
        for (project, rollback) in self.data_rollbacks.iter() {
            let images = self.list_data_rollback_images(project).filter(|(home, _)| *home == node);
            let images = images.into_iter().flat_map(|(_, images)| images);
            wanted.extend(images.map(|supply| WantedSupply { supply, since: rollback.since }));
        }
        for (slot, claim) in self.claims_on_node(node) {
            let Some(service) = self.services.get(&slot.service) else { continue };
            if claim.version < service.version && !service.is_job() && is_in_use(service) {
                let supplies = Supply::list_for(slot, &service.spec).into_iter();
                wanted.extend(supplies.map(|supply| WantedSupply { supply, since: service.changed }));
            }
        }
        wanted
    }

    /// The images that this node keeps for a failover: those of the projects whose standby it is, and those that it
    /// might be unable to pull once another node has died.
    pub fn list_failover_images(&self, node: &NodeId) -> Vec<WantedImage> {
        let Some(record) = self.nodes.get(node) else { return Vec::new() };
        let copied = self.standbys.iter().filter(|(_, standbys)| standbys.nodes.contains(node));
        let of_standbys = copied.flat_map(|(slot, _)| self.list_project_supplies(slot));
        let mut images: Vec<WantedImage> = of_standbys
            .filter_map(|supply| match supply {
                Supply::Image(image) => Some(image),
                Supply::Artifact(..)
                | Supply::Prerequisite(..)
                | Supply::HeldImage(_)
                | Supply::Mounts(_) => None,
            })
            .collect();
        let services = self.services.values().filter(|service| is_in_use(service));
        for spec in services.flat_map(|service| self.list_startable_specs(service)) {
            if spec.image_pin.as_ref().is_some_and(|pin| !pin.is_pullable)
                && spec
                    .placement
                    .constraints
                    .iter()
                    .all(|rule| rule.is_met(node.as_str(), &record.facts.labels))
            {
                images.extend(WantedImage::of_service(spec));
            }
        }
        images
    }

    /// The newest spec and, until its rollout has succeeded, the last good one.
    fn list_startable_specs<'a>(
        &self,
        service: &'a ServiceRecord,
    ) -> impl Iterator<Item = &'a Arc<ServiceSpec>> + use<'a> {
        let unfinished = self.rollouts.get(&service.spec.name).filter(|it| it.stage != RolloutStage::Done);
        let last_good = unfinished.and_then(|progress| progress.previous);
        std::iter::once(&service.spec).chain(last_good.map(|version| service.spec_of(version)))
    }
}

fn is_in_use(service: &ServiceRecord) -> bool {
    !service.stopped && !service.deleting && (service.is_job() || service.spec.replicas > 0)
}
