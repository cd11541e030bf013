//! Holds: for a limited time the cluster neither starts, restarts nor moves a service, so that somebody can work on it.

use quorate_model::ids::ServiceName;

use crate::State;

impl State {
    pub fn is_held(&self, name: &ServiceName) -> bool {
        self.holds.contains_key(name)
    }

    /// The held service that keeps this one's data where they are: the service itself, a member of its stack, or a container
    /// that mounts its volumes. A stopped one counts too, because people stop a database to work on its files.
    pub fn find_data_holder(&self, name: &ServiceName) -> Option<&ServiceName> {
        self.holds.keys().find(|held| {
            *held == name
                || self.services.get(*held).is_some_and(|user| {
                    user.spec.stack_owner() == Some(name)
                        || user.spec.borrowed_volumes().any(|(keeper, _)| keeper == name)
                })
        })
    }
}
