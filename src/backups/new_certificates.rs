//! Asks for a backup when a front has got a new certificate, because an authority repeats an order only a few times.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::cluster_time::cluster_now;
use quorate_host::system::wall_now;
use quorate_host::ticks::next_tick;
use quorate_model::certificates::LAST_ORDER_FILE;
use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::units::{Millis, WallMs};
use quorate_state::State;
use quorate_state::command::DataChange;
use tokio::task::spawn_blocking;
use tokio::time::sleep_until;

use crate::BackupNode;

/// Certificates that come together share a backup, and no service can cause backups more often than this.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the node ends.
pub(crate) async fn back_up_new_certificates(node: Arc<dyn BackupNode>) {
    while !node.is_stopping() {
        sleep_until(next_tick(LOOK_INTERVAL)).await;
        let node = node.clone();
        let _repeated_after_a_panic = spawn_blocking(move || request_backups(&*node)).await;
    }
}

fn request_backups(node: &dyn BackupNode) {
    let state = node.state();
    for keeper in state.services.values().filter_map(|service| service.spec.find_certificate_keeper()) {
        let slot = keeper.first_slot();
        if node.is_current(&state) && has_unsaved_order(node, &state, &slot) == Some(true) {
            let _repeated_if_lost = node.record_change(&slot, DataChange::RequestBackup);
        }
    }
}

fn has_unsaved_order(node: &dyn BackupNode, state: &State, slot: &SlotId) -> Option<bool> {
    let home = state.data_home(slot).filter(|home| home.node == *node.name())?;
    if state.find_backup_time(slot)? <= cluster_now() {
        return Some(false);
    }
    let newest = state.find_backups(slot)?.backups.iter().find(|backup| backup.other_cluster.is_none())?;
    let folder = node.open_state(&InstanceId { slot: slot.clone(), token: home.generation }).ok()?;
    let seconds = u64::try_from(folder.stat_entry(LAST_ORDER_FILE).ok()?.st_mtime).ok()?;
    Some(is_after_backup(
        WallMs(seconds.saturating_mul(1_000)),
        wall_now(),
        cluster_now().duration_since(newest.at),
    ))
}

/// Compares ages, because a file is dated by this host's clock and a backup by the cluster's, both in whole seconds.
fn is_after_backup(ordered_at: WallMs, now: WallMs, backup_age: Millis) -> bool {
    ordered_at <= now && now.duration_since(ordered_at) <= backup_age + Millis(1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_needs_a_backup_unless_it_is_older_than_the_last_or_dated_in_the_future() {
        let needs_backup =
            |second: u64| is_after_backup(WallMs(second * 1_000), WallMs(100_500), Millis(50_500));
        assert_eq!([48, 50, 100, 101].map(needs_backup), [false, true, true, false]);
    }
}
