//! Records the sizes of the services that began on a single host, and raises them as hosts join.

use quorate_model::ids::ServiceName;

use super::EntryApplier;
use crate::event::Severity;

impl EntryApplier<'_> {
    /// Must precede the update of the service's slots and of its primary's record.
    pub(super) fn update_size(&mut self, name: &ServiceName) {
        let size = self.state.services.get(name).and_then(|it| self.state.find_reduced_size(&it.spec));
        if let Some(size) = size {
            self.state.reduced_sizes.insert(name.clone(), size);
        } else {
            self.state.reduced_sizes.remove(name);
        }
    }

    pub(super) fn grow_services(&mut self) {
        for (name, before) in self.state.reduced_sizes.clone().iter() {
            self.update_size(name);
            if self.state.reduced_sizes.get(name) != Some(before) {
                self.change_service(name, |_| {});
                self.update_primary_record(name);
                self.adjust_slots(name);
                let text = format!("{name} gets more instances, because a host has joined");
                self.emit_note("service", name, Severity::Notice, text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::level::FeatureLevel;

    use super::super::testkit::{Cluster, admission, node, service};
    use crate::command::Command;
    use crate::primaries::SyncRule;

    const WEB: &str = "replicas: 3\nplacement: {spread: require}";
    const DB: &str = "replicas: 3\nstate: data\nprimary: {hooks: [hooks], sync: auto}";

    fn one_host(level: FeatureLevel) -> Cluster {
        let mut cluster = Cluster::of(&["n1"]);
        cluster.ok(Command::RaiseLevel { to: level });
        cluster.deploy("web", WEB);
        cluster
    }

    fn size(cluster: &Cluster, name: &str) -> u32 {
        cluster.state.count_replicas(cluster.state.services.get(&service(name)).unwrap())
    }

    #[test]
    fn services_grow_with_the_hosts_and_never_shrink_with_them() {
        let mut cluster = one_host(FeatureLevel::V0_13);
        cluster.deploy("db", DB);
        let read = |cluster: &Cluster| {
            let SyncRule { members, sync } = cluster.state.primaries.get(&service("db")).unwrap().rule();
            [size(cluster, "web"), members, sync]
        };
        assert_eq!(read(&cluster), [1, 1, 0]);
        for (joiners, expected) in [(&["n2"][..], [2, 1, 0]), (&["n3", "n4"][..], [3, 3, 1])] {
            for name in joiners {
                cluster.ok(Command::AdmitNode(admission(name)));
            }
            assert_eq!(read(&cluster), expected);
            for name in joiners {
                cluster.lose(name);
                cluster.ok(Command::RemoveNode { node: node(name) });
            }
            assert_eq!(read(&cluster), expected);
        }
    }

    #[test]
    fn a_stated_sync_and_an_earlier_level_keep_the_full_size() {
        assert_eq!(size(&one_host(FeatureLevel::V0_12), "web"), 3);
        let mut cluster = one_host(FeatureLevel::V0_13);
        cluster.deploy("db", &DB.replace("auto", "1"));
        assert_eq!(size(&cluster, "db"), 3);
        cluster.deploy("db", DB);
        assert_eq!(size(&cluster, "db"), 1);
    }
}
