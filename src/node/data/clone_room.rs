//! Ends a clone whose room a backup, a restore or a copy of production needs.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_backups::BackupNode;
use quorate_copies::room::measure_tree;
use quorate_host::beneath::OpenFolder;
use quorate_model::room::DiskAmount;
use quorate_state::CloneStage;
use quorate_state::command::CloneAction;

use super::deleted_data::is_same_disk;
use crate::context::NodeContext;

/// Ends the largest clone on the disk of `folder`, but only if the room of all clones there `would_suffice`. The work that
/// needs it fails this time, and ends the next clone if its next attempt still lacks room.
pub(super) fn end_clone_for_room(
    context: &NodeContext,
    folder: &Path,
    would_suffice: impl Fn(DiskAmount) -> bool,
) {
    let state = context.applied_state();
    let mut sizes = BTreeMap::<_, DiskAmount>::new();
    for found in context.local_work.deleted.inventory.list_found() {
        let clone = state.find_clone_of(&found.report.slot.service);
        let Some((name, clone)) = clone.filter(|_| is_same_disk(&found.holder, folder)) else { continue };
        // Its room is about to be free.
        if clone.stage != CloneStage::Open {
            return;
        }
        // The inventory may not have measured a new clone yet.
        let measured = OpenFolder::open(&found.holder).ok().and_then(|holder| measure_tree(&holder).ok());
        let size = sizes.entry((name, clone.since)).or_default();
        *size = size.plus(measured.unwrap_or_default());
    }
    let total = sizes.values().copied().fold(DiskAmount::default(), DiskAmount::plus);
    let largest = sizes.into_iter().max_by_key(|(_, size)| size.bytes);
    if let Some(((name, since), _)) = largest.filter(|_| would_suffice(total)) {
        let because = format!("production needs its room on {}", context.node_id());
        // The proposal blocks on the runtime, which a thread of that runtime may not do.
        std::thread::scope(|scope| {
            scope.spawn(|| context.steer_clone(name, CloneAction::End { since, because }));
        });
    }
}
