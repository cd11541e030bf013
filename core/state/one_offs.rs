//! Queries about one-off containers: which version of a service they copy, and where they run.

use std::sync::Arc;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::spec::{ServiceSpec, Workload};

use crate::{Rejection, State, slot_range};

fn refuse<T>(because: String, remedy: &str) -> Result<T, Rejection> {
    Err(Rejection::Refused { because, remedy: remedy.to_owned().into() })
}

impl State {
    /// The spec from which a one-off container of this service is made, or why it can have none.
    pub fn find_one_off_source(
        &self,
        name: &ServiceName,
        release: Option<u64>,
    ) -> Result<Arc<ServiceSpec>, Rejection> {
        let service = self.services.get(name).filter(|it| !it.deleting && !it.spec.is_one_off());
        let Some(service) = service else {
            return Err(Rejection::NotFound { what: "service".to_owned(), name: name.to_string() });
        };
        let spec = match release {
            Some(number) => {
                let release = self.project_of(name).and_then(|project| self.find_release(project, number));
                let Some(member) = release.and_then(|release| release.members.get(name)) else {
                    return refuse(
                        format!("no release {number} with {name} is kept"),
                        "name another release, or leave out --release",
                    );
                };
                &member.spec
            }
            None => self
                .kept_version(&self.first_replica(service))
                .map_or(&service.spec, |version| service.spec_of(version)),
        };
        if !matches!(spec.workload, Workload::Container(_)) {
            return refuse(format!("{name} is not a container"), "leave out --new");
        }
        // Only a stack stops the runs of jobs before its data move.
        let has_data = spec.state.dir.is_some()
            || service.spec.state.dir.is_some()
            || !spec.container_options().volumes.is_empty();
        if spec.stack_owner() != service.spec.stack_owner() || (has_data && spec.stack_owner().is_none()) {
            return refuse(
                format!(
                    "this version of {name} has its data outside a stack, so a second container cannot use them safely"
                ),
                "leave out --new, or deploy it from a Compose file that names its volumes",
            );
        }
        Ok(spec.clone())
    }

    /// The node with the service's volumes, its group's network and its folders of the host, if that is known.
    pub fn find_one_off_node(&self, spec: &ServiceSpec) -> Option<&NodeId> {
        if let Some(owner) = spec.stack_owner() {
            return self.data_home(&owner.first_slot()).map(|home| &home.node);
        }
        let names = [Some(&spec.name), spec.relations().with.as_ref()];
        let slots =
            Vec::from_iter(names.into_iter().flatten().flat_map(|name| self.slots.range(slot_range(name))));
        let running = slots.iter().flat_map(|&(_, slot)| &slot.claims).map(|claim| &claim.node);
        let earlier = slots.iter().filter_map(|&(_, slot)| slot.last_ended.as_ref()).map(|end| &end.node);
        running.chain(earlier).find(|node| self.nodes.get(*node).is_some_and(|it| !it.is_lost()))
    }

    /// True if this stack is stopped, and its owner runs only to provide the volumes of one-off containers.
    pub fn is_woken_stack(&self, owner: &ServiceName) -> bool {
        self.woken_stacks.contains_key(owner)
            && self.list_stack_members(owner).iter().all(|member| member.wanted_count() == 0)
    }
}
