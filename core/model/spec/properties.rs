//! What follows from the keys of a service, often from several sections together. It is apart from the sections so that
//! they need not know the whole service.

use std::sync::LazyLock;

use super::health::DEFAULT_MIN_UPTIME;
use super::relations::EVERY_NODE;
use super::stop::SIGTERM;
use super::{
    ContainerOptions, HealthCheck, HealthProbe, JobPolicy, Priority, Relations, RestartWhen, ServiceRole,
    ServiceSpec, Workload,
};
use crate::data::MaxLoss;
use crate::ids::GroupName;
use crate::units::Millis;

impl ServiceSpec {
    /// The only node that the service may run on, if a constraint names one.
    pub fn find_pin(&self) -> Option<crate::ids::NodeId> {
        self.placement.constraints.iter().find_map(super::Constraint::to_pin)
    }

    /// How long an instance keeps serving after it has left the catalogue. The default is zero unless callers have
    /// another instance to switch to.
    pub fn linger_time(&self) -> Millis {
        let has_others = (self.replicas > 1 || self.is_on_every_node() || self.starts_first)
            && self.find_offered_port().is_some();
        let lingers = (has_others || self.needs_address_holder()) && !self.has_primary();
        self.stop.linger.unwrap_or(Millis(if lingers { 1_000 } else { 0 }))
    }

    /// The port of the host that callers are sent to; 0 if it is automatic.
    pub fn find_offered_port(&self) -> Option<u16> {
        let is_on_host = match &self.workload {
            Workload::Container(container) => container.network.as_deref() == Some("host"),
            Workload::Machine(_) => false,
            Workload::Process(_) | Workload::Unit(_) => true,
        };
        let probed = self.health.check.as_ref().filter(|_| is_on_host).and_then(|check| match check.probe {
            HealthProbe::Http { port, .. } | HealthProbe::Tcp { port } | HealthProbe::Grpc { port, .. } => {
                Some(port)
            }
            HealthProbe::Exec { .. } => None,
        });
        self.list_host_ports(&[]).first().map(|(_, port)| port.host).or(probed)
    }

    /// True if the container's image may choose the stop signal.
    pub fn takes_stop_signal_of_image(&self) -> bool {
        matches!(self.workload, Workload::Container(_))
            && self.stop.signal == SIGTERM
            && !self.stop.names_sigterm
    }

    /// True if an instance keeps running when its node has no lease.
    pub fn may_run_without_lease(&self) -> bool {
        self.priority == Priority::Critical || self.keep_on_isolation
    }

    /// The later keys of a container. They are empty for every other workload.
    pub fn container_options(&self) -> &ContainerOptions {
        static NONE: LazyLock<ContainerOptions> = LazyLock::new(ContainerOptions::default);
        self.container.as_deref().unwrap_or(&NONE)
    }

    /// The group whose network the containers join.
    pub fn network_group(&self) -> Option<&GroupName> {
        self.group.as_ref().filter(|_| self.container_options().joins_group)
    }

    pub fn relations(&self) -> &Relations {
        &self.relations
    }

    /// True for `replicas: every_node`.
    pub fn is_on_every_node(&self) -> bool {
        self.relations.every_node
    }

    /// The value of `replicas`, as a file has it.
    pub fn format_replicas(&self) -> String {
        if self.is_on_every_node() { EVERY_NODE.to_owned() } else { self.replicas.to_string() }
    }

    /// The number of instances in a summary: `x3`, or `on every node`.
    pub fn describe_replicas(&self) -> String {
        if self.is_on_every_node() { "on every node".to_owned() } else { format!("x{}", self.replicas) }
    }

    pub fn role(&self) -> ServiceRole {
        match self.recorded_role {
            _ if self.job.is_some() => ServiceRole::Job,
            Some(role) => role,
            None if self.allows_either_role() => ServiceRole::Step,
            None => ServiceRole::Server,
        }
    }

    /// False if the other keys leave no choice: what is always restarted, or has a health check, is a server.
    pub fn allows_either_role(&self) -> bool {
        self.job.is_none() && self.restart.when != RestartWhen::Always && self.health.check.is_none()
    }

    /// True if the role is only the default of a service file, which a project does not rely on.
    pub fn lacks_recorded_role(&self) -> bool {
        self.recorded_role.is_none() && self.allows_either_role()
    }

    /// The role in a project of a cluster whose upgrade to 0.14 is not finished, and that therefore records none. Its nodes of
    /// 0.13 take a service for a step only if another one waits for it.
    pub fn role_in_project(&self, is_awaited: bool) -> ServiceRole {
        if self.lacks_recorded_role() && !is_awaited { ServiceRole::Server } else { self.role() }
    }

    /// True if an instance writes data to its host.
    pub fn keeps_data_on_host(&self) -> bool {
        self.writes_to_host_folder()
            || self.state.dir.is_some()
            || self.borrowed_volumes().next().is_some()
            || self.stack_owner().is_some()
    }

    /// True if a container writes data to its host that no move takes along.
    pub fn writes_to_host_folder(&self) -> bool {
        let mounts = match &self.workload {
            Workload::Container(container) => container.mounts.iter().any(|mount| !mount.read_only),
            Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => false,
        };
        mounts
            || (self.container_options().keep_image_volumes
                && self.state.dir.is_none()
                && self.stack_owner().is_none())
    }

    /// The longest time from its start until an instance is known to be healthy or to have failed.
    pub fn max_start_time(&self) -> Millis {
        let checked = self.health.check.as_ref().map_or(Millis(0), HealthCheck::max_start_time);
        checked.max(self.health.min_uptime.unwrap_or(DEFAULT_MIN_UPTIME)) + self.hooks.max_time_before()
    }

    /// The span of writes that a failover to a standby copy may lose, if `state.max_loss` is a length of time.
    pub fn standby_loss_limit(&self) -> Option<Millis> {
        self.state.standby.as_ref()?.max_loss
    }

    /// What the service's own file lets an instance lose when no standby copy is recent enough.
    pub fn own_max_loss(&self) -> Option<MaxLoss> {
        self.standby_loss_limit().map(|_| MaxLoss::Nothing).or(self.state.max_loss)
    }

    /// True if this is the spec of a start for a job. Such a spec has the attempt's variables in place of a policy.
    pub fn is_job_attempt(&self) -> bool {
        self.workload.environment().is_some_and(|all| all.contains_key("QUORATE_ATTEMPT"))
    }

    /// Converts the service into a job, with one exclusive slot for each shard of each concurrent run.
    #[must_use]
    pub fn into_job(mut self, policy: JobPolicy) -> Self {
        self.restart.when = RestartWhen::Never;
        self.replicas = policy.max_running * policy.shards;
        self.exclusive = Some(true);
        self.health.min_uptime = Some(Millis(0));
        self.job = Some(policy.into());
        self
    }
}
