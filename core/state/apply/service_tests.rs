//! Tests of what a deploy accepts, and of the versions that it makes.

use std::sync::Arc;

use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceSpec, SpecDefaults, UnitSource, UnitWorkload, Workload, parse_service};
use quorate_model::units::MemoryMib;

use super::testkit::{Cluster, service};
use crate::command::Command;
use crate::event::Event;
use crate::{OperationKind, Reply};

fn spec(executor: &str, spec: &str) -> ServiceSpec {
    let text = format!("name: web\nexecutor: {executor}\nspec: {{{spec}}}\n");
    parse_service(&text, &SpecDefaults::default()).unwrap_or_else(|errors| panic!("{errors}"))
}

fn deploy(spec: ServiceSpec) -> Command {
    Command::Deploy { spec: Arc::new(spec) }
}

#[test]
fn what_cannot_run_is_refused_whoever_sends_it() {
    let unit = |source| Workload::Unit(UnitWorkload { source, limits: Default::default() });
    let transient = |command: &[&str]| {
        let command = command.iter().map(|&word| word.to_owned()).collect();
        UnitSource::Transient {
            command,
            environment: Default::default(),
            working_dir: None,
            user: None,
            port: None,
        }
    };
    let machine = |change: fn(&mut quorate_model::spec::MachineWorkload)| {
        let Workload::Machine(mut vm) = spec("libvirt", "vm_image: /a, vm_memory: 16").workload else {
            panic!("no machine")
        };
        change(&mut vm);
        Workload::Machine(vm)
    };
    let Workload::Process(mut process) = spec("process", "command: [run]").workload else {
        panic!("no process")
    };
    process.command.clear();
    let Workload::Container(mut container) = spec("docker", "image: a").workload else {
        panic!("no container")
    };
    container.image.clear();
    let cases = [
        (Workload::Process(process), "web has no command"),
        (Workload::Container(container), "web has no image"),
        (unit(UnitSource::Existing(String::new())), "web has no unit"),
        (unit(transient(&[])), "web has no command with a full path"),
        (unit(transient(&["job"])), "web has no command with a full path"),
        (machine(|vm| vm.image.clear()), "web has no image with a full path"),
        (machine(|vm| vm.memory = MemoryMib(0)), "web has no memory or no processor"),
        (machine(|vm| vm.cpus = 0), "web has no memory or no processor"),
    ];
    let mut c = Cluster::of(&["n1"]);
    for (workload, words) in cases {
        let lacking = ServiceSpec { workload, ..spec("process", "command: [run]") };
        let refusal = c.refused(deploy(lacking));
        assert!(refusal.contains(words) && refusal.contains("spec."), "{refusal}");
    }
    assert!(c.state.services.is_empty());
}

#[test]
fn several_services_are_deployed_all_or_none() {
    let mut c = Cluster::of(&["n1"]);
    c.deploy("web", "");
    c.grant("web/0", "n1");
    let named = |name: &str, more: &str| {
        let text = format!("name: {name}\nspec: {{command: [run]}}\n{more}");
        Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap())
    };
    let file = |more: &str| Command::DeployServices {
        specs: vec![named("api", ""), named("web", "priority: high"), named("worker", more)],
    };
    c.ok(Command::RaiseLevel { to: FeatureLevel::V0_2 });
    let before = c.state.clone();
    let refusal = c.refused(file("stop: {grace: 1h}"));
    assert!(refusal.contains("worker"), "{refusal}");
    assert_eq!((&c.state.services, &c.state.slots), (&before.services, &before.slots));
    assert_eq!((&c.state.operations, c.state.cluster.next_operation), (&before.operations, 1));
    let deployed = |c: &Cluster| {
        c.state.events.iter().filter(|one| matches!(one.event, Event::ServiceDeployed { .. })).count()
    };
    assert_eq!(deployed(&c), 1, "a refused file leaves no event");
    let Reply::Each(replies) = c.ok(file("")) else { panic!("one reply for all") };
    assert!(matches!(replies[..], [Reply::Accepted, Reply::Began(_), Reply::Accepted]), "{replies:?}");
    assert_eq!((deployed(&c), c.state.services.len()), (4, 3));
    let Reply::Each(replies) = c.ok(file("")) else { panic!("one reply for all") };
    assert_eq!(replies, vec![Reply::Unchanged; 3]);
}

#[test]
fn another_executor_is_a_new_version_that_is_rolled_out() {
    let mut c = Cluster::of(&["n1"]);
    c.deploy("web", "");
    c.grant("web/0", "n1");
    c.ok(deploy(spec("podman", "image: web")));
    let record = c.state.services.get(&service("web")).unwrap();
    assert_eq!(record.version.0, 2);
    let rolls = |kind: &OperationKind| matches!(kind, OperationKind::Rollout(rollout) if rollout.total == 1);
    assert!(c.state.operations.values().any(|operation| rolls(&operation.kind)));
    c.ok(deploy(spec("docker", "image: web")));
    assert_eq!(c.state.services.get(&service("web")).unwrap().version.0, 3, "Docker is not Podman");
}
