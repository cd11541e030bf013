//! Notices a changed value in the append-only file. Redis checks only the framing of the commands there, and would pass a
//! value with a bad block on to every replica.

use std::time::Duration;

use super::log_end::LOG_FOLDER;
use crate::file_sum::FileSum;
use crate::member::{DatabaseMember, log};
use crate::reached::Reached;

/// In the state folder: the name of the newest file, and the sum of what Redis has synced of it.
const LOG_SUM: &str = "log-sum";
/// In the state folder: the name of a file that did not match. It stays until the member has the data of another.
pub const DAMAGED_FILES: &str = "damaged-files";
const SUM_INTERVAL: Duration = Duration::from_secs(1);

/// A record that is itself damaged counts as missing.
fn read_sum(member: &DatabaseMember) -> Option<(String, FileSum)> {
    member.state.read(LOG_SUM).ok()?
}

/// Called before Redis starts. The sum then follows the file for as long as the parent runs.
pub fn start_checks(member: &DatabaseMember) -> anyhow::Result<()> {
    if let Some((name, sum)) = read_sum(member) {
        let path = member.state.below(LOG_FOLDER).path(&name);
        // The member's position tells of a file that is shorter or missing.
        if !path.metadata().is_ok_and(|file| file.len() >= sum.length) {
            member.state.remove(LOG_SUM)?;
        } else if !sum.matches(&path)? {
            log(format_args!("found damage in {name}"));
            member.state.write_text(DAMAGED_FILES, &name)?;
            member.state.remove(LOG_SUM)?;
        }
    }
    let member = member.clone();
    let of_earlier_run = Reached::read(&member);
    std::thread::Builder::new().name("log-sum".to_owned()).spawn(move || {
        loop {
            std::thread::sleep(SUM_INTERVAL);
            let reached = Reached::read(&member).filter(|reached| Some(reached) != of_earlier_run.as_ref());
            if let Some((name, length)) = reached.and_then(|reached| reached.file) {
                let _else_the_earlier_sum_stays_true = extend_sum(&member, &name, length);
            }
        }
    })?;
    Ok(())
}

fn extend_sum(member: &DatabaseMember, name: &str, length: u64) -> anyhow::Result<()> {
    let known = read_sum(member).filter(|(known, _)| known == name).map(|(_, sum)| sum).unwrap_or_default();
    let sum = known.extend(&member.state.below(LOG_FOLDER).path(name), length)?;
    member.state.write(LOG_SUM, &(name, sum))
}

pub fn describe_damage(member: &DatabaseMember) -> Option<String> {
    let name = member.state.read_text(DAMAGED_FILES).ok()??;
    let mark = member.state.path(DAMAGED_FILES);
    Some(format!(
        "has damage in its append-only file {name}; to accept its data as they are, remove {}",
        mark.display()
    ))
}
