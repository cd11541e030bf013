//! What `quorate state` does differently for a database, whose members share one repository and are restored together.

use quorate_state::Act;
use quorate_view::{ClusterView, DataView, PrimaryPhase, PrimaryView, ServiceProgress};

/// The row that has the backups of the database to which this member belongs.
pub(super) fn find_database_row<'a>(view: &'a ClusterView, member: &DataView) -> Option<&'a DataView> {
    view.services.get(&member.service)?.spec.database.as_ref()?;
    view.data.get(&member.service.first_slot().to_string()).map(AsRef::as_ref)
}

/// The commands that undo the latest restore of this member's database. The text is empty if it was not restored, or if
/// none of its earlier data are in reach.
pub(super) fn describe_way_back(view: &ClusterView, member: &DataView) -> String {
    let name = &member.service;
    let choices = view.list_undoing_choices(name);
    if choices.is_empty() {
        return String::new();
    }
    let acts = choices.into_iter().chain([Act::Start(name.clone())]);
    let late = view.data_of(name).filter(|data| data.has_replaced_data()).map(|data| {
        format!(
            "{} has yet to put its earlier data aside, so this does not bring back writes that only it has. For \
             those, wait until it has started, and look again\n",
            data.instance
        )
    });
    format!(
        "\nto undo the restore, and give up what was written since:\n  {} --wait\n  {}\n  {} --yes\n{}",
        Act::Stop(name.clone()),
        Vec::from_iter(acts.map(|act| act.to_string())).join("\n  "),
        Act::ForcePrimary(name.clone()),
        String::from_iter(late)
    )
}

/// The commands that bring back the replaced databases of a project that no copy of its files brings back.
pub(super) fn list_database_choices(data: &DataView) -> String {
    let replaced = data.database_versions.iter().flat_map(|versions| &versions.replaced);
    let lines = replaced.filter(|replaced| replaced.copy.is_none() && data.choice.is_none()).map(|replaced| {
        let (stack, version) = (data.service.stack_name(), &replaced.version);
        format!(
            "  quorate state {stack} --use-database {version}\n      it starts on that database, with its present files\n"
        )
    });
    lines.collect()
}

/// A restore is done once a primary takes writes on the restored data.
pub(super) fn restore_progress(view: &ClusterView, instance: &str) -> ServiceProgress {
    let fail =
        |because| ServiceProgress::Failed { because, remedy: format!("see `quorate state {instance}`") };
    let Some(first) = view.data.get(instance) else { return fail(format!("{instance} was deleted")) };
    let name = &first.service;
    if let Some(why) = first.backups.as_ref().and_then(|backups| backups.restore_refusal.as_ref()) {
        return fail(format!("{name} is not restored, and keeps its data: {why}"));
    }
    let Some(primary) = view.services.get(name).and_then(|service| service.primary.as_ref()) else {
        return ServiceProgress::Done(format!("{name} is stopped, and gets the backup at its next start"));
    };
    let is_seed = |data: &&DataView| data.choice.as_ref().is_some_and(|choice| choice.backup.is_some());
    if let Some(seed) = view.data_of(name).find(is_seed) {
        if let Some(why) = seed.backups.as_ref().and_then(|backups| backups.restore_failure.as_ref()) {
            return fail(format!("{name} is not restored yet, and its node keeps trying: {why}"));
        }
        let doing = seed.wait_reason.clone().unwrap_or_else(|| format!("{} gets the backup", seed.instance));
        return ServiceProgress::Doing(doing);
    }
    if is_serving_restored_data(view, primary) {
        return ServiceProgress::Done(format!("{name} takes writes on the restored data"));
    }
    ServiceProgress::Doing(
        primary.waiting.clone().unwrap_or_else(|| format!("the members of {name} restart")),
    )
}

/// A member that still has its earlier data is never ready.
fn is_serving_restored_data(view: &ClusterView, primary: &PrimaryView) -> bool {
    let data = primary.instance.as_ref().and_then(|instance| view.data.get(instance));
    primary.phase == PrimaryPhase::Serving
        && data.is_some_and(|data| data.choice.is_none())
        && primary.members.iter().filter(|member| member.ready).count() > primary.sync as usize
}
