//! The table of all places, with their names, columns and actions.

use crate::places::Place;

pub(crate) struct PlaceEntry {
    pub place: Place,
    /// The words that open it after `:`. The first is its title.
    pub names: &'static [&'static str],
    pub help: &'static str,
    /// Titles and widths. The last column takes the remaining room.
    pub columns: &'static [(&'static str, u16)],
    pub empty: &'static str,
    /// Labels and command lines. `{0}` and `{1}` stand for a row's first values, and `...` for text that is asked for.
    pub actions: &'static [(&'static str, &'static str)],
}

/// All places, in the order of their variants.
pub(crate) const PLACES: &[PlaceEntry] = &[
    PlaceEntry {
        place: Place::Artifacts,
        names: &["artifacts", "artifact"],
        help: "list published artifacts",
        columns: &[
            ("ARTIFACT", 14),
            ("VERSION", 10),
            ("SIZE", 6),
            ("PUBLISHED", 20),
            ("BY", 8),
            ("SHA256", 12),
            ("USED BY", 0),
        ],
        empty: "No artifacts. Publish one with: quorate publish PATH --name NAME",
        actions: &[
            ("show its copies on the nodes", "artifacts {0}@{1}"),
            ("list all versions", "artifacts {0}"),
            ("delete this version", "unpublish {0}@{1}"),
        ],
    },
    PlaceEntry {
        place: Place::Configs,
        names: &["configs", "config", "configurations"],
        help: "list configurations and secrets",
        columns: &[
            ("NAME", 14),
            ("VERSION", 7),
            ("KIND", 6),
            ("SIZE", 6),
            ("STORED", 20),
            ("BY", 8),
            ("USED BY", 0),
        ],
        empty: "No configurations. Store one with: quorate config put NAME -f FILE",
        actions: &[
            ("show the content", "config get {0}"),
            ("compare with the previous version", "config diff {0}"),
            ("list all versions", "configs {0}"),
            ("roll back to the previous version", "config rollback {0}"),
            ("delete all versions", "config delete {0}"),
        ],
    },
    PlaceEntry {
        place: Place::Catalogue,
        names: &["catalogue", "catalog", "endpoints"],
        help: "list the endpoints of services",
        columns: &[
            ("SERVICE", 12),
            ("INSTANCE", 12),
            ("ADDRESS", 21),
            ("NODE", 6),
            ("TAGS", 10),
            ("NOTE", 0),
        ],
        empty: "No service has an endpoint.",
        actions: &[("explain the service", "why {0}")],
    },
    PlaceEntry {
        place: Place::Sessions,
        names: &["sessions", "elections", "locks"],
        help: "list elections, locks and their members",
        columns: &[
            ("GROUP", 12),
            ("MEMBER", 14),
            ("ROLE", 9),
            ("TOKEN", 8),
            ("SINCE", 20),
            ("ADDRESS", 16),
            ("METADATA", 0),
        ],
        empty: "No program holds a session.",
        actions: &[("end this session", "evict {0} {1}")],
    },
    PlaceEntry {
        place: Place::Members,
        names: &["members", "gossip", "monitor", "queries"],
        help: "list gossip members",
        columns: &[("MEMBER", 12), ("STATUS", 8), ("ADDRESS", 21), ("SUSPECTED BY", 12), ("TAGS", 0)],
        empty: "No gossip members.",
        actions: &[("mark as having left", "gossip force-leave {0}")],
    },
    PlaceEntry {
        place: Place::Keyring,
        names: &["keyring"],
        help: "list the keys that encrypt gossip",
        columns: &[("KEY", 18), ("USED BY", 16), ("INSTALLED ON", 16), ("MISSING ON", 0)],
        empty: "No gossip keys.",
        actions: &[],
    },
    PlaceEntry {
        place: Place::Groups,
        names: &["groups", "group"],
        help: "list groups of services with their quotas",
        columns: &[
            ("GROUP", 12),
            ("HEALTHY", 7),
            ("SERVICES", 8),
            ("CPU", 10),
            ("MEMORY", 12),
            ("INSTANCES", 9),
            ("WINDOWS", 0),
        ],
        empty: "No service names a group.",
        actions: &[("change the quota or windows", "group set {0} ...")],
    },
    PlaceEntry {
        place: Place::Backups,
        names: &["backups", "backup"],
        help: "list the backups of the cluster and of data",
        columns: &[
            ("DATA", 16),
            ("AGE", 6),
            ("SCHEDULE", 12),
            ("NEWEST", 20),
            ("STORED IN", 20),
            ("NOTE", 0),
        ],
        empty: "No backups.",
        actions: &[],
    },
    PlaceEntry {
        place: Place::Tokens,
        names: &["tokens", "token"],
        help: "list access tokens",
        columns: &[("TOKEN", 14), ("ROLE", 8), ("CREATED", 20), ("BY", 8), ("EXPIRES", 20), ("STATE", 0)],
        empty: "No tokens. Create one with: quorate token create NAME --role ROLE",
        actions: &[("revoke", "token revoke {0}")],
    },
    PlaceEntry {
        place: Place::Audit,
        names: &["audit"],
        help: "show what operators did, newest first",
        columns: &[("TIME", 20), ("WHO", 8), ("OUTCOME", 10), ("FROM", 12), ("WHAT", 0)],
        empty: "The audit trail is empty.",
        actions: &[],
    },
    PlaceEntry {
        place: Place::Settings,
        names: &["settings", "setting"],
        help: "list and change cluster settings",
        columns: &[("SETTING", 31), ("VALUE", 9), ("DEFAULT", 9), ("ALLOWED", 17), ("MEANING", 0)],
        empty: "No settings.",
        actions: &[("change the value", "settings set {0}=...")],
    },
    PlaceEntry {
        place: Place::Keys,
        names: &["keys", "kv"],
        help: "list the key-value store",
        columns: &[("KEY", 24), ("SIZE", 6), ("REVISION", 8), ("VALUE", 0)],
        empty: "The key-value store is empty. Set a key with :kv put KEY VALUE",
        actions: &[
            ("show the value", "kv get {0}"),
            ("change the value", "kv put {0} ..."),
            ("delete", "kv delete {0}"),
        ],
    },
    PlaceEntry {
        place: Place::Silences,
        names: &["silences"],
        help: "list active silences",
        columns: &[("KEY", 20), ("UNTIL", 20), ("BY", 8), ("REASON", 0)],
        empty: "No alerts are silenced.",
        actions: &[("end the silence", "unsilence {0}")],
    },
    PlaceEntry {
        place: Place::Secrets,
        names: &["secrets"],
        help: "list secrets, without their content",
        columns: &[("NAME", 14), ("VERSION", 7), ("STORED", 20), ("BY", 8), ("USED BY", 0)],
        empty: "No secrets. Store one with: quorate config put NAME --secret -f FILE",
        actions: &[
            ("list all versions", "configs {0}"),
            ("roll back to the previous version", "config rollback {0}"),
            ("delete all versions", "config delete {0}"),
        ],
    },
    PlaceEntry {
        place: Place::Receivers,
        names: &["receivers", "notifications"],
        help: "list and test the receivers of notifications",
        columns: &[("RECEIVER", 14), ("VERSION", 7), ("STORED", 20), ("BY", 8), ("NOTE", 0)],
        empty: "No receivers.",
        actions: &[("send a test message to all", "alerts --test")],
    },
    PlaceEntry {
        place: Place::Incidents,
        names: &["incidents"],
        help: "list past incidents",
        columns: &[("BEGAN", 22), ("LASTED", 7), ("DOWNTIME", 20), ("CAUSE", 0)],
        empty: "No incidents are recorded.",
        actions: &[],
    },
];

impl Place {
    pub(crate) fn entry(self) -> &'static PlaceEntry {
        &PLACES[self as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::PLACES;
    use crate::places::command_lines::find_form;

    #[test]
    fn every_place_has_its_own_entry_and_only_known_actions() {
        for entry in PLACES {
            assert_eq!(entry.place.entry().names, entry.names);
            for (_, line) in entry.actions {
                assert!(find_form(&line.split(' ').collect::<Vec<_>>()).is_some(), "{line}");
            }
        }
    }
}
