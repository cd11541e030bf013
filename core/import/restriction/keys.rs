//! Says of every key of a service whether a restricted deploy may change it.

use quorate_model::env_file::Variables;
use quorate_model::ids::ServiceName;
use quorate_model::spec::{
    ConfigUse, ContainerOptions, ContainerWorkload, HealthPolicy, HealthProbe, NO_NEW_PRIVILEGES, Relations,
    Resources, ServiceAssets, ServiceSpec, SpecDefaults, StackSpec, StackVolume, StatePolicy, USER_PATH,
    Volume, Workload, escape_references, parse_service,
};

use super::host_access::{find_host_access, list_mounts};
use super::scope::ProjectScope;
use crate::compose::LABELS_PATH;
use crate::draft::ServiceDraft;
use crate::origins::VolumeSource;

const MAX_FREE_REPLICAS: u32 = 16;

/// Lists the keys that differ although they are `fixed`, unless their condition allows that. The pattern has no `..`, so
/// a new field does not compile until it is in one of the lists.
macro_rules! compare {
    ($section:ident, $old:expr, $new:expr; free: $($free:ident)*; fixed: $($field:ident $key:literal $(unless $allowed:expr)?,)*) => {{
        let $section { $($free: _,)* $($field: _,)* } = $new;
        let keys = [$(($key, $old.$field == $new.$field $(|| $allowed)?)),*];
        Vec::from_iter(keys.into_iter().filter(|(_, is_allowed)| !*is_allowed).map(|(key, _)| key))
    }};
}

struct ServiceChange<'a> {
    scope: &'a ProjectScope<'a>,
    /// The deployed service, or for a new one a service that has only defaults.
    old: &'a ServiceSpec,
    new: &'a ServiceSpec,
    is_new: bool,
}

/// Returns the keys by their paths in a service file.
pub(super) fn list_forbidden_keys(
    scope: &ProjectScope<'_>,
    new: &ServiceSpec,
    draft: &ServiceDraft,
) -> Vec<&'static str> {
    let plain = if new.stack.is_some() {
        "name: a.stack\ngroup: a\nstack: {services: [a]}"
    } else if new.job.is_some() {
        "job: a\nschedule: '0 0 * * *'\nexecutor: docker\nspec: {image: a}"
    } else {
        "name: a\nexecutor: docker\nspec: {image: a}"
    };
    let plain = parse_service(plain, &SpecDefaults::default()).ok();
    let deployed = scope.find_deployed(&new.name);
    let Some(old) = deployed.or(plain.as_ref()) else { return vec!["name"] };
    let change = ServiceChange { scope, old, new, is_new: deployed.is_none() };
    [
        change.compare_service(draft),
        change.compare_workload(),
        change.compare_options(),
        change.compare_sections(),
        change.compare_data(),
    ]
    .concat()
}

