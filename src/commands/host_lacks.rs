//! Lists what this host lacks for the deployed services, for `quorate join` and `quorate doctor`.

use std::collections::BTreeMap;

use quorate_cli::output_format::print_note;
use quorate_host::subprocess::find_program;
use quorate_model::probes::ProcessNeed;
use quorate_model::spec::{ExecutorKind, ServiceSpec};
use quorate_model::text::clean_line;
use quorate_node::find_missing_software;
use quorate_view::{ClusterView, CoverStatus, NodeView};

const MAX_NAMED_SERVICES: usize = 3;

/// Returns a sentence and a remedy for each thing that is missing.
pub(super) fn list_lacks(view: &ClusterView, node: &NodeView) -> Vec<(String, String)> {
    if node.witness {
        return Vec::new();
    }
    let services = view.services.values().filter(|it| !it.deleting && !it.stopped);
    let services = services.map(|it| (&it.spec, &it.declared_data, it.primary.as_ref()));
    let jobs = view.jobs.values().map(|it| (&it.spec, &it.declared_data, None));
    let mut users = BTreeMap::<(String, String), Vec<&str>>::new();
    for (spec, data, primary) in services.chain(jobs) {
        let host = spec.relations().with.as_ref().and_then(|name| view.services.get(name));
        if !may_run_on(spec, node) || host.is_some_and(|host| !may_run_on(&host.spec, node)) {
            continue;
        }
        let is_backed_up =
            data.iter().any(|it| matches!(it.backup.status, CoverStatus::Covered | CoverStatus::Planned));
        let restic = (is_backed_up && find_program("restic").is_none())
            .then(|| ("restic".to_owned(), "sudo apt install restic".to_owned()));
        let software = describe_software(spec, primary.and_then(|it| it.server_version));
        for lack in [describe_engine(spec, node), software, restic].into_iter().flatten() {
            users.entry(lack).or_default().push(spec.name.as_str());
        }
    }
    let lacks = users.into_iter().map(|((what, remedy), mut names)| {
        let more = if names.len() > MAX_NAMED_SERVICES { " and others" } else { "" };
        names.truncate(MAX_NAMED_SERVICES);
        (format!("this host lacks {} for {}{more}", clean_line(&what), names.join(", ")), remedy)
    });
    lacks.collect()
}

pub(super) fn mention_lacks(view: &ClusterView, name: &str) {
    let Some(node) = view.nodes.values().find(|node| node.name.as_str() == name) else { return };
    for (text, remedy) in list_lacks(view, node) {
        print_note(&format!("note: {text}: {remedy}"));
    }
}

fn may_run_on(spec: &ServiceSpec, node: &NodeView) -> bool {
    spec.placement.constraints.iter().all(|rule| rule.is_met(node.name.as_str(), &node.labels))
}

fn describe_software(spec: &ServiceSpec, server_version: Option<u32>) -> Option<(String, String)> {
    let missing = find_missing_software(spec, server_version)?;
    let what = match missing.need {
        ProcessNeed::Program(name) => name,
        ProcessNeed::Account(name) => format!("the account {name}"),
        ProcessNeed::Port(number) => format!("port {number}"),
    };
    Some((what, missing.command.unwrap_or_else(|| "set it up as on the other hosts".to_owned())))
}

fn describe_engine(spec: &ServiceSpec, node: &NodeView) -> Option<(String, String)> {
    let kind = spec.workload.executor_kind();
    let (program, command) = match kind {
        ExecutorKind::Docker => ("docker", "sudo apt install docker.io"),
        ExecutorKind::Podman => {
            ("podman", "sudo apt install podman && sudo systemctl enable --now podman.socket")
        }
        ExecutorKind::Libvirt => ("virsh", "sudo apt install libvirt-daemon-system"),
        ExecutorKind::Process | ExecutorKind::Systemd => return None,
    };
    let fact = node.executors.iter().find(|fact| fact.kind == kind);
    if fact.is_some_and(|fact| fact.unavailable.is_none()) {
        return None;
    }
    if find_program(program).is_none() {
        return Some((kind.to_string(), command.to_owned()));
    }
    Some((format!("a working {kind}"), fact?.unavailable.as_ref()?.remedy.clone()))
}
