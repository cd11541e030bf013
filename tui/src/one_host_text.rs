//! What the cockpit says while a cluster has one host. Nothing fails over there, so a forecast is about the backups.

use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_status::FittedText;
use quorate_view::{
    BackupStanding, ClusterView, CoverStatus, InstanceState, InstanceView, ServiceView, Severity,
};

use crate::app::App;
use crate::commands::UiCommand;
use crate::groups::is_unlisted;
use crate::morning_text::format_age;
use crate::one_host::{is_one_host, list_members};
use crate::rows::{RowSubject, instances, nodes};
use crate::selection_text::{self, Sentences};

fn has_planned_backup(service: &ServiceView) -> bool {
    service.declared_data.iter().any(|data| data.backup.status == CoverStatus::Planned)
}

impl App {
    pub(crate) fn has_one_host(&self) -> bool {
        self.view.as_deref().is_some_and(is_one_host)
    }

    /// Returns the standing of a service's backups. The outlook is about the present, so the past has none.
    fn find_backup(&self, service: &ServiceView) -> BackupStanding {
        let facts = self.outlook.morning.services.get(&service.name).filter(|_| self.past.is_none());
        facts.map(|facts| facts.backup).unwrap_or_default()
    }

    /// Says what the loss of the only host would cost. It promises no restore, because a backup may be on that host too.
    pub(crate) fn word_host_loss(&self, view: &ClusterView) -> (Vec<String>, TextRole) {
        let standings = || view.services.values().map(|service| (service, self.find_backup(service)));
        let age = |at| format_age(view.at.duration_since(at).0);
        let mut unsaved: Vec<&str> = Vec::new();
        let mut oldest = None;
        for (service, standing) in standings() {
            match standing {
                BackupStanding::NoData => {}
                BackupStanding::Taken { at } | BackupStanding::Late { at: Some(at) } => {
                    oldest = Some(oldest.unwrap_or(at).min(at));
                }
                BackupStanding::NotSet | BackupStanding::Pending | BackupStanding::Late { at: None } => {
                    unsaved.push(service.spec.stack_owner().unwrap_or(&service.name).stack_name());
                }
            }
        }
        unsaved.sort_unstable();
        unsaved.dedup();
        let is_planned = standings().any(|(service, _)| has_planned_backup(service));
        match oldest {
            None if unsaved.is_empty() => {
                (vec!["Everything runs on this server.".to_owned()], TextRole::Base)
            }
            Some(at) if unsaved.is_empty() => {
                let text = format!("Everything runs on this server. Its last backup is {} old.", age(at));
                (vec![text], TextRole::Base)
            }
            None if !is_planned => {
                (vec!["If this server is lost, there is no backup.".to_owned()], TextRole::Warning)
            }
            _ => {
                let names = format::name_some(&unsaved);
                let texts = vec![
                    format!("If this server is lost, there is no full backup of {names}."),
                    "If this server is lost, some data have no backup.".to_owned(),
                ];
                (texts, TextRole::Warning)
            }
        }
    }

    pub(crate) fn fit_host_loss(&self) -> Option<FittedText> {
        let view = self.view.as_deref().filter(|view| is_one_host(view))?;
        Some(FittedText::new(self.word_host_loss(view).0))
    }

    /// Says how old the backup of a service or its project is. Returns `None` if it keeps no data.
    pub(crate) fn describe_backup(&self, service: &ServiceView) -> Option<(String, TextRole)> {
        let now = self.view.as_ref()?.at;
        let holder = service.spec.stack_owner().and_then(|name| self.find_service(name)).unwrap_or(service);
        let name = holder.name.stack_name();
        let key = self.keymap.name_key(UiCommand::Backups);
        let age = |at| format_age(now.duration_since(at).0);
        let warn = |text: String| (format!("{text} Press {key} to see why."), TextRole::Warning);
        Some(match self.find_backup(holder) {
            BackupStanding::NoData => return None,
            BackupStanding::Taken { at } => {
                (format!("The last backup of {name} is {} old.", age(at)), TextRole::Base)
            }
            BackupStanding::Pending => {
                (format!("The first backup of {name} is still to come."), TextRole::Notice)
            }
            BackupStanding::NotSet if has_planned_backup(holder) => {
                warn(format!("Some data of {name} have no backup."))
            }
            BackupStanding::NotSet | BackupStanding::Late { at: None } => {
                warn(format!("{name} has no backup."))
            }
            BackupStanding::Late { at: Some(at) } => {
                warn(format!("The last backup of {name} is {} old, and the next is late.", age(at)))
            }
        })
    }

