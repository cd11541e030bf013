//! Hides the parts of a service that may be secret from callers who may only view it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::address::FloatingAddress;
use crate::database::{DatabaseSpec, FirstData};
use crate::front::FrontSpec;
use crate::spec::{self, HealthProbe, ServiceSpec, UnitSource, Workload};

pub(super) const HIDDEN: &str = "(hidden)";

impl ServiceSpec {
    /// The service as a viewer may see it.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let mut shown = self.clone();
        shown.hide_secrets();
        shown
    }
}

trait HideSecrets {
    fn hide_secrets(&mut self);
}

/// The pattern has no `..`, so a new key does not compile until it is in one of the two lists.
macro_rules! visibility {
    ($($($section:ident)::+ { shown: $($shown:ident)* $(; filtered: $($filtered:ident)+)? })*) => {$(
        impl HideSecrets for $($section)::+ {
            fn hide_secrets(&mut self) {
                let Self { $($shown: _,)* $($($filtered,)+)? } = self;
                $($($filtered.hide_secrets();)+)?
            }
        }
    )*};
}

// A viewer reads what is `shown`. Of what is `filtered`, a text is hidden, a map keeps only its names, and a section
// follows its own row. So a new section belongs under `filtered`, even if it has no secret yet.
visibility! {
    ServiceSpec {
        shown: name group labels runbook recorded_role image_pin replicas exclusive priority keep_on_isolation patience starts_first overlaps
            origin run listen stack project_database before_release uses_database clone_rules;
        filtered: workload container ports addresses assets hooks state job primary database resources placement
            relations health stop restart update machine front route
    }
    spec::ProcessWorkload { shown: command working_dir user port; filtered: environment limits }
    spec::ContainerWorkload {
        shown: engine image pull command entrypoint working_dir user network labels;
        filtered: environment ports mounts limits
    }
    spec::ContainerOptions {
        shown: joins_group aliases cap_add cap_drop ulimits tmpfs extra_hosts init read_only hostname shm_size sysctls dns
            devices group_add security_opt privileged keep_image_volumes no_healthcheck no_host_variables host_pids
            propagation volumes_in;
        filtered: volumes mount_options
    }
    spec::PortMapping { shown: address host container transport }
    spec::Mount { shown: source target read_only }
    spec::MountOptions { shown: external selinux }
    spec::Volume { shown: name target read_only from no_copy part }
    spec::UnitWorkload { shown: ; filtered: source limits }
    spec::MachineWorkload { shown: image memory cpus network graphics; filtered: boot }
    spec::MachineOptions { shown: disposable disk_size; filtered: user_data network_config }
    spec::MachineBoot { shown: kernel initrd arguments }
    spec::ResourceLimits { shown: cpu memory memory_high pids io_read io_write }
    spec::NamedPorts { shown: own published probed }
    FloatingAddress { shown: ip interface attach secret }
    spec::ServiceAssets { shown: artifact sgrid_variables failure; filtered: configs }
    spec::ConfigUse { shown: name version path on_change is_template check is_executable is_folder is_inserted; filtered: text }
    spec::Hooks { shown: ; filtered: before_start after_stop }
    spec::Hook { shown: command timeout }
    spec::StatePolicy { shown: dir max_loss shared_paths from_image declines_backup; filtered: standby backup }
    spec::StandbyPolicy { shown: copies every pause max_loss; filtered: snapshot }
    spec::DataBackupPolicy {
        shown: repository secret schedule keep pause own_pause read_only calendar exclude from is_of_operator;
        filtered: snapshot
    }
    spec::JobPolicy {
        shown: schedules time_zone spread after max_running replaces catch_up start_within timeout retries backoff
            retries_lost shards workers good_history bad_history
    }
    spec::PrimaryPolicy { shown: hooks sync is_sync_auto max_lag is_manual timeout rebuild_after }
    DatabaseSpec { shown: kind password tls; filtered: parameters access first_data }
    FrontSpec { shown: role acme_ca_root certificates trusted_proxies; filtered: email acme_ca }
    spec::RoutePolicy { shown: redirect_www basic_auth timeout maintenance maintenance_page; filtered: caddy }
    spec::Resources { shown: cpu memory }
    spec::Placement { shown: spread; filtered: constraints affinity }
    spec::Constraint { shown: attribute equal value }
    spec::Affinity { shown: weight; filtered: constraint }
    spec::Relations { shown: after needs with apart every_node auto_rebalance starts }
    spec::HealthPolicy { shown: min_uptime withdraws certificate_port; filtered: check }
    spec::HealthCheck { shown: interval timeout failures successes start_period host; filtered: probe http }
    spec::HttpOptions { shown: tls tls_skip_verify follow_redirects expected_status; filtered: headers }
    spec::StopPolicy { shown: signal names_sigterm grace isolated_grace linger }
    spec::RestartPolicy { shown: when backoff_min backoff_max move_after }
    spec::UpdatePolicy { shown: parallel canary healthy_for deadline on_failure needs_approval }
}

