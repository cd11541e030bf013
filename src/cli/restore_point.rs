//! Reads which backup an operator means: one with an id, the latest, or the newest up to a time.

use quorate_model::data_backup::WantedBackup;
use quorate_model::units::WallMs;

#[derive(Debug, Clone, Copy)]
pub(super) enum RestorePoint {
    Backup(WantedBackup),
    Until(WallMs),
}

pub(super) fn parse_restore_point(text: &str) -> Result<RestorePoint, String> {
    text.parse().map(RestorePoint::Backup).or_else(|not_an_id: String| {
        // A mistyped id must not be read as a number of seconds or days.
        if text.len() > 4 && text.bytes().all(|digit| digit.is_ascii_hexdigit())
            || text.parse::<u64>().is_ok()
        {
            return Err(not_an_id);
        }
        let time = crate::args::read_moment(text, quorate_host::system::wall_now());
        // To the node, 0 means that no time was given.
        time.map(|time| RestorePoint::Until(time.max(WallMs(1))))
            .map_err(|remedy| format!("{not_an_id}; for a time, {remedy}"))
    })
}