    /// Says how a project's sites do, or else which of its services run.
    pub(crate) fn describe_project(&self, view: &ClusterView, owner: &ServiceView) -> Sentences {
        let members: Vec<&ServiceView> = list_members(view, owner).filter(|it| !is_unlisted(it)).collect();
        let traffic = members.iter().find_map(|member| member.traffic.as_ref());
        let running: Vec<&str> = members
            .iter()
            .filter(|member| member.replicas.healthy > 0 && member.replicas.running > 0)
            .map(|member| member.name.name_within(&owner.name))
            .collect();
        let text = match (traffic, &running[..]) {
            (_, []) => format!("No service of {} is healthy.", owner.name.stack_name()),
            (Some(traffic), _) => traffic.describe_last_minute(),
            (None, [one]) => format!("{one} is running."),
            (None, several) => format!("{} are running.", format::name_some(several)),
        };
        let role = if self.is_certain(view) { TextRole::Base } else { TextRole::Inferred };
        [(text, role)].into_iter().chain(self.describe_backup(owner)).collect()
    }

    /// Explains a subject that is well on the only host. The node's own reasons are mostly about placement and failover,
    /// so they are shown only if this returns `None`.
    pub(crate) fn explain_if_well(&self, subject: &RowSubject) -> Option<Sentences> {
        let view = self.view.as_deref().filter(|view| is_one_host(view) && self.is_certain(view))?;
        if let RowSubject::Node(name) = subject {
            let node = self.find_node(name)?;
            let is_well = nodes::alert_level(node) == Severity::Ok
                && node.problems.is_empty()
                && node.host_alerts.is_empty();
            return is_well.then(|| vec![selection_text::describe_reservations(node)]);
        }
        let service = self.service_under(subject)?;
        let is_well = |service: &ServiceView| {
            service.verdict.level == Severity::Ok
                && service.problems.is_empty()
                && !service.stopped
                && service.rollout.as_ref().is_none_or(|it| it.operation.is_none() && it.rollback.is_none())
        };
        if !is_well(service) || view.find_release_of(&service.name).is_some() {
            return None;
        }
        let mut sentences;
        if service.spec.stack.is_some() {
            if !list_members(view, service).all(is_well) {
                return None;
            }
            sentences = self.describe_project(view, service);
        } else {
            let shown = self.instances_under(subject);
            let is_steady = |instance: &&InstanceView| {
                instance.state == InstanceState::Running
                    && instance.restarts == 0
                    && instances::alert_level(instance) == Severity::Ok
            };
            if shown.is_empty() || !shown.iter().all(is_steady) {
                return None;
            }
            sentences = selection_text::describe_instances(self, service, &shown, &self.cell_context(view));
            let checks = shown.iter().map(|it| &it.health_detail).filter(|it| !it.is_empty()).take(1);
            let facts = checks
                .map(|detail| format!("Its health check: {detail}"))
                .chain(service.traffic.iter().map(|traffic| traffic.describe_last_minute()))
                .chain(service.sites.iter().map(|site| site.sentence.clone()));
            sentences.extend(facts.map(|text| (text, TextRole::Base)));
        }
        let gaps = service.declared_data.iter().filter(|data| data.backup.is_gap());
        let gaps = gaps.map(|data| (&data.name, data.backup.explain())).filter(|(_, why)| !why.is_empty());
        sentences.extend(gaps.map(|(name, why)| (format!("{name}: {why}"), TextRole::Base)));
        Some(sentences)
    }
}