impl ServiceChange<'_> {
    /// A new service may have what the top of the file gives to all services.
    fn is_inherited(&self, is_same: impl Fn(&ServiceSpec) -> bool) -> bool {
        self.is_new && self.scope.own.iter().copied().any(is_same)
    }

    fn compare_service(&self, draft: &ServiceDraft) -> Vec<&'static str> {
        let Self { old, new, .. } = *self;
        let may_scale = new.replicas <= MAX_FREE_REPLICAS
            && new.resources == Resources::default()
            && old.state.dir.is_none();
        let is_plain_job = new.job.as_ref().is_none_or(|job| job.workers.is_none() && !draft.has("after"));
        // The first line is judged by other functions. The cluster fills in the image's pin, and what a file leaves out.
        compare! {
            ServiceSpec, old, new;
            free: recorded_role name group workload container assets state stack relations health
                image_pin runbook stop restart update starts_first overlaps;
            fixed:
                labels "labels",
                machine "executor",
                ports "spec.ports",
                listen "listen" unless new.listen.is_none() || self.is_inherited(|other| other.listen == new.listen),
                addresses "address",
                hooks "hooks",
                job "schedule" unless is_plain_job && old.job.is_some() == new.job.is_some(),
                primary "primary",
                database "database",
                project_database "project_database",
                before_release "before_release",
                clone_rules "on_clone" unless self.is_inherited(|other| other.clone_rules == new.clone_rules),
                uses_database "uses_database" unless self.is_inherited(|other| other.uses_database == new.uses_database),
                front "front",
                route "route",
                replicas "replicas" unless may_scale || !draft.has("replicas"),
                exclusive "exclusive" unless self.is_inherited(|other| other.exclusive == new.exclusive),
                priority "priority" unless !draft.has("priority"),
                keep_on_isolation "on_isolation" unless self.is_inherited(|other| other.keep_on_isolation),
                patience "on_isolation" unless self.is_inherited(|other| other.patience == new.patience),
                resources "resources",
                placement "placement.constraints" unless self.is_inherited(|other| other.placement == new.placement),
                origin "the rules for operators",
                run "run",
        }
    }

    fn compare_workload(&self) -> Vec<&'static str> {
        let (Workload::Container(old), Workload::Container(new)) = (&self.old.workload, &self.new.workload)
        else {
            return Vec::from_iter((self.old.workload != self.new.workload).then_some("executor"));
        };
        let listen = self.new.choose_listen(None).filter(|_| self.scope.context.options.has_releases());
        let is_only_exposed = new
            .ports
            .iter()
            .all(|port| port.host == 0 && listen.is_some_and(|listen| listen.closes(port, &[])));
        let mut keys = compare! {
            ContainerWorkload, old, new;
            free: image pull command entrypoint environment working_dir limits labels user;
            fixed:
                engine "executor",
                ports "spec.ports" unless self.is_new && is_only_exposed,
                mounts "spec.mounts",
                network "spec.network" unless self.is_new && new.network.as_deref() == Some("none"),
        };
        let [old_user, new_user] = [old, new].map(|container| {
            Variables::from_iter(container.user.clone().map(|user| (USER_PATH.to_owned(), user)))
        });
        let may_set_user = new.mounts.is_empty() || self.keeps_texts(USER_PATH, &old_user, &new_user);
        keys.extend((!may_set_user).then_some(USER_PATH));
        keys.extend((!self.keeps_texts(LABELS_PATH, &old.labels, &new.labels)).then_some(LABELS_PATH));
        keys
    }

    /// Equal references are not enough, because the archive may bring the file that has their values.
    fn keeps_texts(&self, path: &'static str, old: &Variables, new: &Variables) -> bool {
        let inserted = self.scope.context.inserted_texts.borrow();
        let is_unchanged =
            |config: &ConfigUse| self.scope.restriction.unchanged_configs.contains(config.name.as_str());
        match (self.old.has_inserted_values(), inserted.get(&(self.new.name.to_string(), path))) {
            (false, None) => old == new,
            (false, Some(texts)) => *old == texts.filled,
            (true, None) => {
                *old == new
                    .iter()
                    .map(|(name, text)| (name.clone(), escape_references(text)))
                    .collect::<Variables>()
            }
            (true, Some(texts)) => {
                old == new && (texts.are_stored || self.new.list_value_configs().all(is_unchanged))
            }
        }
    }

    fn compare_options(&self) -> Vec<&'static str> {
        let old = self.old.container_options();
        let new = self.new.container_options();
        let has_no_mounts = list_mounts(self.new).is_empty();
        let is_in_own_stack =
            new.volumes_in.as_ref().is_some_and(|owner| owner.stack_name() == self.scope.restriction.project);
        // Outside of a stack, it would start from the backups of any former service of its name.
        let may_inherit_data =
            self.new.may_adopt_image_volumes() && self.scope.context.options.has_backup_repository;
        let may_mount = |volume: &Volume| old.volumes.contains(volume) || self.is_open_volume(volume);
        let is_hardened = old.security_opt.is_empty() && new.security_opt == [NO_NEW_PRIVILEGES];
        compare! {
            ContainerOptions, old, new;
            free: tmpfs extra_hosts init read_only shm_size dns no_healthcheck no_host_variables;
            fixed:
                joins_group "spec.network" unless self.is_new,
                aliases "spec.aliases" unless new.joins_group,
                hostname "spec.hostname" unless new.joins_group,
                volumes "spec.volumes" unless is_in_own_stack && new.volumes.iter().all(may_mount),
                volumes_in "spec.volumes" unless is_in_own_stack,
                keep_image_volumes "the backed-up data" unless self.is_new && !may_inherit_data,
                cap_add "spec.cap_add",
                cap_drop "spec.cap_drop" unless old.cap_drop.iter().all(|name| new.cap_drop.contains(name)),
                ulimits "spec.ulimits",
                sysctls "spec.sysctls",
                devices "spec.devices",
                group_add "spec.group_add" unless has_no_mounts,
                security_opt "spec.security_opt" unless is_hardened,
                privileged "spec.privileged",
                mount_options "spec.mounts",
                host_pids "spec.pid",
                propagation "spec.propagation",
        }
    }

    fn is_open_volume(&self, volume: &Volume) -> bool {
        let Volume { name, from, target: _, read_only: _, no_copy: _, part } = volume;
        let mut users = self.scope.own.iter().filter(|spec| spec.uses_stack_volume(name));
        part.is_none()
            && from.as_ref().is_none_or(|owner| self.new.stack_owner() == Some(owner))
            && users.all(|user| find_host_access(&self.scope.restriction.deployed, user).is_none())
    }

    fn compare_sections(&self) -> Vec<&'static str> {
        let Self { old, new, .. } = *self;
        let is_own = |name: &ServiceName| self.scope.services.iter().any(|spec| spec.name == *name);
        let may_follow = |name: &ServiceName| {
            is_own(name)
                || old.relations.after.contains(name)
                || self.is_inherited(|other| other.relations.after.contains(name))
        };
        let relations = compare! {
            Relations, old.relations, new.relations;
            free: starts;
            fixed:
                after "after" unless new.relations.after.iter().all(may_follow),
                needs "needs" unless new.relations.needs.iter().all(is_own),
                with "placement.with" unless new.relations.with.iter().all(is_own),
                apart "placement.apart",
                every_node "replicas",
                auto_rebalance "placement",
        };
        // Plugins and the other probes run on the host.
        let is_checked_inside = new.required_plugins().next().is_none()
            && new.health.check.as_ref().is_none_or(|check| matches!(check.probe, HealthProbe::Exec { .. }));
        let health = compare! {
            HealthPolicy, old.health, new.health;
            free: min_uptime withdraws;
            fixed: check "health.exec" unless is_checked_inside, certificate_port "health.certificate_port",
        };
        let assets = compare! {
            ServiceAssets, old.assets, new.assets;
            free: sgrid_variables;
            fixed: configs "configs" unless new.assets.configs.iter().all(is_plain_file), artifact "artifact", failure "run",
        };
        [relations, health, assets].concat()
    }

    fn compare_data(&self) -> Vec<&'static str> {
        let Self { old, new, .. } = *self;
        let mut keys = compare! {
            StatePolicy, old.state, new.state;
            free: ;
            fixed:
                dir "state.dir" unless old.state.from_image,
                from_image "state.dir" unless old.state.from_image,
                max_loss "state.max_loss",
                standby "state.copies",
                shared_paths "state.shared",
                backup "state.backup",
                declines_backup "state.backup",
        };
        let (Some(old), Some(new)) = (old.stack.as_deref(), new.stack.as_deref()) else { return keys };
        let is_kept = |volume: &StackVolume| {
            new.volumes.contains(volume)
                || new.volumes.contains(&StackVolume { may_start_empty: false, ..volume.clone() })
        };
        let is_known_or_fresh = |volume: &StackVolume| {
            let StackVolume { name, alias, may_start_empty, per_instance: _ } = volume;
            let origins = self.scope.context.origins.borrow();
            let adopts_data = matches!(
                origins.volumes.get(name),
                Some(VolumeSource::Declared { name: Some(_) } | VolumeSource::Folder(_))
            );
            old.volumes.iter().any(|known| known.name == *name)
                || (alias.is_none() && !*may_start_empty && !adopts_data)
        };
        keys.extend(compare! {
            StackSpec, old, new;
            free: services;
            fixed:
                volumes "stack.volumes" unless old.volumes.iter().all(is_kept) && new.volumes.iter().all(is_known_or_fresh),
                snapshot_in "stack.snapshot_in",
                folders "stack.folders",
                excluded_paths "stack.excluded_paths",
        });
        keys
    }
}

/// A template reads the whole catalogue, and a check runs a command.
fn is_plain_file(config: &ConfigUse) -> bool {
    let ConfigUse {
        is_template,
        check,
        name: _,
        version: _,
        path: _,
        on_change: _,
        text: _,
        is_executable: _,
        is_folder: _,
        is_inserted: _,
    } = config;
    !*is_template && check.is_empty()
}
