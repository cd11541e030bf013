//! Decides what a non-admin may ask for once a node has rules for operators. The node that is asked checks this before
//! it proposes the command, because the log does not record roles.
//!
//! A spec that a non-admin deploys is marked as restricted, and each node then applies its own rules to it. An unmarked
//! spec runs everywhere, so a non-admin may only influence it if the rules of all nodes allow it anyway.
//!
//! Placement reads each node's rules from its facts, and the node checks its own file again before each start. Specs
//! are marked only while some node has rules, so a cluster without rules stores nothing extra.

use std::collections::BTreeSet;

use quorate_model::ids::{AssetName, GroupName, NodeId, ServiceName, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::operator_rules::OperatorRules;
use quorate_model::spec::{ServiceSpec, StackSpec};

use crate::command::{Command, DatabaseAction, Influence};
use crate::{NodeRecord, OperationKind, RollbackValues, State, slot_range};

/// Why a non-admin may not do something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperatorDenial {
    pub because: String,
    pub remedy: &'static str,
}

impl State {
    /// True if any node restricts what non-admins may run.
    pub fn has_operator_rules(&self) -> bool {
        self.nodes.values().any(|record| record.facts.operator_rules.is_some())
    }

    /// The nodes on which a non-admin may run anything as the node's account.
    pub fn unrestricted_nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.hosts().filter(|(_, record)| record.facts.operator_rules.is_none()).map(|(node, _)| node)
    }

    /// Sets the mark of a spec that is about to be deployed. A non-admin who deploys a file unchanged changes nothing.
    pub fn mark_restricted(&self, spec: &mut ServiceSpec, is_admin: bool) {
        let is_deployed = self.services.get(&spec.name).is_some_and(|record| record.is_deployed_as(spec));
        spec.origin.restricted =
            !is_admin && !is_deployed && self.has_operator_rules() && !self.extends_backed_up_stack(spec);
    }

    /// An admin's stack with a repository or a secret of its own. Only its owner has those, and it runs no code, so a
    /// non-admin may release its members. With `from`, they could read another's data; with folders, root reads their paths.
    fn find_backed_up_stack(&self, name: &ServiceName) -> Option<&ServiceSpec> {
        let record = self.services.get(name).filter(|record| !record.stopped && !record.deleting)?;
        let owner = &*record.spec;
        let policy = owner.state.backup.as_ref()?;
        let is_open = self.level >= FeatureLevel::V0_13
            && !owner.origin.restricted
            && !policy.is_confined()
            && policy.from.is_none()
            && owner.stack.as_ref()?.folders.is_empty()
            && !self.list_stack_members(name).is_empty();
        is_open.then_some(owner)
    }

    /// True if the spec differs from such a stack only in its members and in further volumes. It then stays the admin's.
    fn extends_backed_up_stack(&self, spec: &ServiceSpec) -> bool {
        let Some(owner) = self.find_backed_up_stack(&spec.name) else { return false };
        let (Some(old), Some(new)) = (owner.stack.as_deref(), spec.stack.as_deref()) else { return false };
        let stack = StackSpec { services: new.services.clone(), volumes: new.volumes.clone(), ..old.clone() };
        let extended = ServiceSpec { stack: Some(stack.into()), ..owner.clone() };
        *spec == extended && old.volumes.iter().all(|volume| new.volumes.contains(volume))
    }

    /// Checks a command of a non-admin.
    pub fn check_operator_command(&self, command: &Command) -> Result<(), OperatorDenial> {
        let rules =
            self.hosts().filter_map(|(node, record)| Some((node, record.facts.operator_rules.as_ref()?)));
        let check = OperatorCheck { state: self, rules: rules.collect() };
        if check.rules.is_empty() { Ok(()) } else { check.check_command(command) }
    }

    fn hosts(&self) -> impl Iterator<Item = (&NodeId, &NodeRecord)> {
        self.nodes.iter().filter(|(_, record)| !record.witness)
    }
}

struct OperatorCheck<'a> {
    state: &'a State,
    rules: Vec<(&'a NodeId, &'a OperatorRules)>,
}

