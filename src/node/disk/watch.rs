//! Checks the disk once a second while the node runs, and publishes the result. Raft stops for good at its first failed
//! write, so this task also decides when the node restarts to bring Raft back.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_host::ticks::next_tick;
use quorate_model::disk::{DiskCondition, DiskTrouble};
use quorate_model::observation::{Health, InstancePhase};
use quorate_model::units::Millis;
use quorate_raft::RaftRole;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{timeout, timeout_at};

use crate::context::NodeContext;
use quorate_host::disk_check::DiskCheck;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A disk hangs if a check takes this many intervals. Counting intervals ignores a pause of the whole process.
pub(super) const HANG_INTERVALS: u32 = 10;
/// The same while an instance fails. Its failed probes have already taken some seconds, and it has yet to fail over.
const URGENT_HANG_INTERVALS: u32 = 7;
/// A node runs for at least this long before it restarts, so that a lasting fault does not cause a busy loop.
const MIN_UPTIME: Millis = Millis(3_000);

/// Checks the disk until the node ends or has to restart.
pub(crate) async fn watch_disk(context: Arc<NodeContext>) {
    let mut check = DiskCheck::new(&context.options.data_dir);
    let mut standing = context.replica.raft.subscribe_standing();
    while !*context.wakeups.stopping.borrow() {
        let raft_error = context.replica.status.borrow().stopped.clone();
        let is_stopped = raft_error.is_some();
        let may_restart = is_stopped && boot_now().duration_since(context.this.started_at) >= MIN_UPTIME;
        let may_use_reserve = may_restart && is_restart_urgent(&context);
        let is_urgent = has_failing_instance(&context);
        let must_test = is_stopped || is_urgent;
        let patience = if is_urgent { URGENT_HANG_INTERVALS } else { HANG_INTERVALS };
        let running = tokio::task::spawn_blocking(move || {
            let trouble = check.run(must_test);
            let can_start = trouble.as_ref().is_none_or(|trouble| !trouble.is_serious())
                || may_use_reserve && check.has_reserve() && check.make_room_to_start().is_ok();
            (check, trouble, can_start)
        });
        let hang = || {
            publish(
                &context,
                Some(describe_hang(DiskCondition::Unwritable, &context.options.data_dir, patience)),
            );
        };
        let done = await_check(running, patience, hang).await;
        let Ok((returned, trouble, can_start)) = done else { return };
        check = returned;
        // A problem of the log's disk comes first, unless it is only a warning.
        let of_state = lock(&context.disks.of_state).clone();
        let trouble = trouble.clone().filter(DiskTrouble::is_serious).or(of_state).or(trouble);
        publish(&context, raft_error.map(|error| describe_stop(&error, trouble.clone())).or(trouble));
        if may_restart && can_start {
            return context.disks.restart.notify_one();
        }
        let stops = standing.wait_for(|standing| !is_stopped && standing.role == RaftRole::Stopped);
        if timeout_at(next_tick(CHECK_INTERVAL), stops).await.is_ok_and(|stopped| stopped.is_err()) {
            return;
        }
    }
}

/// Waits for a check of a disk, and calls `report_hang` once if it takes too long.
pub(super) async fn await_check<T>(
    mut running: JoinHandle<T>,
    patience: u32,
    report_hang: impl Fn(),
) -> Result<T, JoinError> {
    let mut waited = 0;
    loop {
        if let Ok(done) = timeout(CHECK_INTERVAL, &mut running).await {
            return done;
        }
        waited += 1;
        if waited == patience {
            report_hang();
        }
    }
}

/// True if an instance here has failed and not recovered. The disk may be the cause, so it is then tested without delay.
pub(super) fn has_failing_instance(context: &NodeContext) -> bool {
    let reports = lock(&context.node_reports);
    let slots = reports.last_heard(context.node_id()).into_iter().flat_map(|own| own.report.slots.values());
    slots.filter_map(|slot| slot.instance.as_ref()).any(|it| {
        it.phase == InstancePhase::Stopping
            || it.health == Health::Unhealthy
            || (it.restarts > 0 && it.phase == InstancePhase::Starting)
    })
}

/// True if the last of the reserve should be spent on a restart. While the other voters can decide and renew this
/// node's lease, waiting is better: catching up with them would only fill the disk again.
fn is_restart_urgent(context: &NodeContext) -> bool {
    let has_lease = context.leases.current().is_some_and(|lease| lease.is_live(boot_now()));
    !has_lease || !context.has_sound_majority(DiskTrouble::is_unwritable)
}

fn publish(context: &NodeContext, trouble: Option<DiskTrouble>) {
    let before = context.disks.replace_own(trouble.clone());
    if before.map(|it| it.condition) == trouble.as_ref().map(|it| it.condition) {
        return;
    }
    match trouble {
        Some(trouble) => tracing::warn!("{}", trouble.describe_with_remedy(context.node_id())),
        None => tracing::info!("the disk has recovered"),
    }
    context.wakeups.control.notify_one();
    context.wakeups.activity.notify_one();
    context.wakeups.trouble.notify_one();
}

pub(super) fn describe_hang(condition: DiskCondition, folder: &Path, seconds: u32) -> DiskTrouble {
    DiskTrouble {
        condition,
        cause: format!(
            "its disk hangs (a write in {} has not returned for more than {seconds} s)",
            folder.display()
        ),
        remedy: "check the kernel's log, then repair or unfreeze that disk".to_owned(),
    }
}

/// Describes a node whose Raft has stopped with this error. `trouble` is what the last check of the disk found.
pub(crate) fn describe_stop(error: &str, trouble: Option<DiskTrouble>) -> DiskTrouble {
    match trouble.filter(DiskTrouble::is_serious) {
        Some(trouble) => trouble.into_unwritable(),
        None => DiskTrouble {
            condition: DiskCondition::Unwritable,
            cause: format!("a write to its disk failed ({error})"),
            remedy: "wait for the node to try again, and check that disk if this lasts".to_owned(),
        },
    }
}
