//! Orders a release in which data pass from a service that stays in the file to another one, as when `db` becomes `postgres`
//! and a new `db` gets another volume. `data_writers.rs` keeps the two apart.
//!
//! A cluster whose upgrade to 0.14 is not finished has to decide as 0.13 does. That release sees only a new service that takes
//! a volume at the same path or with the same image, and checks the grant here.

use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceRole, ServiceSpec, Volume};

use crate::release_mounts::is_same_program;
use crate::{Act, CandidateRelease, Claim, Rejection, ServiceRecord, State, advise};

/// A volume that one service of an unfinished release gives up, and that another one continues.
pub(crate) struct VolumeHandover<'a> {
    pub giver: &'a ServiceRecord,
    taker: &'a ServiceName,
    volume: &'a str,
}

fn list_written(spec: &ServiceSpec) -> impl Iterator<Item = &Volume> {
    spec.container_options().volumes.iter().filter(|volume| !volume.read_only)
}

impl State {
    pub(crate) fn list_volume_handovers<'a>(
        &'a self,
        candidate: &'a CandidateRelease,
    ) -> Vec<VolumeHandover<'a>> {
        if self.level < FeatureLevel::V0_14 {
            return self.list_handovers_of_0_13(candidate);
        }
        let changed = candidate.changes.iter().filter_map(|(name, it)| Some((self.services.get(name)?, it)));
        let changed = Vec::from_iter(changed.filter(|(it, _)| !it.is_job() && !self.has_left_file(&it.spec)));
        let mut handovers = Vec::new();
        for &(giver, change) in &changed {
            let name = &giver.spec.name;
            let running = self.claims_of(name).map(|(_, claim)| giver.spec_of(claim.version));
            let returning = candidate.earlier.get(name).filter(|_| change.keeps_serving).map(|it| &it.spec);
            let earlier = Vec::from_iter(running.chain(returning));
            for taker in changed.iter().map(|(taker, _)| &taker.spec) {
                if let Some(volume) = earlier.iter().find_map(|old| self.find_contested_data(taker, old)) {
                    handovers.push(VolumeHandover { giver, taker: &taker.name, volume });
                }
            }
        }
        handovers
    }

    fn list_handovers_of_0_13<'a>(&'a self, candidate: &'a CandidateRelease) -> Vec<VolumeHandover<'a>> {
        let list_changed = || {
            let changed = candidate.changes.keys().filter_map(|name| self.services.get(name));
            changed.filter(|it| {
                it.spec.stack_owner().is_some()
                    && it.spec.role() == ServiceRole::Server
                    && !self.has_left_stack(&it.spec)
            })
        };
        let mut handovers = Vec::new();
        for giver in list_changed() {
            let Some(earlier) = candidate.earlier.get(&giver.spec.name) else { continue };
            for given in list_written(&earlier.spec).filter(|it| !giver.spec.uses_stack_volume(&it.name)) {
                for new in list_changed().filter(|it| !candidate.earlier.contains_key(&it.spec.name)) {
                    let mut taken = list_written(&new.spec).filter(|it| it.name == given.name);
                    if taken.any(|it| it.target == given.target || is_same_program(&earlier.spec, &new.spec))
                    {
                        handovers.push(VolumeHandover { giver, taker: &new.spec.name, volume: &given.name });
                    }
                }
            }
        }
        handovers
    }

    fn would_restart_on_volume(&self, handover: &VolumeHandover<'_>) -> bool {
        let mut kept = self.replica_slots(handover.giver).filter_map(|slot| self.kept_version(&slot));
        kept.any(|version| handover.giver.spec_of(version).uses_stack_volume(handover.volume))
    }

    /// The service that has yet to let go of a volume of this new one, which gets no grant until then.
    pub fn find_volume_giver(&self, name: &ServiceName) -> Option<&ServiceName> {
        let (_, candidate, _) = self.find_member_change(name).filter(|_| self.level < FeatureLevel::V0_14)?;
        let pending = self.list_volume_handovers(candidate).into_iter().find(|it| {
            let mut running =
                self.claims_of(&it.giver.spec.name).map(|(_, claim)| it.giver.spec_of(claim.version));
            it.taker == name
                && (self.would_restart_on_volume(it) || running.any(|spec| spec.uses_stack_volume(it.volume)))
        })?;
        Some(&pending.giver.spec.name)
    }

    /// The instance that has the volume to which this service would return, because its new version has failed.
    pub fn find_volume_taker(&self, name: &ServiceName) -> Option<(&SlotId, &Claim)> {
        let (_, candidate, _) = self.find_member_change(name).filter(|_| self.level < FeatureLevel::V0_14)?;
        let handovers = self.list_volume_handovers(candidate).into_iter();
        let mut undone =
            handovers.filter(|it| it.giver.spec.name == *name && self.would_restart_on_volume(it));
        undone.find_map(|it| self.claims_of(it.taker).next())
    }

    /// A taker waits until its giver is replaced, so no giver may wait for a taker.
    pub(crate) fn check_volume_handovers(&self, candidate: &CandidateRelease) -> Result<(), Rejection> {
        let handovers = self.list_volume_handovers(candidate);
        let is_taker = |name: &ServiceName| handovers.iter().any(|it| it.taker == name);
        // With `start-first`, a service lets go of its data only once it has got the other's.
        let starts_first =
            |name: &ServiceName| self.services.get(name).is_some_and(|it| it.spec.starts_first);
        let mut chained = handovers.iter().filter(|it| is_taker(&it.giver.spec.name));
        if let Some(VolumeHandover { giver, taker, volume }) = chained.find(|it| starts_first(it.taker)) {
            let giver = &giver.spec.name;
            return Err(Rejection::Refused {
                because: format!(
                    "{taker} takes {volume} over from {giver}, which itself has to wait for data"
                ),
                remedy: format!("deploy this change without start-first for {taker}").into(),
            });
        }
        for giver in handovers.iter().map(|it| &it.giver.spec.name) {
            let required = self.list_required(giver);
            if let Some(VolumeHandover { giver: former, taker, volume }) =
                handovers.iter().find(|it| required.contains(it.taker))
            {
                let former = &former.spec.name;
                return Err(Rejection::Refused {
                    because: format!(
                        "{giver} starts after {taker}, which cannot start while {former} has the volume {volume}"
                    ),
                    remedy: if self.level < FeatureLevel::V0_14 {
                        format!("deploy the file without that dependency of {giver} first, and then add it")
                            .into()
                    } else {
                        advise!(
                            "stop that service first, and deploy again: {stop}",
                            stop = Act::Stop(former.clone())
                        )
                    },
                });
            }
        }
        Ok(())
    }
}
