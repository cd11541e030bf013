//! Decides which folders, scripts and writable files beside a Compose file become configurations, so that the project can run
//! on any node. A configuration is mounted read-only, so a container that does write to one gets an error, and nothing that
//! it wrote can be lost. They are shipped only if that frees the project: on one host, Compose's own mounts serve better.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::asset::MAX_CONFIG_BYTES;
use quorate_model::document::{YamlValue, yaml_text};
use quorate_model::spec::Workload;

use super::host_ties::HostTie;
use super::mounts::{HostMount, is_system_path};
use super::project::ComposeProject;
use super::service::ComposeService;
use crate::draft::yaml_plain;
use crate::input::ARCHIVE_ROOT;
use crate::names::{file_name, is_within};

/// The most configurations that a service may have.
const MAX_CONFIGS: usize = 32;
/// Folders that well-known images only read. The folders of [`INIT_PREFIX`] count too.
const READ_FOLDERS: [&str; 11] = [
    "/custom-cont-init.d",
    "/etc/alertmanager",
    "/etc/cont-init.d",
    "/etc/grafana/provisioning",
    "/etc/loki",
    "/etc/mysql/conf.d",
    "/etc/nginx/templates",
    "/etc/prometheus",
    "/etc/promtail",
    "/etc/temporal/config",
    "/usr/share/logstash/pipeline",
];
const INIT_PREFIX: &str = "/docker-entrypoint";
const SCRIPT_AND_CONFIG_ENDINGS: [&str; 8] =
    ["sh", "js", "py", "lua", "conf", "cnf", "template", "Caddyfile"];
/// Applications also save their settings in these formats, so such a file counts only in a folder `etc`.
const SETTINGS_ENDINGS: [&str; 7] = ["yml", "yaml", "toml", "ini", "cfg", "xml", "properties"];

/// The content of a path that can be shipped.
struct Shipment {
    bytes: Vec<u8>,
    is_folder: bool,
    is_executable: bool,
    is_private: bool,
}

/// What becomes of the mounted paths of a project.
#[derive(Default)]
pub(super) struct ShippingPlan {
    shipments: BTreeMap<String, Shipment>,
    /// The paths that stay on the host, with the reason if the user can act on it.
    obstacles: BTreeMap<String, Option<String>>,
    /// Those of them that stay only because the project is deployed that way.
    deployed: BTreeSet<String>,
}

impl ShippingPlan {
    pub fn new(project: &ComposeProject<'_>, services: &[ComposeService]) -> Self {
        let options = project.context.options;
        let mut plan = Self::default();
        if options.node.is_some() && !options.is_archive {
            return plan;
        }
        for service in services {
            let mounts = service.host_mounts.iter().filter(|mount| !is_system_path(&mount.source));
            for mount in mounts {
                if !plan.obstacles.contains_key(&mount.source)
                    && let Err(reason) = plan.add_mount(project, service, mount)
                {
                    plan.obstacles.insert(mount.source.clone(), reason);
                }
            }
        }
        let mounts = services.iter().flat_map(|service| &service.host_mounts);
        // If only some mounts of a path have `:ro`, the others probably write to it.
        let read =
            BTreeSet::from_iter(mounts.clone().filter(|mount| mount.read_only).map(|mount| &mount.source));
        let written = mounts.filter(|mount| {
            !mount.read_only && (plan.obstacles.contains_key(&mount.source) || read.contains(&mount.source))
        });
        let written = Vec::from_iter(written.map(|mount| mount.source.clone()));
        for path in plan.shipments.keys() {
            if written.iter().any(|other| is_within(path, other) || is_within(other, path)) {
                plan.obstacles.entry(path.clone()).or_insert(Some("a container may write there".to_owned()));
            }
        }
        let is_tied = |service: &ComposeService| {
            !service.host_ties.is_empty()
                || service.host_mounts.iter().any(|mount| plan.obstacles.contains_key(&mount.source))
        };
        let is_pinned = !options.is_archive
            && !options.allows_any_node
            && services.iter().filter(|service| service.replicas.is_some()).any(is_tied);
        let Self { mut shipments, obstacles, deployed } = plan;
        shipments.retain(|path, _| !is_pinned && !obstacles.contains_key(path));
        Self { shipments, obstacles, deployed }
    }

