//! Deploys services whose first data come from outside the cluster, such as the volumes of a Compose project.
//!
//! The client has filled the state folders on one node. The entry that creates the services also records that node as
//! the home of unmarked data. So every rule about data holds from the first grant: an instance starts on those folders,
//! has them moved first, or waits. The node opens no path that a request names.

use std::sync::Arc;

use quorate_model::data::UNMARKED;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::ServiceSpec;

use super::{CommandResult, EntryApplier, refused};
use crate::command::ExistingData;
use crate::event::Severity;
use crate::{Act, DataChoice, Rejection, advise};

impl EntryApplier<'_> {
    /// Erasing data is no way to get a deploy accepted. Only the answers of earlier levels, which stay as they are, say so.
    pub(super) fn avoid_purge(
        &self,
        remedy: impl Into<crate::Advice>,
        earlier: crate::Advice,
    ) -> crate::Advice {
        if self.state.level >= FeatureLevel::V0_13 { remedy.into() } else { earlier }
    }

    pub(super) fn deploy_with_data(
        &mut self,
        specs: &[Arc<ServiceSpec>],
        data: &ExistingData,
    ) -> CommandResult {
        let node = &data.node;
        // The data of a service without volumes are those of a `VOLUME` of its image.
        let add_state_folder = |spec: &Arc<ServiceSpec>| {
            let has_data = data.slots.iter().any(|slot| slot.service == spec.name);
            if has_data && spec.may_adopt_image_volumes() {
                Arc::new(spec.with_image_state())
            } else {
                spec.clone()
            }
        };
        let specs = &Vec::from_iter(specs.iter().map(add_state_folder));
        self.require_node(node)?;
        for slot in &data.slots {
            check_has_state_folder(specs, slot)?;
            self.check_no_other_data(slot, node)?;
            let stack =
                specs.iter().find(|spec| spec.name == slot.service).and_then(|spec| spec.stack.as_ref());
            if stack.is_some_and(|stack| !self.state.list_own_folders(&stack.services).is_empty()) {
                return Err(refused(
                    format!("the services of {} already have data in the cluster", slot.service.stack_name()),
                    "to continue with those, deploy once without new volumes, or with --ignore-existing-data",
                ));
            }
        }
        let reply = self.within_quotas(|entry| entry.deploy_services(specs))?;
        for slot in &data.slots {
            // A stopped service whose folder has got a further volume keeps its generation.
            if self.state.data_home(slot).is_none() {
                self.record_found_data(slot, node, UNMARKED);
            } else {
                self.rule_out_standby_copies(slot);
            }
            self.emit_data_note(
                slot,
                Severity::Notice,
                format!("{slot} starts with existing data from {node}"),
            );
        }
        Ok(reply)
    }

    /// The standby copies of a stopped service count as complete, but lack the volume that was just added. So the next
    /// start is tied to the folder itself, as if the operator had chosen it.
    fn rule_out_standby_copies(&mut self, slot: &SlotId) {
        let Some(home) = self.state.data_home(slot) else { return };
        if self.state.standby_nodes(slot).is_empty() {
            return;
        }
        let copy = Some((home.node.clone(), home.marked_generation()));
        let choice = DataChoice { copy, token: self.state.current_token(), by: self.requester_name() };
        self.state.data.update(slot, |data| data.choice = Some(choice));
    }

    /// The client has checked this too, but its copy may have taken hours.
    fn check_no_other_data(&self, slot: &SlotId, node: &NodeId) -> Result<(), Rejection> {
        let service = &slot.service;
        let has_claims = self.state.slots.get(slot).is_some_and(|record| !record.claims.is_empty());
        if has_claims || self.migration_of(slot).is_some() {
            return Err(refused(
                format!("{slot} is running or being moved, so it cannot be given existing data"),
                advise!("first run `{stop}`", stop = Act::Stop(service.clone())),
            ));
        }
        let record = self.state.data.get(slot);
        let is_undecided = record.is_some_and(|data| data.pending.is_some() || data.choice.is_some());
        let is_elsewhere = self.state.data_home(slot).is_some_and(|home| home.node != *node);
        // A service that was deleted before its first start has written nothing.
        let former = self.state.former_data.get(slot).filter(|home| home.generation != UNMARKED);
        let has_former = former.is_some_and(|home| !self.state.is_purged(slot, home.generation));
        if is_undecided || is_elsewhere || has_former {
            // An open choice may be that of an earlier deploy, whose data are needed.
            let remedy = if is_elsewhere || has_former {
                self.avoid_purge(
                    "to keep both, give the project another name",
                    advise!(
                        "if they are not needed, erase them with `{purge}`",
                        purge = Act::Purge(service.clone())
                    ),
                )
            } else {
                format!("let it start on them first; `quorate state {slot}` shows which they are").into()
            };
            return Err(refused(format!("{slot} already has other data"), remedy));
        }
        Ok(())
    }
}

fn check_has_state_folder(specs: &[Arc<ServiceSpec>], slot: &SlotId) -> Result<(), Rejection> {
    let spec = specs.iter().find(|spec| spec.name == slot.service);
    let is_plain = |spec: &ServiceSpec| spec.job.is_none() && !spec.has_primary() && !spec.is_on_every_node();
    if spec.is_some_and(|spec| spec.state.dir.is_some() && slot.ordinal < spec.replicas && is_plain(spec)) {
        return Ok(());
    }
    Err(refused(
        format!("{slot} cannot be given existing data"),
        "name an instance of a service in the file that has a state folder, a fixed number of replicas and no primary",
    ))
}

#[cfg(test)]
mod tests {
    use quorate_model::data::DataSource;
    use quorate_model::level::FeatureLevel;

    use super::super::testkit::{Cluster, node, slot, spec};
    use super::*;
    use crate::command::Command;

    fn deploy(more: &str, on: &str) -> Command {
        let data = ExistingData { node: node(on), slots: vec![slot("db/0")] };
        Command::DeployWithData { specs: vec![spec("db", more)], data }
    }

    #[test]
    fn existing_data_are_the_only_start_and_never_replace_others() {
        const STATE: &str = "state: {dir: data, max_loss: 0s}";
        let mut c = Cluster::of(&["n1", "n2"]);
        c.ok(Command::RaiseLevel { to: FeatureLevel::V0_11 });
        c.refused(deploy("", "n2"));
        assert!(c.state.services.is_empty());
        c.ok(deploy(STATE, "n2"));
        let db = slot("db/0");
        assert_eq!(c.state.choose_data_source(&db, &node("n1"), None), Err(&node("n2")));
        assert_eq!(c.state.choose_data_source(&db, &node("n2"), None), Ok(DataSource::Generation(UNMARKED)));
        c.refused(deploy(STATE, "n1"));
        c.grant("db/0", "n2");
        c.refused(deploy(STATE, "n2"));
    }
}
