//! The values that a template sees: the catalogue, and its own instance. docs/https.md lists them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_assets::load_proof::DIGEST_PLACEHOLDER;
use quorate_host::own_address::choose_listen_address;
use quorate_host::system::boot_now;
use quorate_model::certificates::PAIR_LABEL;
use quorate_model::effect::StartInstance;
use quorate_model::ids::ServiceName;
use quorate_model::spec::{ConfigUse, ServiceSpec, Workload};
use quorate_reconcile::names::find_proxy_target;
use quorate_state::catalogue::{Listing, ServiceEndpoint, list_names};
use quorate_transport::{ClusterSecret, PairIdentity};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::context::NodeContext;

#[derive(PartialEq, Serialize)]
struct ListedService {
    labels: BTreeMap<String, String>,
    address: Option<Value>,
    endpoints: Vec<ServiceEndpoint>,
}

impl ListedService {
    /// No template applies the keys of `route`. The labels stay, so that the name keeps its certificate, and no other
    /// service gets its requests.
    fn hide_if_protected(&mut self, spec: &ServiceSpec) {
        if spec.route.find_restriction().is_some() {
            self.address = None;
            self.endpoints.clear();
        }
    }
}

/// The catalogue as the templates of one instance last saw it.
#[derive(Default)]
pub(super) struct TemplateValues {
    services: BTreeMap<ServiceName, ListedService>,
    pair: Option<PairIdentity>,
    /// True once a refresh has found no stale listing.
    pub(super) was_complete: bool,
    /// The leader keeps a node's reports current only while some listing is watched there.
    subscription: Option<watch::Receiver<Arc<Listing>>>,
}

impl TemplateValues {
    /// Reads the catalogue again. Returns true if the values have changed.
    pub(super) async fn refresh(&mut self, context: &Arc<NodeContext>, own: &ServiceName) -> bool {
        if self.subscription.is_none() {
            self.subscription = Some(context.watch_listing(own.clone()).await);
            context.names.await_update().await;
        }
        let working = context.names.working.borrow().clone();
        let secret = &context.peers.secret;
        let context = context.clone();
        let listed = tokio::task::spawn_blocking(move || {
            let state = context.applied_state();
            let observed = context.observe_cluster(&state, boot_now());
            let catalogue = context.open_catalogue(&state, &observed);
            let listings = BTreeSet::from_iter(list_names(&state))
                .into_iter()
                .map(|name| (name.clone(), catalogue.list_service(name)));
            (Vec::from_iter(listings), state.clone())
        });
        let Ok((listings, state)) = listed.await else { return false };
        self.was_complete |= listings.iter().all(|(_, listing)| !listing.is_stale);
        let services = listings.into_iter().map(|(name, listing)| {
            let deployed = state.services.get(&name).filter(|service| !service.is_job());
            let labels = deployed.map(|service| state.labels_for_fronts(&service.spec)).unwrap_or_default();
            let address = find_proxy_target(&state, &working, &name, &listing.endpoints)
                .map(|target| json!({"host": target.ip(), "port": target.port()}));
            let endpoints =
                merge_endpoints(listing, self.services.get(&name).map_or(&[], |known| &known.endpoints));
            let mut listed = ListedService { labels, address, endpoints };
            if let Some(service) = deployed {
                listed.hide_if_protected(&service.spec);
            }
            (name, listed)
        });
        let services = services.collect();
        let pair = state.services.get(own).and_then(|service| derive_pair(secret, &service.spec));
        let has_new_pair = std::mem::replace(&mut self.pair, pair) != self.pair;
        std::mem::replace(&mut self.services, services) != self.services || has_new_pair
    }

    /// `earlier` are the configurations that the service lists before the template.
    pub(super) fn to_json(
        &self,
        context: &NodeContext,
        start: &StartInstance,
        earlier: &[ConfigUse],
    ) -> Value {
        let mut services = json!(self.services);
        let lists = services
            .as_object_mut()
            .into_iter()
            .flatten()
            .filter_map(|(_, it)| it["endpoints"].as_array_mut());
        // An endpoint is serialized without empty `ports`, but an undefined name is an error in a template.
        lists.flatten().filter(|it| it["ports"].is_null()).for_each(|it| it["ports"] = json!({}));
        let instance = json!({
            "id": start.id.slot.to_string(),
            "node": context.node_id(),
            "host": start.host,
            "listen": choose_listen_address(&start.host, context.local_address),
            "port": start.spec.find_offered_port().unwrap_or_default(),
            "ports": start.spec.ports_by_name(&[]),
        });
        let pair = self.pair.as_ref().map(|pair| json!({"certificate": pair.certificate, "key": pair.key}));
        // A plain file is written by another task, so a template could name its version too early.
        let checked = earlier.iter().filter(|config| config.is_stored() && !config.is_plain());
        let versions = BTreeMap::from_iter(checked.map(|config| (config.name.as_str(), config.version)));
        json!({
            "services": services,
            "instance": instance,
            "pair": pair,
            "versions": versions,
            "file_digest": DIGEST_PLACEHOLDER,
        })
    }
}

pub(super) fn derive_pair(secret: &ClusterSecret, spec: &ServiceSpec) -> Option<PairIdentity> {
    let Workload::Process(process) = &spec.workload else { return None };
    let services = [spec.name.as_str(), spec.labels.get(PAIR_LABEL)?.as_str()];
    PairIdentity::derive(secret, process.user.as_deref().unwrap_or_default(), services).ok()
}

/// A stale listing may lack instances that still serve, so it removes no endpoint.
fn merge_endpoints(listing: Listing, known: &[ServiceEndpoint]) -> Vec<ServiceEndpoint> {
    let mut endpoints = listing.endpoints;
    if listing.is_stale {
        let listed: BTreeSet<String> = endpoints.iter().map(|it| it.id.clone()).collect();
        endpoints.extend(known.iter().filter(|it| !listed.contains(&it.id)).cloned());
    }
    endpoints.sort_by(|one, other| (one.id.len(), &one.id).cmp(&(other.id.len(), &other.id)));
    endpoints
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};

    use super::*;

    #[test]
    fn a_template_has_no_way_to_a_restricted_service() {
        let endpoint = ServiceEndpoint {
            id: "web/0".to_owned(),
            node: None,
            host: "10.0.0.1".to_owned(),
            port: 80,
            tags: Vec::new(),
            metadata: String::new(),
            ports: BTreeMap::new(),
        };
        for (route, is_hidden) in [
            ("redirect_www: true, timeout: 5s, maintenance_page: soon", false),
            ("basic_auth: users", true),
            ("caddy: respond 403", true),
            ("maintenance: true", true),
        ] {
            let endpoints = vec![endpoint.clone()];
            let mut listed = ListedService { labels: BTreeMap::new(), address: Some(json!({})), endpoints };
            let file = format!(
                "name: web\nlabels: {{host: a.example}}\nspec: {{command: [a], port: auto}}\nroute: {{{route}}}"
            );
            listed.hide_if_protected(&parse_service(&file, &SpecDefaults::default()).unwrap());
            assert_eq!((listed.address.is_none(), listed.endpoints.is_empty()), (is_hidden, is_hidden));
        }
    }
}