    fn add_mount(
        &mut self,
        project: &ComposeProject<'_>,
        service: &ComposeService,
        mount: &HostMount,
    ) -> Result<(), Option<String>> {
        if !mount.is_relative || mount.is_declared_writable {
            return Err(None);
        }
        if !self.shipments.contains_key(&mount.source) {
            self.shipments.insert(mount.source.clone(), read_shipment(project, mount)?);
        }
        let shipment = &self.shipments[&mount.source];
        // The files of an archive cannot stay a mount. They must only not hide what a container has written.
        let may_hold_data = !project.context.options.is_archive || is_written_on_host(project, mount);
        if !mount.read_only && may_hold_data && !is_plainly_configuration(mount, shipment) {
            return Err(Some("add :ro if it is only read".to_owned()));
        }
        // An engine cannot create a mount point in a read-only folder.
        let targets = service.host_mounts.iter().map(|other| &other.target);
        let mut targets = targets.chain(service.volumes.iter().map(|volume| &volume.target));
        if !mount.read_only
            && targets.any(|target| *target != mount.target && is_within(target, &mount.target))
        {
            return Err(Some("something else is mounted in it".to_owned()));
        }
        if service.draft.count_items("configs") + service.host_mounts.len() > MAX_CONFIGS {
            return Err(Some(format!("the service has more than {MAX_CONFIGS} files")));
        }
        if is_deployed_as_mount(project, service, mount) {
            self.deployed.insert(mount.source.clone());
            return Err(None);
        }
        Ok(())
    }

    /// The tie of a path that is mounted from the host.
    pub fn tie_of(&self, path: &str) -> HostTie {
        match self.obstacles.get(path).filter(|_| !self.deployed.contains(path)) {
            Some(reason) => HostTie::Mount(path.to_owned(), reason.clone()),
            None => HostTie::ShippablePath(path.to_owned()),
        }
    }

    /// Refuses a path of an archive that was not shipped, because the unpacked files are gone after the deploy.
    pub fn refuse_archive_path(&self, project: &ComposeProject<'_>, mount: &HostMount) {
        let Some(below) = mount.source.strip_prefix(ARCHIVE_ROOT) else { return };
        let why =
            self.obstacles.get(&mount.source).and_then(Option::as_deref).unwrap_or("it is mounted with :rw");
        project.context.refuse(&mount.origin, format!(".{below} cannot be mounted from the archive ({why})"),
"commit small files, copy large ones into the image, and keep data in a volume or under an absolute path");
    }

    /// Stores the mounted path, and returns its entry for `configs`.
    pub fn ship(&self, project: &ComposeProject<'_>, mount: &HostMount) -> Option<YamlValue> {
        let context = project.context;
        let shipment = self.shipments.get(&mount.source)?;
        let name = context.add_config(&project.name, &mount.source, &shipment.bytes, shipment.is_private);
        let message = match mount.read_only {
            true => "copied to every node, so an edit takes effect at the next deploy",
            false if context.options.is_archive => {
                "copied to every node and mounted read-only; use a volume for one that a container writes"
            }
            false => "copied to every node and mounted read-only; add :rw to one that a container writes",
        };
        context.note_about(&mount.origin, message, file_name(&mount.source));
        let mut pairs = vec![("name", yaml_text(name)), ("path", yaml_text(&mount.target))];
        pairs.extend(shipment.is_folder.then(|| ("as", yaml_text("folder"))));
        pairs.extend(shipment.is_executable.then(|| ("executable", yaml_plain(true))));
        Some(YamlValue::Map(pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()))
    }
}

