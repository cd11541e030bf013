//! Builds the request that creates a run's container. Its only IO is reading the disk devices and earlier OOM kills.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use bollard::models::{
    ContainerCreateBody, HealthConfig, HostConfig, HostConfigLogConfig, Mount, MountType, PortBinding,
    RestartPolicy, RestartPolicyNameEnum, ThrottleDevice,
};
use quorate_host::layout::CgroupNames;
use quorate_host::ports::RunEnvironment;
use quorate_host::system::disk_of;
use quorate_model::effect::StartInstance;
use quorate_model::spec::{ContainerEngine, ContainerWorkload, ResourceLimits, Volume};

use crate::container::engine_access::{EnforcedLimits, ReachableEngine};
use crate::container::image_volumes::describe_local_volume;
use crate::container::labels::{MEMORY_KILLS_LABEL, UNENFORCED_LABEL, run_labels};
use crate::container::networks::{build_aliases, choose_host_name, name_group_network};
use crate::container::options::{set_propagation, translate_options};
use crate::container::selinux::label_mounts;
use crate::container::volumes::VolumeFolder;

/// The instance folder's path inside the container.
const INSTANCE_DIR: &str = "/quorate";
/// The state folder's path inside the container.
pub(crate) const STATE_DIR: &str = "/quorate/state";