impl HideSecrets for Workload {
    fn hide_secrets(&mut self) {
        match self {
            Self::Process(process) => process.hide_secrets(),
            Self::Container(container) => container.hide_secrets(),
            Self::Unit(unit) => unit.hide_secrets(),
            Self::Machine(machine) => machine.hide_secrets(),
        }
    }
}

impl HideSecrets for UnitSource {
    fn hide_secrets(&mut self) {
        match self {
            Self::Transient { environment, command: _, working_dir: _, user: _, port: _ } => {
                environment.hide_secrets();
            }
            Self::Existing(_) => {}
        }
    }
}

impl HideSecrets for HealthProbe {
    fn hide_secrets(&mut self) {
        let (Self::Http { port: _, path: _ }
        | Self::Tcp { port: _ }
        | Self::Exec { command: _ }
        | Self::Grpc { port: _, service: _ }) = self;
    }
}

impl HideSecrets for FirstData {
    fn hide_secrets(&mut self) {
        match self {
            // `initdb --set` takes any parameter of the server.
            Self::New(words) | Self::Restored(words) => words.hide_secrets(),
            Self::Adopted(_, _) => {}
        }
    }
}

impl HideSecrets for String {
    fn hide_secrets(&mut self) {
        HIDDEN.clone_into(self);
    }
}

impl<T: HideSecrets> HideSecrets for BTreeMap<String, T> {
    fn hide_secrets(&mut self) {
        self.values_mut().for_each(T::hide_secrets);
    }
}

impl<T: HideSecrets> HideSecrets for Vec<T> {
    fn hide_secrets(&mut self) {
        self.iter_mut().for_each(T::hide_secrets);
    }
}

impl<T: HideSecrets> HideSecrets for Option<T> {
    fn hide_secrets(&mut self) {
        self.iter_mut().for_each(T::hide_secrets);
    }
}

impl<T: HideSecrets> HideSecrets for Box<T> {
    fn hide_secrets(&mut self) {
        T::hide_secrets(self);
    }
}

impl<T: HideSecrets + Clone> HideSecrets for Arc<T> {
    fn hide_secrets(&mut self) {
        Arc::make_mut(self).hide_secrets();
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;

    #[test]
    fn a_database_shows_no_value_that_may_hold_a_password() {
        for keys in [
            "kind: redis, access: ['app on >hunter2 ~*']",
            "kind: postgres, access: ['host all all all ldap ldapbindpasswd=hunter2']",
            "kind: postgres, parameters: {app.jwt_secret: hunter2}",
            "kind: postgres, restore: [fetch, --key=hunter2]",
            "kind: postgres, initdb: [--set=app.key=hunter2]",
        ] {
            let spec = one(&format!("name: db\ndatabase: {{{keys}}}"));
            assert!(spec.to_yaml().contains("hunter2"), "{keys}");
            assert!(!format!("{:?}", spec.without_secrets()).contains("hunter2"), "{keys}");
        }
    }

    #[test]
    fn variables_and_headers_keep_their_names_alone() {
        let text = "name: web\nspec: {command: [web], environment: {KEY: one-secret}}\n\
                    health: {http: {port: 1, headers: {Authorization: another-secret}}}\nconfigs: [{name: a, text: secret}]";
        let shown = one(text).without_secrets().to_yaml();
        assert!(shown.contains("KEY") && shown.contains("Authorization"), "{shown}");
        assert!(!shown.contains("secret"), "{shown}");
    }
}
