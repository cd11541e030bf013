//! The rows of the list of settings: each value with its default, its allowed values and its meaning.

use quorate_model::config::NODE_KEYS;
use quorate_tui::PlaceRow;

/// The settings that no file can set, which the table of a node's keys therefore lacks. Each has its name, default,
/// allowed values and meaning.
const COMMAND_ONLY_SETTINGS: [[&str; 4]; 9] = [
    [
        "backup.prove",
        "off",
        "off, or a schedule",
        "When the newest backup of each project is restored into a sealed clone, as a proof",
    ],
    [
        "backup.read_only",
        "off",
        "on or off",
        "Whether the cluster only reads its repositories, as in a drill",
    ],
    [
        "backup.repository",
        "off",
        "a repository, or off",
        "Where the cluster's snapshots go, and the backups of all data that name no repository: s3:https://HOST/BUCKET, sftp:USER@HOST:/FOLDER, or a folder that every node has. It needs the secret backup",
    ],
    [
        "backup.schedule",
        "@daily",
        "a schedule",
        "When data are backed up to backup.repository, unless their file has a schedule",
    ],
    ["encryption.required", "off", "on or off", "Whether other hosts must use TLS"],
    [
        "service.address_range",
        "198.18.64.0/18",
        "a private network, or off",
        "The unused addresses behind NAME.quorate.internal. A change gives every service a new address",
    ],
    [
        "split_brain.on_isolation",
        "auto",
        "auto or by_priority",
        "What a node without a lease stops, of services that do not set on_isolation: only what could run twice (auto), or all but critical ones",
    ],
    [
        "state.max_loss",
        "0s",
        "0s or all",
        "How much data a failover may lose, for services that do not set it. With 0s, an instance waits for the node that has its data",
    ],
    [
        "update.on_failure",
        "roll_back",
        "roll_back or hold",
        "What happens after a failed rollout, for services that do not set it",
    ],
];

pub(super) fn setting_row(name: String, value: String) -> PlaceRow {
    // A newer node may have a setting that this release does not know.
    let [default, allowed, meaning] = describe_setting(&name).unwrap_or_default();
    PlaceRow::new([name.into(), value.into(), default.into(), allowed.into(), meaning.into()])
}

/// Returns a setting's default, allowed values and meaning.
pub fn describe_setting(name: &str) -> Option<[&'static str; 3]> {
    if let Some([_, description @ ..]) = COMMAND_ONLY_SETTINGS.iter().find(|setting| setting[0] == name) {
        return Some(*description);
    }
    let doc = NODE_KEYS.find(name)?;
    // The list shows switches as on and off.
    let allowed = if matches!(doc.default, "on" | "off") { "on or off" } else { doc.kind };
    Some([doc.default.trim_matches('`'), allowed, doc.meaning])
}

#[cfg(test)]
mod tests {
    use quorate_model::settings::SETTING_NAMES;

    use super::*;

    #[test]
    fn every_setting_has_a_description() {
        let unknown: Vec<&str> =
            SETTING_NAMES.into_iter().filter(|name| describe_setting(name).is_none()).collect();
        assert_eq!(unknown, Vec::<&str>::new());
        assert_eq!(describe_setting("fencing.auto").unwrap()[..2], ["on", "on or off"]);
        assert_eq!(describe_setting("state.max_loss").unwrap()[..2], ["0s", "0s or all"]);
    }
}
