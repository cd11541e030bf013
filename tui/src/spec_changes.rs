//! Describes what a deploy or a rollback would change in a service's spec.

use quorate_model::event_kinds::DeployCause;
use quorate_model::spec::{ServiceSpec, diff_services};
use quorate_paint::format::shorten_changed_lists;
use quorate_paint::theme::TextRole;
use quorate_view::{ClusterView, ServiceView, VersionView};

/// Lists how the specs differ from the deployed services.
pub(crate) fn describe_changes(specs: &[ServiceSpec], view: Option<&ClusterView>) -> Vec<(String, TextRole)> {
    let mut out = Vec::new();
    for spec in specs {
        let Some((old, versions)) = view.and_then(|view| view.find_deployments(&spec.name)) else {
            out.push((
                format!(
                    "+ {}: new, {}, {}",
                    spec.name,
                    spec.job.as_ref().map_or_else(
                        || quorate_status::relation_text::describe_size(spec),
                        |job| job.describe_triggers()
                    ),
                    spec.priority
                ),
                TextRole::Ok,
            ));
            continue;
        };
        let fields = diff_services(old, spec);
        if fields.is_empty() {
            out.push((format!("  {}: no change", spec.name), TextRole::Dim));
        }
        let mut causes = versions.iter().map(|version| version.cause);
        let scaled = causes.find(|cause| *cause != DeployCause::Restart) == Some(DeployCause::Scale);
        for change in fields {
            let show = |value: &Option<String>| value.clone().unwrap_or_else(|| "nothing".into());
            let by_hand = if scaled && change.path == "replicas" { " (it was scaled by hand)" } else { "" };
            let [old, new] = shorten_changed_lists(&show(&change.old), &show(&change.new));
            out.push((
                format!("~ {} {}: {old} -> {new}{by_hand}", spec.name, change.path),
                TextRole::Warning,
            ));
        }
    }
    out
}

/// Returns the spec that a rollback to a version would deploy, or `None` if that equals the current spec.
pub(crate) fn restored_spec(service: &ServiceView, version: &VersionView) -> Option<ServiceSpec> {
    let then = version.spec.as_deref()?;
    [service.spec.rolled_back_to(then), then.clone()]
        .into_iter()
        .map(|spec| service.spec.protect_data_of(spec))
        .find(|spec| *spec != *service.spec)
}

/// Returns the versions that differ from the current one, newest first.
pub(crate) fn earlier_versions(service: &ServiceView) -> impl Iterator<Item = &VersionView> {
    service.versions.iter().filter(|version| restored_spec(service, version).is_some())
}

fn describe_difference(now: &ServiceSpec, then: &ServiceSpec) -> Vec<(String, TextRole)> {
    let show = |value: Option<String>| value.unwrap_or_else(|| "nothing".to_owned());
    let changes = diff_services(now, then).into_iter();
    changes
        .map(|change| {
            let [old, new] = shorten_changed_lists(&show(change.old), &show(change.new));
            (format!("{}: {old} -> {new}", change.path), TextRole::Warning)
        })
        .collect()
}

/// Lists what a rollback to a version would change.
pub(crate) fn describe_rollback(service: &ServiceView, version: &VersionView) -> Vec<(String, TextRole)> {
    restored_spec(service, version).map(|spec| describe_difference(&service.spec, &spec)).unwrap_or_default()
}

/// Describes what cancelling a rollout restores: the last good version if known, otherwise the previous spec.
pub(crate) fn describe_cancelled_rollout(service: &ServiceView) -> Vec<(String, TextRole)> {
    let last_good = service.rollout.as_ref().and_then(|rollout| rollout.previous);
    let is_meant = |known: &&VersionView| {
        last_good.map_or(known.version < service.version, |good| known.version == good)
    };
    let Some(before) = service.versions.iter().find(is_meant) else {
        return Vec::new();
    };
    let restored = before.spec.as_deref().map(|spec| {
        if last_good.is_some() {
            service.spec.protect_data_of(service.spec.rolled_back_to(spec))
        } else {
            spec.clone()
        }
    });
    let changes = restored.iter().flat_map(|spec| describe_difference(&service.spec, spec));
    [(format!("the spec of version {}, under a new number", before.version), TextRole::Base)]
        .into_iter()
        .chain(changes)
        .collect()
}
