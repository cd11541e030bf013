//! Sums the hosts' counts of requests for each service, and finds the rows that they outdate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::front::TrafficByService;
use quorate_model::ids::{NodeId, ServiceName};

use crate::context::ViewContext;
use crate::model::traffic::TrafficView;

#[derive(Debug, Clone, Default)]
pub(crate) struct TrafficTracker {
    /// What `sums` was built from: each host with counts, and whether it is heard.
    sources: Vec<(NodeId, Arc<TrafficByService>, bool)>,
    sums: BTreeMap<ServiceName, TrafficView>,
}

impl TrafficTracker {
    pub(crate) fn add_outdated(&mut self, ctx: &ViewContext<'_>, outdated: &mut BTreeSet<ServiceName>) {
        let sources = Vec::from_iter(ctx.input.observed.nodes.iter().filter_map(|(node, heard)| {
            let services = heard.report.traffic.clone()?;
            Some((node.clone(), services, ctx.is_seen(node)))
        }));
        if sources == self.sources {
            return;
        }
        let before = std::mem::take(&mut self.sums);
        for (node, services, is_heard) in &sources {
            for (name, traffic) in services.iter() {
                let sum = self.sums.entry(name.clone()).or_default();
                sum.total = sum.total.plus(traffic.total);
                if *is_heard {
                    sum.last_minute = sum.last_minute.plus(traffic.last_minute);
                }
                sum.hosts.insert(node.clone(), traffic.clone());
            }
        }
        self.sources = sources;
        let names = before.keys().chain(self.sums.keys());
        outdated.extend(names.filter(|&name| before.get(name) != self.sums.get(name)).cloned());
    }

    pub(crate) fn find_sum(&self, service: &ServiceName) -> Option<Arc<TrafficView>> {
        self.sums.get(service).cloned().map(Arc::new)
    }
}