pub(super) fn build_create_body(
    engine: &ReachableEngine,
    start: &StartInstance,
    spec: &ContainerWorkload,
    environment: &RunEnvironment,
    volumes: &[VolumeFolder<'_>],
) -> ContainerCreateBody {
    let mut limits = spec.limits;
    // Without the controller, the runtime of a rootless engine fails the start instead of ignoring the limit.
    if engine.rootless.is_some() {
        let EnforcedLimits { cpu, memory, pids, .. } = engine.enforced_limits;
        limits.cpu = limits.cpu.filter(|_| cpu);
        limits.memory = limits.memory.filter(|_| memory);
        limits.memory_high = limits.memory_high.filter(|_| memory);
        limits.pids = limits.pids.filter(|_| pids);
    }
    let disks = if engine.enforced_limits.io {
        find_disk_devices(&[&engine.data_root, &environment.instance_folder])
    } else {
        Vec::new()
    };
    let enforced = EnforcedLimits { io: !disks.is_empty(), ..engine.enforced_limits };
    let mut all_labels = run_labels(&environment.owner, start);
    let stays_here = |volume: &&Volume| volume.from.is_none() && start.spec.state.dir.is_none();
    let local_volumes =
        volumes.iter().map(|folder| folder.volume).filter(stays_here).map(describe_local_volume);
    let unenforced: Vec<String> = unenforced_limits(&spec.limits, enforced)
        .into_iter()
        .map(str::to_owned)
        .chain(local_volumes)
        .collect();
    if !unenforced.is_empty() {
        all_labels.insert(UNENFORCED_LABEL.to_owned(), unenforced.join(","));
    }
    if let Some(cgroups) = &engine.podman_cgroups {
        let kills = cgroups.count_memory_kills(&environment.owner, &start.id.slot);
        all_labels.insert(MEMORY_KILLS_LABEL.to_owned(), kills.to_string());
    }
    all_labels.extend(spec.labels.iter().map(|(key, value)| (key.clone(), value.clone())));
    let grace = i64::try_from(start.spec.stop.grace.0.div_ceil(1_000)).unwrap_or(i64::MAX);
    let network = name_group_network(&environment.owner, &start.spec).or_else(|| spec.network.clone());
    // See `volumes.rs` for why a container with volumes must not reach the folder above them.
    let state = environment.state_folder.as_deref().filter(|_| start.spec.mounts_whole_state());
    let mounts = set_propagation(build_mounts(spec, state, volumes), &start.spec);
    ContainerCreateBody {
        hostname: choose_host_name(&start.spec, start.id.slot.ordinal),
        networking_config: network
            .as_ref()
            .and_then(|network| build_aliases(network, &start.spec, start.id.slot.ordinal)),
        image: Some(spec.image.clone()),
        cmd: non_empty_list(&spec.command),
        entrypoint: non_empty_list(&spec.entrypoint),
        open_stdin: start.spec.is_one_off().then_some(true),
        env: Some(container_environment(environment, state.is_some())),
        working_dir: spec.working_dir.clone(),
        user: spec.user.clone(),
        labels: Some(all_labels),
        exposed_ports: non_empty_list(&spec.ports.iter().map(container_port).collect::<Vec<_>>()),
        healthcheck: start
            .spec
            .container_options()
            .no_healthcheck
            .then(|| HealthConfig { test: Some(vec!["NONE".to_owned()]), ..HealthConfig::default() }),
        stop_timeout: Some(grace),
        host_config: Some(HostConfig {
            cgroup_parent: cgroup_parent(engine, start, environment),
            nano_cpus: limits.cpu.map(|cpu| i64::from(cpu.0) * 1_000_000),
            memory: limits.memory.map(|memory| mib_to_bytes(memory.0)),
            memory_swap: limits.memory.map(|memory| mib_to_bytes(memory.0)),
            memory_reservation: limits.memory_high.map(|memory| mib_to_bytes(memory.0)),
            pids_limit: limits.pids.map(i64::from),
            blkio_device_read_bps: limits.io_read.and_then(|rate| throttle_devices(&disks, rate)),
            blkio_device_write_bps: limits.io_write.and_then(|rate| throttle_devices(&disks, rate)),
            restart_policy: Some(RestartPolicy {
                name: Some(RestartPolicyNameEnum::NO),
                maximum_retry_count: None,
            }),
            port_bindings: port_bindings(spec),
            network_mode: network,
            log_config: Some(log_config(engine.engine)),
            ..label_mounts(mounts, &start.spec, engine.has_selinux, translate_options(&start.spec))
        }),
        ..ContainerCreateBody::default()
    }
}

/// The parent of the container's control group. For a rootless engine, this is outside the guard's control groups.
fn cgroup_parent(
    engine: &ReachableEngine,
    start: &StartInstance,
    environment: &RunEnvironment,
) -> Option<String> {
    if engine.rootless.is_some() {
        return engine
            .podman_cgroups
            .as_ref()
            .map(|_| CgroupNames::new(&environment.owner).slice_name(&start.id.slot));
    }
    let group = environment.cgroup.as_deref()?;
    let slice = group.rsplit('/').next().unwrap_or(group);
    Some(if engine.uses_slice { slice } else { group }.to_owned())
}

pub(super) fn non_empty_list<T: Clone>(list: &[T]) -> Option<Vec<T>> {
    (!list.is_empty()).then(|| list.to_vec())
}

fn mib_to_bytes(mib: u64) -> i64 {
    i64::try_from(mib.saturating_mul(1 << 20)).unwrap_or(i64::MAX)
}

/// The container's environment variables, with host paths replaced by paths inside the container.
fn container_environment(environment: &RunEnvironment, has_state: bool) -> Vec<String> {
    let mut variables: BTreeMap<&str, &str> =
        environment.variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    variables.insert("QUORATE_INSTANCE_DIR", INSTANCE_DIR);
    variables.remove("QUORATE_STATE_DIR");
    if has_state {
        variables.insert("QUORATE_STATE_DIR", STATE_DIR);
    }
    variables.into_iter().map(|(name, value)| format!("{name}={value}")).collect()
}

fn container_port(port: &quorate_model::spec::PortMapping) -> String {
    format!("{}/{}", port.container, port.transport)
}

fn port_bindings(spec: &ContainerWorkload) -> Option<HashMap<String, Option<Vec<PortBinding>>>> {
    let mut all: HashMap<String, Option<Vec<PortBinding>>> = HashMap::new();
    for port in &spec.ports {
        let bound = PortBinding { host_ip: port.address.clone(), host_port: Some(port.host.to_string()) };
        all.entry(container_port(port)).or_default().get_or_insert_default().push(bound);
    }
    (!all.is_empty()).then_some(all)
}

pub(super) fn build_mount(source: String, target: &str, read_only: bool) -> Mount {
    Mount {
        typ: Some(if source.starts_with('/') { MountType::BIND } else { MountType::VOLUME }),
        source: Some(source),
        target: Some(target.to_owned()),
        read_only: Some(read_only),
        ..Mount::default()
    }
}

fn build_mounts(spec: &ContainerWorkload, state: Option<&Path>, volumes: &[VolumeFolder<'_>]) -> Vec<Mount> {
    let state = state.map(|state| build_mount(state.display().to_string(), STATE_DIR, false));
    let others = spec.mounts.iter().cloned().chain(volumes.iter().filter_map(VolumeFolder::to_mount));
    state.into_iter().chain(others.map(|it| build_mount(it.source, &it.target, it.read_only))).collect()
}

/// Chooses a log driver whose output can be read back and is limited in size.
fn log_config(engine: ContainerEngine) -> HostConfigLogConfig {
    let (kind, options) = match engine {
        ContainerEngine::Docker => ("json-file", vec![("max-size", "10m"), ("max-file", "3")]),
        ContainerEngine::Podman => ("k8s-file", vec![("max-size", "10m")]),
    };
    let options = options.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
    HostConfigLogConfig { typ: Some(kind.to_owned()), config: Some(options.collect()) }
}

/// Limits that the engine does not enforce, by their keys.
fn unenforced_limits(limits: &ResourceLimits, enforced: EnforcedLimits) -> Vec<&'static str> {
    limits
        .limit_keys()
        .filter(|name| match *name {
            "cpu_limit" => !enforced.cpu,
            "memory_limit" => !enforced.memory,
            // Engines only support a memory reservation, which does not throttle the container.
            "memory_high" => true,
            "pids_limit" => !enforced.pids,
            _ => !enforced.io,
        })
        .collect()
}

/// Returns the device paths of the disks that hold these folders.
fn find_disk_devices(folders: &[&Path]) -> Vec<PathBuf> {
    let find_device = |folder: &&Path| {
        let number = disk_of(folder)?;
        let name = Path::new("/sys/dev/block").join(number).canonicalize().ok()?;
        Some(Path::new("/dev").join(name.file_name()?)).filter(|device| device.exists())
    };
    let mut devices: Vec<PathBuf> = folders.iter().filter_map(find_device).collect();
    devices.dedup();
    devices
}

fn throttle_devices(disks: &[PathBuf], rate: u64) -> Option<Vec<ThrottleDevice>> {
    let rate = i64::try_from(rate).unwrap_or(i64::MAX);
    let one = |disk: &PathBuf| ThrottleDevice { path: Some(disk.display().to_string()), rate: Some(rate) };
    non_empty_list(&disks.iter().map(one).collect::<Vec<_>>())
}
