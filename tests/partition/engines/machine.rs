//! Virtual machines during a network partition. Each host has its own libvirt.

use std::path::{Path, PathBuf};

use quorate_host::layout::guard_name;
use quorate_rig::judge::runs::Reader;
use quorate_rig::parts::require;
use quorate_rig::unit_host;
use quorate_rig::wait::await_some;

use super::emulators::Emulators;
use super::{Daemon, Frozen, comes_to_rest, cut_off, deploy};
use crate::partition::hosts::Host;
use crate::partition::rig::Cluster;

/// Returns the folder with the guest's kernel and initrd. Fails the test if they are missing.
fn parts() -> PathBuf {
    let folder = unit_host::parts().join("machines");
    let there = rustix::process::getuid().is_root() && folder.join(".done").exists();
    require("libvirt", there);
    folder
}

/// Forms a cluster of three nodes, each with its own libvirt. Returns it with the folder of the guest's files.
pub fn equipped() -> (Cluster, PathBuf) {
    equip(Cluster::prepared(3))
}

pub fn start_libvirt(cluster: &Cluster, at: usize) -> Host {
    Host::Machines(Daemon::begin(&cluster.lab, at, &parts().join("cache")))
}

/// Works like `equipped`, for a cluster that is prepared already.
pub fn equip(mut cluster: Cluster) -> (Cluster, PathBuf) {
    let parts = parts();
    cluster.equip(start_libvirt);
    cluster.form();
    await_some("every node has libvirt", || {
        let nodes = cluster.list(0, "nodes")?;
        let usable = |node: &serde_json::Value| {
            let all = node["executors"].as_array().cloned().unwrap_or_default();
            all.iter().any(|one| one["kind"] == "libvirt" && one["unavailable"].is_null())
        };
        let all = nodes["items"].as_array().cloned().unwrap_or_default();
        if all.iter().all(usable) { Ok(()) } else { Err(nodes.to_string()) }
    });
    (cluster, parts)
}

/// Returns the `executor` and `spec` of a service that runs the guest, with `words` on its kernel command line.
pub fn guest(cluster: &Cluster, parts: &Path, words: &str) -> String {
    let disk = cluster.dir.path().join("disk.img");
    std::fs::File::create(&disk).unwrap().set_len(1 << 20).unwrap();
    let boot = format!(
        "{{kernel: {}, initrd: {}, arguments: \"console=ttyS0 quiet panic=1 {words}\"}}",
        parts.join("vmlinuz").display(),
        parts.join("initrd.gz").display()
    );
    let spec = format!("{{vm_image: {}, vm_memory: 96, vm_network: none, boot: {boot}}}", disk.display());
    format!("executor: libvirt\nspec: {spec}")
}

/// Returns the names of the libvirt domains on all hosts.
pub fn domains(cluster: &Cluster) -> Result<Vec<String>, String> {
    let mut all = Vec::new();
    for at in 0..cluster.count() {
        let mut command = cluster.host(at).command("virsh");
        command.args(["-q", "-c", "qemu:///system", "list", "--all", "--name"]);
        let output = command.output().map_err(|error| error.to_string())?;
        let names = String::from_utf8_lossy(&output.stdout).into_owned();
        all.extend(names.lines().filter(|line| !line.is_empty()).map(str::to_owned));
    }
    Ok(all)
}

#[test]
fn a_machine_cut_off_ends_by_its_deadline_with_its_node_or_its_libvirt_frozen_and_starts_elsewhere_only_after()
 {
    let (cluster, parts) = equipped();
    let owner = |at: usize| guard_name(&cluster.data(at).canonicalize().unwrap());
    let nodes = (0..cluster.count()).map(|at| (cluster.name(at).to_owned(), owner(at))).collect();
    let _watched = Emulators::watch(nodes, cluster.records());
    let mut reader = Reader::default();
    let home = 2;
    let disposable = guest(&cluster, &parts, "deaf").replace("vm_memory", "vm_disposable: true, vm_memory");
    deploy(&cluster, &mut reader, home, "guest", &disposable);
    cut_off(&cluster, &mut reader, home, Frozen::Node);
    let home = cluster.home(&mut reader, "guest/0");
    cut_off(&cluster, &mut reader, home, Frozen::Engine);
    comes_to_rest(&cluster, &mut reader, &["guest"], || domains(&cluster));
}
