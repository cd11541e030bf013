//! Simulates the state folders of the test world's nodes. A node's disk exists only as its report of these folders.

use std::sync::Arc;

use quorate_model::data::{DataFailure, DataFolder, Preparation, choose_preparation};
use quorate_model::ids::NodeId;
use quorate_model::observation::Observed;
use quorate_state::State;

/// Makes a node prepare the folders that State requests from it.
pub fn prepare_folders(state: &State, node: &NodeId, observed: &mut Observed) {
    if !state.records_data() {
        return;
    }
    let stored = Arc::make_mut(observed.deleted_data.entry(node.clone()).or_default());
    let report = stored.state_folders.get_or_insert_default();
    report.failures.clear();
    for (slot, data) in state.data.iter() {
        let Some(pending) = data.pending.as_ref().filter(|pending| pending.node == *node) else { continue };
        let mut folders = report.folders_of(slot).to_vec();
        let Some((step, mark)) = choose_preparation(&folders, pending.generation, pending.source) else {
            let why = "the folder is gone".to_owned();
            report.failures.push(DataFailure { slot: slot.clone(), generation: pending.generation, why });
            continue;
        };
        match step {
            Preparation::KeepInPlace => folders.retain(|folder| folder.is_aside),
            Preparation::TakeBack(index) => drop(folders.remove(index)),
            Preparation::InstallCopy(_) | Preparation::CreateEmpty => {}
        }
        report.folders.retain(|folder| folder.slot != *slot);
        report.folders.extend(folders.into_iter().map(|folder| DataFolder { is_aside: true, ..folder }));
        let path = format!("/{node}/{slot}");
        report.folders.push(DataFolder {
            slot: slot.clone(),
            mark,
            is_aside: false,
            path,
            bytes: None,
            written_at: None,
        });
        report.folders.sort_by(|one, other| one.slot.cmp(&other.slot));
    }
}
