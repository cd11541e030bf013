//! Says what a release that did not arrive has left: whether the site is up, which release serves, and what to type.

use std::time::{Duration, Instant};

use quorate_cockpit::change_words::shorten_member;
use quorate_model::ids::Revision;
use quorate_model::routes::HOST_LABEL;
use quorate_model::spec::{ServiceRole, Workload};
use quorate_proto::{ListReleasesResponse, ProjectRelease, ReleaseFate, ViewSelection};
use quorate_view::{ClusterView, InstanceState, ServiceFollower, ServiceProgress};

use super::fetch::{fetch_releases, find_newest_number};
use crate::client::ApiClient;
use crate::fetch::fetch_selection;
use crate::progress_line::ProgressLine;

const WAY_BACK_WAIT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A service that should be running all the time.
struct ServingMember {
    name: String,
    is_site: bool,
    is_up: bool,
}

/// Returns the message and its remedy. `slot` is the instance that has failed, if one has started.
pub(super) async fn explain_failure(
    client: &mut ApiClient,
    line: &mut ProgressLine,
    list: &ListReleasesResponse,
    release: &ProjectRelease,
    slot: Option<&str>,
    until: Instant,
) -> (String, String) {
    let until = until.min(Instant::now() + WAY_BACK_WAIT);
    let mut follower = ServiceFollower::new(list.services.clone(), Revision(list.revision));
    loop {
        let fetched = fetch_selection(client, false, ViewSelection::of_services(&list.services)).await;
        let view = fetched.ok().map(|fetched| fetched.view);
        let is_back =
            view.as_ref().is_some_and(|view| matches!(follower.follow(view).1, ServiceProgress::Done(_)));
        if is_back
            || release.fate() != ReleaseFate::Reverted
            || Instant::now() >= until
            || fetch_releases(client, &list.project)
                .await
                .is_ok_and(|now| find_newest_number(&now) > release.number)
        {
            let members = view.map(|view| list_serving_members(&view, &list.project));
            return word_failure(list, release, members.as_deref(), is_back, slot);
        }
        let text = format!("returning to release {}", list.current);
        line.show(&text, &text);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn list_serving_members(view: &ClusterView, project: &str) -> Vec<ServingMember> {
    let wanted = view.services.values().filter(|it| it.replicas.wanted > 0 && it.spec.stack.is_none());
    let is_routed = view.services.values().any(|service| service.spec.labels.contains_key(HOST_LABEL));
    let members = wanted.filter_map(|service| {
        // Without a front, visitors come through the fixed ports of the host.
        let is_site = match &service.spec.workload {
            Workload::Container(container) if !is_routed => container.ports.iter().any(|port| port.host != 0),
            _ => service.spec.labels.contains_key(HOST_LABEL),
        };
        let has_clients = is_site || service.spec.find_offered_port().is_some();
        let mut own = view.instances.values().filter(|it| it.service == service.name);
        let is_up = own.any(|it| it.observed && it.state == InstanceState::Running && it.health.is_good());
        let name = shorten_member(project, service.name.as_str()).to_owned();
        (has_clients || service.spec.role() == ServiceRole::Server).then_some(ServingMember {
            name,
            is_site,
            is_up,
        })
    });
    members.collect()
}

fn word_site(members: Option<&[ServingMember]>) -> String {
    let Some(members) = members else { return "The cluster did not say whether the site is up".to_owned() };
    let down = Vec::from_iter(members.iter().filter(|it| !it.is_up).map(|it| it.name.as_str())).join(", ");
    let has_site = members.iter().any(|it| it.is_site);
    match (has_site, down.is_empty()) {
        (true, true) => "The site is up".to_owned(),
        (false, true) => "All services are up".to_owned(),
        (false, false) => format!("No instance of {down} is healthy"),
        (true, false) if members.iter().any(|it| it.is_site && !it.is_up) => {
            format!("The site is down, because no instance of {down} is healthy")
        }
        (true, false) => format!("The site is up, but no instance of {down} is healthy"),
    }
}

fn word_failure(
    list: &ListReleasesResponse,
    release: &ProjectRelease,
    members: Option<&[ServingMember]>,
    is_back: bool,
    slot: Option<&str>,
) -> (String, String) {
    let ListReleasesResponse { project, name, current, .. } = list;
    let cause = match (&release.failure, &release.failed_service) {
        (Some(because), Some(_)) => format!("has failed: {because}"),
        (Some(because), None) => format!("was given up: {because}"),
        (None, _) => "was not completed".to_owned(),
    };
    let irreversible = list.candidate.as_ref().and_then(|it| it.irreversible.as_ref());
    let next = list.items.iter().rfind(|other| other.number > release.number);
    let outcome = match (release.fate(), irreversible, next) {
        (ReleaseFate::Reverted, ..) if is_back => format!("It was taken back, and release {current} serves"),
        (ReleaseFate::Reverted, ..) => {
            format!("It was taken back, and the services are returning to release {current}")
        }
        (_, _, Some(next)) => format!("Release {}, by {}, has replaced it", next.number, next.by),
        (_, Some(service), None) => format!(
            "It is held, because the new version of {} has run and may have changed data. Services that were not replaced keep release {current}",
            shorten_member(project, service)
        ),
        (_, None, None) => format!("It is held. Services that were not replaced keep release {current}"),
    };
    // The way back deletes a service that the release has added, and its log with it.
    let slot = slot.filter(|_| release.failed_service.as_ref().is_some_and(|it| list.services.contains(it)));
    let remedy = match (release.fate(), slot) {
        // Only a refused rollback holds a release whose services could all go back.
        (ReleaseFate::Held, _) if list.candidate.is_some() && irreversible.is_none() => {
            "deploy a corrected file".to_owned()
        }
        (ReleaseFate::Held, _) => format!("to return to release {current}: quorate rollback {name} --wait"),
        (ReleaseFate::Reverted, Some(slot)) => format!("`quorate logs {slot}` shows the whole output"),
        _ => format!("`quorate versions {name}` shows the releases"),
    };
    let with_data = list.backup_before_failure.as_ref().filter(|_| next.is_none()).map(|backup| {
        format!(
            ". To undo its steps too, with the backup {backup}: quorate rollback {name} --with-data --wait"
        )
    });
    let remedy = remedy + &with_data.unwrap_or_default();
    (format!("release {} of {project} {cause}. {outcome}. {}", release.number, word_site(members)), remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_says_whether_the_site_is_up_and_gives_one_command() {
        let list = ListReleasesResponse {
            project: "shop".to_owned(),
            name: "shop.stack".to_owned(),
            current: 4,
            services: vec!["shop-web".to_owned()],
            ..Default::default()
        };
        for (fate, is_up, ending, command) in [
            (ReleaseFate::Reverted, true, "release 4 serves. The site is up", "quorate logs shop-web/1"),
            (
                ReleaseFate::Held,
                false,
                "The site is down, because no instance of web is healthy",
                "quorate rollback shop.stack",
            ),
        ] {
            let release = ProjectRelease {
                number: 5,
                fate: fate.into(),
                failure: Some("it ended with code 1".to_owned()),
                failed_service: Some("shop-web".to_owned()),
                ..Default::default()
            };
            let members = [ServingMember { name: "web".to_owned(), is_site: true, is_up }];
            let (message, remedy) = word_failure(&list, &release, Some(&members), is_up, Some("shop-web/1"));
            assert!(message.ends_with(ending) && remedy.contains(command), "{message}; {remedy}");
        }
    }
}
