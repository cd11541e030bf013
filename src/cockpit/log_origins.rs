//! Finds the logs that belong to some services: those of their instances, of former ones, and of their requests.

use quorate_proto::LogsRequest;
use quorate_tui::name_requests;
use quorate_view::ClusterView;

/// One log that a node may have.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogOrigin {
    pub slot: String,
    /// The service whose requests are read from the front in `slot`.
    pub access_of: Option<String>,
}

impl LogOrigin {
    fn of_slot(slot: String) -> Self {
        Self { slot, access_of: None }
    }

    /// What its lines are labelled with.
    pub fn name(&self) -> String {
        self.access_of.as_deref().map_or_else(|| self.slot.clone(), name_requests)
    }

    pub fn begin_request(&self) -> LogsRequest {
        let access_of = self.access_of.clone().unwrap_or_default();
        LogsRequest { slot: self.slot.clone(), access_of, ..LogsRequest::default() }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct LogTargets {
    /// Slots, services and runs.
    pub names: Vec<String>,
    pub requests_of: Vec<String>,
}

impl LogTargets {
    pub fn list_present(&self, view: Option<&ClusterView>) -> Vec<LogOrigin> {
        let slots = self.names.iter().flat_map(|name| list_slots(view, name));
        let mut origins = Vec::from_iter(slots.map(LogOrigin::of_slot));
        let services = view.into_iter().flat_map(|view| view.services.values());
        for front in services.filter(|it| !self.requests_of.is_empty() && it.spec.serves_visitors()) {
            for slot in list_slots(view, front.name.as_str()) {
                let of_service =
                    |name: &String| LogOrigin { slot: slot.clone(), access_of: Some(name.clone()) };
                origins.extend(self.requests_of.iter().map(of_service));
            }
        }
        origins
    }

    /// The slots without an instance in which one may have run: a rollout that starts first uses one more than the
    /// service has replicas, and that is where a release that has failed leaves its output.
    pub fn list_former(&self, view: &ClusterView) -> Vec<LogOrigin> {
        let services =
            view.services.values().filter(|it| self.names.iter().any(|name| name == it.name.as_str()));
        let slots = services.filter(|service| !service.spec.is_on_every_node()).flat_map(|service| {
            let present = list_slots(Some(view), service.name.as_str());
            let all = (0..=service.spec.replicas).map(|ordinal| format!("{}/{ordinal}", service.name));
            all.filter(move |slot| !present.contains(slot))
        });
        slots.map(LogOrigin::of_slot).collect()
    }
}

fn list_slots(view: Option<&ClusterView>, wanted: &str) -> Vec<String> {
    if wanted.contains(['/', '#']) {
        return vec![wanted.to_owned()];
    }
    let instances = view.into_iter().flat_map(|view| view.instances.range(format!("{wanted}/")..));
    let own =
        instances.map(|(_, instance)| instance).take_while(|instance| instance.service.as_str() == wanted);
    let mut slots: Vec<String> = own.map(|instance| instance.slot.clone()).collect();
    slots.sort();
    slots.dedup();
    if slots.is_empty() { vec![format!("{wanted}/0")] } else { slots }
}