impl OperatorCheck<'_> {
    fn check_command(&self, command: &Command) -> Result<(), OperatorDenial> {
        match command.row().influence {
            Influence::Nothing => Ok(()),
            Influence::Service(service) => self.check_service(service),
            Influence::NewSpecs(specs) => specs.iter().try_for_each(|spec| self.check_deploy(spec)),
            Influence::Rollback(service, to, values) => self.check_rollback(service, to, values),
            Influence::Release(specs, order) => {
                specs.iter().try_for_each(|spec| self.check_deploy(spec))?;
                // A release that replaces an unfinished one decides the fate of its changes too.
                let unfinished =
                    self.state.candidates.get(&order.project).into_iter().flat_map(|it| it.changes.keys());
                order.pruned.iter().chain(unfinished).try_for_each(|name| self.check_service(name))
            }
            Influence::NewClone(specs, original) => {
                self.check_original(original)?;
                // The stack and the PostgreSQL of a clone run no code of the caller.
                let mut containers =
                    specs.iter().filter(|spec| spec.stack.is_none() && spec.database.is_none());
                containers
                    .try_for_each(|spec| self.check_spec(spec).and_then(|()| self.check_gained_secrets(spec)))
            }
            Influence::Original(project) => self.check_original(
                self.state.project_clones.get(project).map_or(project, |it| &it.order.original),
            ),
            Influence::UndoneRollout(service) => {
                self.check_undone_project(service)?;
                self.check_rollback(
                    service,
                    self.state.rollouts.get(service).and_then(|it| it.previous),
                    RollbackValues::Earlier,
                )
            }
            Influence::Inside(service) => self.check_exec(service),
            Influence::OneOff(service, release) => {
                self.check_exec(service)?;
                // If there is no such version, `apply` refuses the command and says so.
                let Ok(spec) = self.state.find_one_off_source(service, release) else { return Ok(()) };
                self.check_spec(&spec)?;
                self.check_group_network(&spec)?;
                spec.stack_owner().map_or(Ok(()), |owner| self.check_service(owner))
            }
            Influence::Operation(operation) => match self.state.operations.get(&operation).map(|it| &it.kind)
            {
                Some(OperationKind::Rollout(rollout)) => {
                    self.check_undone_project(&rollout.service)?;
                    self.check_service(&rollout.service)
                }
                _ => Ok(()),
            },
            Influence::Database(project, action) => self.check_database_action(project, action),
            Influence::Config(name) => {
                self.check_not_cluster_secret(name)?;
                self.check_project_secret(name)?;
                self.check_asset(&format!("the configuration {name}"), |spec| uses_config(spec, name))
            }
            Influence::Artifact(name) => self.check_asset(&format!("the artifact {name}"), |spec| {
                spec.assets.artifact.as_ref().is_some_and(|(used, _)| used == name)
            }),
        }
    }

    fn check_deploy(&self, spec: &ServiceSpec) -> Result<(), OperatorDenial> {
        let known = self.state.services.get(&spec.name);
        if known.is_some_and(|record| record.is_deployed_as(spec) && !record.stopped) {
            return Ok(());
        }
        self.check_gained_database(spec)?;
        if self.state.extends_backed_up_stack(spec) {
            self.check_released(&spec.name)?;
        } else {
            self.check_service(&spec.name)?;
            self.check_spec(spec)?;
        }
        // These relations also decide where the other service runs, and when it may stop.
        let relations = spec.relations();
        relations.needs.iter().chain(&relations.with).chain(&relations.apart).try_for_each(|other| {
            if spec.stack_owner() == Some(other) {
                self.check_released(other)
            } else {
                self.check_service(other)
            }
        })?;
        self.state
            .list_host_sharers(spec)
            .into_iter()
            .try_for_each(|other| self.check_service(&other.name))?;
        // A new stack takes the data of the services that it names.
        spec.stack.iter().flat_map(|stack| &stack.services).try_for_each(|name| self.check_service(name))?;
        self.check_group_network(spec)?;
        self.check_gained_secrets(spec)
    }

    /// A clone has the data and the secrets of its original, so it is for those who may deploy that.
    fn check_original(&self, project: &GroupName) -> Result<(), OperatorDenial> {
        let services = self.state.list_project_services(project);
        services.into_iter().try_for_each(|service| self.check_released(&service.spec.name))
    }

    fn check_gained_secrets(&self, spec: &ServiceSpec) -> Result<(), OperatorDenial> {
        let known = self.state.services.get(&spec.name);
        self.check_gained_project_secrets(spec)?;
        // An instance can print what it is given, so a secret of an admin's service would not stay secret.
        for name in spec.assets.stored_configs().map(|config| &config.name).chain(&spec.route.basic_auth) {
            if self.state.is_secret_config(name)
                && !known.is_some_and(|record| uses_config(&record.spec, name))
            {
                self.check_asset(&format!("the secret {name}"), |other| uses_config(other, name))?;
            }
        }
        Ok(())
    }

    /// The server creates and adopts databases as its superuser, and an extension may run code there. A container that gets
    /// the password of a project is trusted like the other services of that project.
    fn check_gained_database(&self, spec: &ServiceSpec) -> Result<(), OperatorDenial> {
        let Some(project) = &spec.group else { return Ok(()) };
        if let Some(wanted) = &spec.project_database {
            let is_granted = self.state.project_databases.get(project).is_some_and(|record| {
                let known = &record.wanted;
                (&wanted.server, &wanted.name) == (&known.server, &known.name)
                    && wanted.extensions.is_subset(&known.extensions)
                    && wanted.shared_with.is_subset(&known.shared_with)
                    && (!wanted.adopts || known.adopts)
            });
            if !is_granted {
                self.check_service(&wanted.server).map_err(|denial| OperatorDenial {
                    because: format!(
                        "{project} asks {} for a database, and {}",
                        wanted.server, denial.because
                    ),
                    remedy: "an admin has to deploy the first release with this x-quorate.database",
                })?;
            }
        }
        let known = self.state.services.get(&spec.name);
        if spec.uses_database.is_none() || known.is_some_and(|it| it.spec.uses_database == spec.uses_database)
        {
            return Ok(());
        }
        let fellows = self.state.services.values().filter(|other| other.spec.group.as_ref() == Some(project));
        let fellows = Vec::from_iter(fellows.map(|other| &other.spec));
        // An admin's `shared_with` may name a project that is not deployed yet, and anybody could take that name.
        if let Some(lender) = spec.uses_database.as_ref().filter(|used| *used != project)
            && fellows.iter().all(|other| other.uses_database != spec.uses_database)
            && let Ok(owner) = ServiceName::of_stack(lender.as_str())
        {
            self.check_released(&owner).map_err(|denial| OperatorDenial {
                because: format!("{project} asks for the database of {lender}, and {}", denial.because),
                remedy: "an admin has to deploy the first release with this x-quorate.database",
            })?;
        }
        fellows.into_iter().try_for_each(|other| self.check_released(&other.name))
    }

    fn check_database_action(
        &self,
        project: &GroupName,
        action: DatabaseAction,
    ) -> Result<(), OperatorDenial> {
        let Some(record) = self.state.project_databases.get(project) else { return Ok(()) };
        if action == DatabaseAction::Disown {
            self.check_service(&record.wanted.server)?;
        }
        ServiceName::of_stack(project.as_str()).map_or(Ok(()), |stack| self.check_released(&stack))
    }

    /// A service may keep a project's secret that an admin has given it, but gets no other.
    fn check_gained_project_secrets(&self, spec: &ServiceSpec) -> Result<(), OperatorDenial> {
        let known = self.state.services.get(&spec.name);
        let files = spec.assets.stored_configs().map(|config| &config.name);
        files
            .chain(&spec.route.basic_auth)
            .chain(spec.list_attach_secrets())
            .filter(|name| !known.is_some_and(|record| uses_config(&record.spec, name)))
            .try_for_each(|name| self.check_project_secret(name))
    }

    /// A project owns `PROJECT.env`, and the secrets that a deploy has made for any of its releases. They are for those
    /// who may change all of the project.
    fn check_project_secret(&self, name: &AssetName) -> Result<(), OperatorDenial> {
        let state = self.state;
        self.check_unclaimed_variables(name)?;
        let mut owners: BTreeSet<&str> = name.as_str().strip_suffix(".env").into_iter().collect();
        if state.is_secret_config(name) {
            for ((project, _), release) in state.releases.iter() {
                let mut specs = release.members.values().map(|member| &member.spec);
                // A file may also name a secret that is not the project's. Only a deploy stores the values of references.
                let is_made = name.as_str().starts_with(&format!("{project}-"));
                if specs.any(|spec| {
                    (is_made && uses_config(spec, name))
                        || spec.list_value_configs().any(|it| it.name == *name)
                }) {
                    owners.insert(project.as_str());
                }
            }
        }
        for spec in state.services.values().map(|record| &record.spec) {
            let Some(project) = spec.group.as_ref().filter(|group| owners.contains(group.as_str())) else {
                continue;
            };
            self.check_released(&spec.name).map_err(|denial| OperatorDenial {
                because: format!("{name} belongs to the project {project}, and {}", denial.because),
                ..denial
            })?;
        }
        Ok(())
    }

    /// An admin's `PROJECT.env` is the admin's until the admin deploys that project, or gives the secret to a service.
    /// An operator's own service in a group of that name is no such project.
    fn check_unclaimed_variables(&self, name: &AssetName) -> Result<(), OperatorDenial> {
        let Some(project) = name.as_str().strip_suffix(".env") else { return Ok(()) };
        let is_member =
            |spec: &ServiceSpec| spec.group.as_ref().is_some_and(|group| group.as_str() == project);
        let mut versions = self.state.services.values().flat_map(|record| &record.versions);
        if !self.state.reserved_variables.contains_key(name)
            || versions
                .any(|it| uses_config(&it.spec, name) || (is_member(&it.spec) && !it.spec.origin.restricted))
        {
            return Ok(());
        }
        Err(OperatorDenial {
            because: format!(
                "an admin has stored {name} as the variables of the project {project}, and has not deployed it"
            ),
            remedy: "this takes the role admin; store a secret for operators under a name that does not end in .env",
        })
    }

    /// Like [`Self::check_service`], for a release that leaves the backups of a stack as they are.
    fn check_released(&self, name: &ServiceName) -> Result<(), OperatorDenial> {
        if self.state.find_backed_up_stack(name).is_none() {
            return self.check_service(name);
        }
        self.state
            .list_stack_members(name)
            .into_iter()
            .try_for_each(|member| self.check_service(&member.spec.name))
    }

    fn check_not_cluster_secret(&self, name: &AssetName) -> Result<(), OperatorDenial> {
        if self.state.is_cluster_backup_secret(name) {
            return Err(OperatorDenial {
                because: format!("the secret {name} opens the backups of the whole cluster"),
                remedy: "this takes the role admin",
            });
        }
        Ok(())
    }

    /// A member of a network reaches the unpublished ports of the others, and can answer to their names.
    fn check_group_network(&self, spec: &ServiceSpec) -> Result<(), OperatorDenial> {
        let Some(group) = spec.network_group() else { return Ok(()) };
        for (name, record) in self.state.services.iter() {
            let running = self.state.claims_of(name).map(|(_, claim)| claim.version);
            let specs = running.chain([record.version]).map(|version| record.spec_of(version));
            for member in specs.filter(|other| other.network_group() == Some(group)) {
                self.check_unprivileged(member, &format!("the network of {group} is used by {name}, which"))?;
            }
        }
        Ok(())
    }

    /// A command also reaches the network and the volumes that its instance shares with other services.
    fn check_exec(&self, name: &ServiceName) -> Result<(), OperatorDenial> {
        let Some(record) = self.state.services.get(name) else { return Ok(()) };
        self.check_service(name)?;
        self.check_group_network(&record.spec)?;
        if record.spec.stack.is_some() {
            return Err(OperatorDenial {
                because: format!("a command in {name} would run as the node's own account"),
                remedy: "name one of the stack's services",
            });
        }
        record.spec.borrowed_volumes().try_for_each(|(keeper, _)| self.check_service(keeper))
    }

    fn check_undone_project(&self, name: &ServiceName) -> Result<(), OperatorDenial> {
        self.state
            .find_undone_project(name)
            .map_or(Ok(()), |project| self.check_project_rollback(project, None, RollbackValues::Today))
    }

    fn check_project_rollback(
        &self,
        project: &GroupName,
        to: Option<u64>,
        values: RollbackValues,
    ) -> Result<(), OperatorDenial> {
        let Ok(rollback) = self.state.plan_project_rollback_with(project, to, values) else { return Ok(()) };
        rollback.removed.iter().try_for_each(|name| self.check_service(name))?;
        rollback.members.values().try_for_each(|member| self.check_deploy(&member.spec))
    }

    fn check_rollback(
        &self,
        name: &ServiceName,
        to: Option<Version>,
        values: RollbackValues,
    ) -> Result<(), OperatorDenial> {
        if let Some(project) = self.state.find_project(name) {
            self.check_project_rollback(&project, to.map(|number| number.0), values)?;
        }
        self.check_service(name)?;
        for (member, version) in self.state.stacks.get(name).into_iter().flat_map(|stack| &stack.replaced) {
            self.check_rollback(member, Some(*version), values)?;
        }
        // If there is no such version, `apply` refuses the rollback and says so.
        let Ok(spec) = self.state.spec_for_asked_rollback(name, to, values) else { return Ok(()) };
        self.check_spec(&spec)?;
        self.check_group_network(&spec)?;
        self.check_gained_database(&spec)?;
        self.check_gained_project_secrets(&spec)
    }

    /// Checks a spec that is to run. A restricted one needs only one node that takes it.
    fn check_spec(&self, spec: &ServiceSpec) -> Result<(), OperatorDenial> {
        spec.assets.stored_configs().try_for_each(|config| self.check_not_cluster_secret(&config.name))?;
        if !spec.origin.restricted {
            return self.check_unprivileged(spec, &format!("that version of {}", spec.name));
        }
        // Lines for Caddy take effect on every node, wherever the service itself runs.
        let is_taken = (spec.route.caddy.is_none() && self.state.unrestricted_nodes().next().is_some())
            || self.rules.iter().any(|(_, rules)| rules.explain_violation(spec).is_none());
        match self.find_violation(spec).filter(|_| !is_taken) {
            None => Ok(()),
            Some(why) => Err(OperatorDenial {
                because: format!("no node lets an operator run {}: {why}", spec.name),
                remedy: "change the service file, or ask an admin to deploy it or to extend operators: in the nodes' files",
            }),
        }
    }

    /// Checks the versions of a service that run, or that a failed rollout would bring back.
    fn check_service(&self, name: &ServiceName) -> Result<(), OperatorDenial> {
        let Some(record) = self.state.services.get(name) else { return Ok(()) };
        if record.spec.stack.is_some() {
            let members = self.state.list_stack_members(name);
            if members.is_empty() && !record.spec.origin.restricted {
                return Err(OperatorDenial {
                    because: format!("{name} has the volumes of an admin's stack"),
                    remedy: "this takes the role admin",
                });
            }
            members.into_iter().try_for_each(|member| self.check_service(&member.spec.name))?;
        }
        let claims = self.state.slots.range(slot_range(name)).flat_map(|(_, slot)| &slot.claims);
        let mut versions: BTreeSet<Version> = claims.map(|claim| claim.version).collect();
        versions.extend(self.state.last_good_version(name));
        versions.insert(record.version);
        versions
            .into_iter()
            .try_for_each(|version| self.check_unprivileged(record.spec_of(version), name.as_str()))
    }

    /// Checks all remembered versions, because a rollback would bring their use of the asset back.
    fn check_asset(&self, asset: &str, uses: impl Fn(&ServiceSpec) -> bool) -> Result<(), OperatorDenial> {
        let versions = self.state.services.values().flat_map(|record| &record.versions);
        versions.map(|known| &*known.spec).filter(|spec| uses(spec)).try_for_each(|spec| {
            self.check_unprivileged(spec, &format!("{asset} is used by {}, which", spec.name))
        })
    }

    fn check_unprivileged(&self, spec: &ServiceSpec, subject: &str) -> Result<(), OperatorDenial> {
        if spec.origin.restricted {
            return Ok(());
        }
        spec.assets.stored_configs().try_for_each(|config| self.check_not_cluster_secret(&config.name))?;
        self.find_violation(spec).map_or(Ok(()), |why| {
            Err(OperatorDenial {
                because: format!("{subject} has more rights than an operator may use ({why})"),
                remedy: "this takes the role admin",
            })
        })
    }

    fn find_violation(&self, spec: &ServiceSpec) -> Option<String> {
        self.rules
            .iter()
            .find_map(|(node, rules)| Some(format!("on {node}, {}", rules.explain_violation(spec)?)))
    }
}

fn uses_config(spec: &ServiceSpec, name: &AssetName) -> bool {
    spec.assets.stored_configs().any(|config| config.name == *name)
        || spec.route.basic_auth.as_ref() == Some(name)
        || spec.has_backup_secret(name)
        || spec.list_attach_secrets().any(|secret| secret == name)
}
