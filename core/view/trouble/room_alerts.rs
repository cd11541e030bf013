//! Words the early warnings of a host whose disk fills up or whose memory runs out, with the largest users and what helps.

use quorate_model::host_room::{DiskContent, DiskFill, DiskUser, HostRoom, MemoryShortage};
use quorate_model::ids::NodeId;
use quorate_model::spec::ContainerEngine;
use quorate_state::plan_report::format_bytes;

use crate::trouble::problem::{Problem, ProblemKind};
use crate::wording::phrases::{format_count, join_with_and};

/// Advice is given for this many of a disk's largest users.
const MAX_ADVISED: usize = 2;

pub(crate) fn list_room_problems(node: &NodeId, room: &HostRoom) -> Vec<Problem> {
    let disks =
        room.disks.iter().filter(|disk| disk.is_low()).map(|disk| describe_low_disk(node, disk, &room.users));
    disks.chain(room.memory.iter().map(|shortage| describe_memory(node, shortage))).collect()
}

/// The disk of a node that most needs attention.
pub fn find_tightest_disk(disks: &[DiskFill]) -> Option<&DiskFill> {
    disks.iter().max_by_key(|disk| (disk.is_low(), disk.highest_percent()))
}

/// Describes a disk for a table, such as `71%, full in 6 days`.
pub fn summarize_fill(disk: &DiskFill) -> String {
    let measure = if disk.inodes_percent > disk.used_percent { " of inodes" } else { "" };
    let forecast = format_time_left(disk).map(|time| format!(", full in {time}")).unwrap_or_default();
    format!("{}%{measure}{forecast}", disk.highest_percent())
}

fn format_time_left(disk: &DiskFill) -> Option<String> {
    Some(match (disk.full_in_ms? / 3_600_000) as usize {
        hours @ 0..48 => format_count(hours, "hour", "hours"),
        hours => format_count((hours + 12) / 24, "day", "days"),
    })
}

/// Continues a sentence whose subject is the disk.
pub(crate) fn describe_fill(disk: &DiskFill) -> String {
    let mut facts =
        vec![format!("is {}% full ({} free)", disk.used_percent, format_bytes(disk.free_mib.to_bytes()))];
    if disk.low_inodes || disk.inodes_percent > disk.used_percent {
        facts.push(format!("has used {}% of its inodes", disk.inodes_percent));
    }
    facts.extend(format_time_left(disk).map(|time| format!("will probably be full in {time}")));
    join_with_and(facts)
}

fn describe_low_disk(node: &NodeId, disk: &DiskFill, users: &[DiskUser]) -> Problem {
    let users: Vec<&DiskUser> = users.iter().filter(|user| user.disk == disk.path).collect();
    let mut cause = format!("The disk of {} on {node} {}", disk.path, describe_fill(disk));
    let mut remedy = "Free some room there, or enlarge the disk".to_owned();
    if !users.is_empty() {
        let named: Vec<String> = users.iter().copied().map(describe_user).collect();
        cause = format!("{cause}. Its largest users: {}", named.join(", "));
        let advice: Vec<String> =
            users.iter().take(MAX_ADVISED).map(|user| advise_on_user(node, user)).collect();
        remedy = advice.join(". ");
    }
    Problem::of_node(node, ProblemKind::LowDisk, cause).with_item(&disk.path).with_remedy(remedy)
}

fn name_program(engine: ContainerEngine) -> &'static str {
    match engine {
        ContainerEngine::Docker => "docker",
        ContainerEngine::Podman => "podman",
    }
}

fn describe_user(user: &DiskUser) -> String {
    let name = match &user.content {
        DiskContent::Data(service) => format!("the data of {}", service.stack_name()),
        DiskContent::StandbyCopies => "standby copies".to_owned(),
        DiskContent::PutAside => "data that were put aside".to_owned(),
        DiskContent::ServiceLogs => "the logs of services".to_owned(),
        DiskContent::SystemLogs => "/var/log".to_owned(),
        DiskContent::Images(engine) => format!("{} images", name_program(*engine)),
        DiskContent::BuildCache => "the build cache".to_owned(),
        DiskContent::Containers(engine) => format!("{} containers and volumes", name_program(*engine)),
        DiskContent::Other => "other files".to_owned(),
    };
    let amount =
        if user.counts_files { format!("{} inodes", user.amount) } else { format_bytes(user.amount) };
    format!("{name} ({amount})")
}

/// No advised command erases the data of a service.
fn advise_on_user(node: &NodeId, user: &DiskUser) -> String {
    let on_host = |purpose: &str, command: &str| format!("To {purpose}, run `{command}` on {node}");
    let du = if user.counts_files { "du --inodes -xd2" } else { "du -hxd2" };
    match &user.content {
        DiskContent::Data(service) => {
            let name = service.stack_name();
            format!(
                "Enlarge the disk, or move {name} to a node with more room. To see whether it has left earlier data \
                 there, run `quorate state {name}`"
            )
        }
        DiskContent::StandbyCopies => "To list the standby copies, run `quorate state`".to_owned(),
        DiskContent::PutAside => {
            "To list the data that were put aside, run `quorate deleted`. Those that a failover \
            or a restore left behind stay until you give them up; see `quorate state`"
                .to_owned()
        }
        DiskContent::ServiceLogs => {
            format!("To find large logs, run `{du} logs` in the data directory of {node}")
        }
        DiskContent::SystemLogs => on_host("find large logs", &format!("{du} /var/log")),
        DiskContent::Images(engine) => {
            on_host("remove images without a tag", &format!("{} image prune", name_program(*engine)))
        }
        DiskContent::BuildCache => on_host("clear the build cache", "docker builder prune"),
        DiskContent::Containers(engine) => on_host(
            "list containers and volumes with their sizes",
            &format!("{} system df -v", name_program(*engine)),
        ),
        DiskContent::Other => format!("To find the other files, run `{du}` at the mount point of that disk"),
    }
}

fn describe_memory(node: &NodeId, shortage: &MemoryShortage) -> Problem {
    let mut cause = match (&shortage.killed, shortage.is_lasting) {
        (Some(program), true) => format!("{node} is short of memory, and the kernel has killed {program}"),
        (Some(program), false) => {
            format!("{node} ran out of memory within the last hour, and the kernel killed {program}")
        }
        (None, _) => format!("{node} has been short of memory for five minutes or more"),
    };
    if !shortage.largest.is_empty() {
        let named =
            shortage.largest.iter().map(|(name, size)| format!("{name} ({})", format_bytes(size.to_bytes())));
        cause = format!("{cause}. Its largest processes now: {}", join_with_and(named));
    }
    Problem::of_node(node, ProblemKind::LowMemory, cause)
        .with_remedy("Give its largest services a memory limit, move one to another node, or add memory")
}