fn read_shipment(project: &ComposeProject<'_>, mount: &HostMount) -> Result<Shipment, Option<String>> {
    let context = project.context;
    let Some(host) = context.host else { return Err(None) };
    // A limit is worth naming only for what is not data anyway.
    let explain = |why: String| (mount.read_only || context.options.is_archive).then_some(why);
    let shipment = match host.pack_folder(&mount.source).map_err(explain)? {
        // Nobody has looked at each file, so a folder is always encrypted.
        Some(bytes) => Shipment { bytes, is_folder: true, is_executable: false, is_private: true },
        None => {
            let Some(file) = host.read_file(&mount.source, MAX_CONFIG_BYTES).map_err(explain)? else {
                return Err(explain("it does not exist".to_owned()));
            };
            let is_executable = file.mode & 0o111 != 0;
            Shipment {
                bytes: file.bytes,
                is_folder: false,
                is_executable,
                is_private: file.mode & 0o004 == 0,
            }
        }
    };
    match context.count_bytes(&mount.origin, shipment.bytes.len()) {
        Some(()) => Ok(shipment),
        None => Err(None),
    }
}

/// True if well-known images only read what is mounted at this path.
pub(super) fn is_read_folder(target: &str) -> bool {
    target.starts_with(INIT_PREFIX) || READ_FOLDERS.iter().any(|folder| is_within(target, folder))
}

/// Judges a mount without `:ro`. An empty file is there to be written, as Traefik's `acme.json` is.
fn is_plainly_configuration(mount: &HostMount, shipment: &Shipment) -> bool {
    let target = mount.target.as_str();
    let is_read = is_read_folder(target);
    if shipment.is_folder || shipment.bytes.is_empty() {
        return shipment.is_folder && is_read;
    }
    let ending = file_name(target).rsplit('.').next().unwrap_or_default();
    is_read
        || shipment.bytes.starts_with(b"#!")
        || SCRIPT_AND_CONFIG_ENDINGS.contains(&ending)
        || (SETTINGS_ENDINGS.contains(&ending) && target.contains("/etc/"))
}

/// True if a deployed container writes to a path of its host that this path of an archive may stand for.
fn is_written_on_host(project: &ComposeProject<'_>, mount: &HostMount) -> bool {
    let below = project.context.find_archive_ending(&mount.source).unwrap_or(&mount.source);
    project.list_deployed().any(|spec| match &spec.workload {
        Workload::Container(container) => {
            container.mounts.iter().any(|old| !old.read_only && old.source.ends_with(below))
        }
        Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => false,
    })
}

/// True if the service runs with this very mount, and nothing asks for a change. An unchanged file must restart nothing.
fn is_deployed_as_mount(project: &ComposeProject<'_>, service: &ComposeService, mount: &HostMount) -> bool {
    let is_unpinned = project.context.options.allows_any_node && project.find_deployed_pin().is_some();
    if project.extension.asks_for_failover() || project.context.options.folders_as_volumes || is_unpinned {
        return false;
    }
    project.find_deployed(&service.name).is_some_and(|spec| match &spec.workload {
        Workload::Container(container) => {
            container.mounts.iter().any(|old| old.source == mount.source && old.read_only == mount.read_only)
        }
        Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => false,
    })
}

/// Refuses a path that the deployed service has as a configuration, and that has disappeared. It would become a mount of
/// an empty folder or of nothing, and the rollout would stop a service that works.
pub(super) fn check_shipped_source(project: &ComposeProject<'_>, service: &str, mount: &HostMount) {
    let context = project.context;
    let is_shipped = project.find_deployed(service).is_some_and(|spec| {
        spec.assets.configs.iter().any(|config| config.path.as_ref() == Some(&mount.target))
    });
    if is_shipped && mount.is_relative && context.host.is_some_and(|host| host.is_missing(&mount.source)) {
        context.refuse(
            &mount.origin,
            format!("{} does not exist, and the deployed service would lose {}", mount.source, mount.target),
            "create it, or remove the mount",
        );
    }
}
