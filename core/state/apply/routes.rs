//! Keeps each route of a front to one service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::ServiceName;
use quorate_model::routes::{TAKEOVER_LABEL, remove_route};
use quorate_model::spec::ServiceSpec;

use super::{EntryApplier, refused};
use crate::Rejection;
use crate::event::{Event, Severity};

impl EntryApplier<'_> {
    /// Refuses a route that another service has, unless the spec takes it over. Comes before the specs are stored.
    pub(super) fn claim_routes(&mut self, specs: &[Arc<ServiceSpec>]) -> Result<(), Rejection> {
        self.check_routes_differ(specs)?;
        let mut taken = Vec::new();
        for spec in specs {
            let named = spec.labels.get(TAKEOVER_LABEL).map(String::as_str);
            for (route, other) in self.state.list_contested_routes(spec) {
                let loser = &other.name;
                if specs.iter().any(|new| new.name == *loser) {
                    continue;
                }
                let is_named = named == Some(loser.as_str())
                    || other.group.as_ref().is_some_and(|group| named == Some(group.as_str()));
                let is_renamed =
                    other.stack_owner() == spec.stack_owner() && self.state.has_left_stack(other);
                if !is_named && !is_renamed {
                    return Err(refused(
                        format!("{} cannot have the host {route}, because {loser} has it", spec.name),
                        format!(
                            "choose another host, or write {TAKEOVER_LABEL}: {loser} beside host to take it over"
                        ),
                    ).about(&spec.name, "labels.host"));
                }
                taken.push((route, loser.clone(), &spec.name));
            }
        }
        for (route, loser, winner) in taken {
            self.change_service(&loser, |record| {
                remove_route(&mut Arc::make_mut(&mut record.spec).labels, &route);
            });
            let text = format!("{winner} takes the host {route} over from {loser}");
            self.emit_event(Event::Noted {
                subject: format!("service {loser}"),
                level: Severity::Notice,
                text,
            });
        }
        Ok(())
    }

    /// Takes the routes that these specs want from the services that leave their project, as after a renaming.
    pub(super) fn free_routes(&mut self, specs: &[Arc<ServiceSpec>], leaving: &BTreeSet<ServiceName>) {
        let contested = specs.iter().flat_map(|spec| self.state.list_contested_routes(spec));
        let freed = contested.filter(|(_, other)| leaving.contains(&other.name));
        let freed = Vec::from_iter(freed.map(|(route, other)| (route, other.name.clone())));
        for (route, loser) in freed {
            self.change_service(&loser, |record| {
                remove_route(&mut Arc::make_mut(&mut record.spec).labels, &route);
            });
        }
    }

    fn check_routes_differ(&self, specs: &[Arc<ServiceSpec>]) -> Result<(), Rejection> {
        let mut owners = BTreeMap::new();
        for spec in specs.iter().filter(|spec| spec.job.is_none()) {
            for route in self.state.list_routes(&spec.labels) {
                let has_it = |name| {
                    self.state
                        .services
                        .get(name)
                        .is_some_and(|old| self.state.list_routes(&old.spec.labels).contains(&route))
                };
                if let Some(first) = owners.insert(route.clone(), &spec.name)
                    && !(has_it(first) && has_it(&spec.name))
                {
                    return Err(refused(
                        format!("both {first} and {} have the host {route}", spec.name),
                        "give one of them another host, or a path such as shop.example/api",
                    )
                    .about(&spec.name, "labels.host"));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Version;
    use quorate_model::level::FeatureLevel;

    use super::super::testkit::{Cluster, service, spec};
    use crate::command::{Command, ReleaseOrder, ReleaseStep};

    #[test]
    fn a_renamed_service_gets_its_host_only_once_it_is_through() {
        let deploy = |name, pruned: Option<&str>| {
            let mut order = Box::new(ReleaseOrder::new("api".parse().unwrap()));
            order.pruned.extend(pruned.map(service));
            Command::DeployRelease { specs: vec![spec(name, "group: api\nlabels: {host: a.example}")], order }
        };
        let advance = |c: &mut Cluster, number, last| {
            for step in [ReleaseStep::Prepared, last] {
                c.ok(Command::AdvanceRelease { project: "api".parse().unwrap(), number, step });
            }
        };
        let through = |name| ReleaseStep::Through(vec![service(name)]);
        let routed = |c: &Cluster| {
            let specs = c.state.services.values().filter(|it| !it.deleting).map(|it| &it.spec);
            let routed = specs.filter(|it| c.state.labels_for_fronts(it).contains_key("host"));
            Vec::from_iter(routed.map(|it| it.name.to_string()))
        };
        let mut c = Cluster::of(&["n1"]);
        c.ok(Command::RaiseLevel { to: FeatureLevel::V0_13 });
        c.ok(deploy("api-web", None));
        advance(&mut c, 1, through("api-web"));
        c.refused(deploy("api-app", None));

        c.ok(deploy("api-bad", Some("api-web")));
        advance(&mut c, 2, ReleaseStep::Fail { service: service("api-bad"), because: "it exits".to_owned() });
        assert_eq!(routed(&c), ["api-web"]);
        advance(&mut c, 2, ReleaseStep::Conclude);
        assert_eq!(routed(&c), ["api-web"]);

        c.ok(deploy("api-app", Some("api-web")));
        assert_eq!(routed(&c), ["api-web"]);
        advance(&mut c, 3, through("api-app"));
        assert_eq!(routed(&c), ["api-app"]);

        c.ok(Command::RollBack { service: service("api"), to: None });
        assert_eq!(routed(&c), ["api-app"]);
        advance(&mut c, 4, through("api-web"));
        assert_eq!(routed(&c), ["api-web"]);
    }

    #[test]
    fn a_host_changes_its_owner_only_by_a_takeover_that_names_the_owner() {
        let deploy = |name, labels| Command::Deploy { spec: spec(name, &format!("labels: {{{labels}}}")) };
        let host_of =
            |c: &Cluster, name| c.state.services.get(&service(name)).unwrap().spec.labels["host"].clone();
        let mut c = Cluster::of(&["n1"]);
        c.ok(Command::RaiseLevel { to: FeatureLevel::V0_12 });
        c.ok(deploy("web", "host: 'a.example b.example'"));
        c.refused(deploy("staging", "host: A.example"));
        c.ok(deploy("api", "host: a.example/api"));
        c.ok(Command::Restart { service: service("web") });
        c.ok(deploy("next", "host: a.example, takes_host_from: web"));
        assert_eq!(host_of(&c, "web"), "b.example");
        c.refused(deploy("copy", "host: a.example, takes_host_from: web"));
        c.ok(Command::RollBack { service: service("web"), to: Some(Version(1)) });
        assert_eq!(host_of(&c, "web"), "b.example");
        let specs = ["one", "two"].map(|name| spec(name, "labels: {host: c.example}")).into();
        c.refused(Command::DeployServices { specs });
    }

    #[test]
    fn a_wildcard_has_an_owner_only_once_the_upgrade_is_final() {
        let with_host = |name, host| spec(name, &format!("labels: {{host: '{host}'}}"));
        let deploy = |name| Command::Deploy { spec: with_host(name, "*.shop.example") };
        let mut c = Cluster::of(&["n1"]);
        c.ok(Command::RaiseLevel { to: FeatureLevel::V0_13 });
        c.ok(deploy("one"));
        c.ok(deploy("two"));
        let sharers = |c: &Cluster, name, host| c.state.list_host_sharers(&with_host(name, host)).len();
        assert_eq!((c.state.level, sharers(&c, "new", "a.shop.example")), (FeatureLevel::V0_13, 0));

        c.ok(Command::RaiseLevel { to: FeatureLevel::V0_14 });
        c.refused(deploy("three"));
        assert_eq!(sharers(&c, "new", "a.shop.example"), 2);
        assert_eq!(sharers(&c, "new", "shop.example a.b.shop.example"), 0);
        c.ok(Command::Deploy {
            spec: with_host("named", "a.shop.example a.blog.example a.wiki.example/api"),
        });
        assert_eq!(sharers(&c, "named", "a.shop.example"), 0);
        assert_eq!((sharers(&c, "new", "*.blog.example"), sharers(&c, "new", "*.wiki.example")), (0, 1));
    }
}
