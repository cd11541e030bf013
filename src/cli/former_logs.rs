//! Finds the output of a service's former instances, and what its instances wrote on other nodes before they moved.

use quorate_model::ids::SlotId;
use quorate_proto::ViewTable;
use quorate_view::NodeState;

use crate::client::ApiClient;
use crate::fetch::fetch_local_table;
use crate::output_format::print_note;

/// Each read takes one of the node's limited streams.
const MAX_READS: usize = 64;

/// Returns the slots and nodes that may have output of the services of these slots. Nothing records where an instance has
/// run, so that is every node. A rollout that starts first also uses one more slot than the service has replicas.
pub(super) async fn list_places(
    client: &mut ApiClient,
    slots: &[String],
    asked: &[String],
) -> Vec<(String, String)> {
    // A token for single services may not list the nodes, and a run of a job is no slot.
    let Ok(fetched) = fetch_local_table(client, ViewTable::Nodes).await else { return Vec::new() };
    let hosts =
        fetched.view.nodes.values().filter(|it| !it.witness && !it.cell && it.state < NodeState::Lost);
    let hosts = Vec::from_iter(hosts.map(|node| node.name.to_string()));
    let present = Vec::from_iter(slots.iter().filter_map(|slot| slot.parse::<SlotId>().ok()));
    let mut all = std::collections::BTreeSet::from_iter(present.iter().cloned());
    for slot in present.iter().filter(|slot| !asked.contains(&slot.to_string())) {
        all.extend((0..=slot.ordinal + 1).map(|ordinal| SlotId { service: slot.service.clone(), ordinal }));
    }
    if all.len() * hosts.len() > MAX_READS {
        print_note("note: only the output on each instance's present node is read; --node names another");
        return Vec::new();
    }
    all.iter().flat_map(|slot| hosts.iter().map(move |host| (slot.to_string(), host.clone()))).collect()
}
