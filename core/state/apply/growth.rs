//! Records the sizes of the services that have too few hosts, and changes them as hosts join or leave.

use std::cmp::Ordering;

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

    pub(super) fn resize_services(&mut self) {
        if self.state.reduced_sizes.is_empty() && self.state.nodes.len() != 2 {
            return;
        }
        for (name, service) in self.state.services.clone().iter() {
            let spec = &service.spec;
            if !self.state.reduced_sizes.contains_key(name) && !self.state.returns_to_one_host(spec) {
                continue;
            }
            let before = self.state.size_of(spec);
            self.update_size(name);
            let text = match self.state.size_of(spec).cmp(&before) {
                Ordering::Equal => continue,
                Ordering::Greater => format!("{name} gets more instances, because there are more hosts"),
                Ordering::Less => format!("{name} keeps one instance, because only one host stays"),
            };
            self.change_service(name, |_| {});
            self.update_primary_record(name);
            self.adjust_slots(name);
            self.emit_note("service", name, Severity::Notice, text);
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
    fn services_begin_on_two_hosts_and_only_those_without_data_return_to_one() {
        let mut cluster = Cluster::of(&["n1", "n2"]);
        cluster.ok(Command::RaiseLevel { to: FeatureLevel::V0_13 });
        cluster.deploy("web", WEB);
        cluster.deploy("db", DB);
        cluster.deploy("pair", &DB.replace('3', "2"));
        let read = |cluster: &Cluster| ["web", "db", "pair"].map(|name| size(cluster, name));
        assert_eq!(read(&cluster), [2, 1, 2]);
        cluster.ok(Command::Leave { node: node("n1") });
        assert_eq!(read(&cluster), [1, 1, 2]);
        cluster.ok(Command::AdmitNode(admission("n3")));
        assert_eq!(read(&cluster), [2, 1, 2]);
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
