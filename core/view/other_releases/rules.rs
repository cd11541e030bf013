//! Lists what the clients of each release cannot read, and what they get instead.

use quorate_formats::spec::EXTRA_LEVELS;
use quorate_model::level::FeatureLevel as Level;
use quorate_state::plan_report::{DataFate, MemberFate};
use serde::Deserialize;
use serde_json::Value;

/// A field or variant that clients below `level` cannot read. Types and members have their names in JSON.
#[derive(Clone, Copy)]
pub(super) struct Addition {
    pub(super) level: Level,
    pub(super) owner: &'static str,
    pub(super) name: &'static str,
    /// For a variant: the JSON of the earlier variant that replaces it.
    pub(super) replacement: Option<&'static str>,
}

const fn field(level: Level, owner: &'static str, name: &'static str) -> Addition {
    Addition { level, owner, name, replacement: None }
}

const fn variant(level: Level, owner: &'static str, name: &'static str, json: &'static str) -> Addition {
    Addition { level, owner, name, replacement: Some(json) }
}

/// Every variant and every field of a spec that was added after release 0.5.
pub(super) fn list_additions() -> impl Iterator<Item = Addition> {
    let keys = EXTRA_LEVELS.iter().filter(|(_, level)| *level > Level::V0_5);
    keys.map(|(name, level)| field(*level, "SpecExtras", name)).chain(ADDITIONS.iter().copied())
}

/// The additions other than the extra keys of a stored spec. A new field of a view's row needs no line, because all
/// clients ignore it.
const ADDITIONS: &[Addition] = &[
    field(Level::V0_7, "ConfigUse", "text"),
    field(Level::V0_7, "ConfigUse", "is_template"),
    field(Level::V0_7, "ConfigUse", "check"),
    field(Level::V0_11, "ContainerOptions", "mount_options"),
    field(Level::V0_11, "ContainerOptions", "no_host_variables"),
    field(Level::V0_11, "Relations", "starts"),
    field(Level::V0_11, "ContainerOptions", "host_pids"),
    field(Level::V0_11, "ContainerOptions", "propagation"),
    field(Level::V0_11, "ConfigUse", "is_executable"),
    field(Level::V0_11, "ConfigUse", "is_folder"),
    field(Level::V0_12, "FloatingAddress", "secret"),
    field(Level::V0_12, "DataBackupPolicy", "read_only"),
    field(Level::V0_12, "DataBackupPolicy", "own_pause"),
    field(Level::V0_12, "DataBackupPolicy", "calendar"),
    field(Level::V0_12, "DataBackupPolicy", "exclude"),
    field(Level::V0_12, "DataBackupPolicy", "from"),
    field(Level::V0_12, "ContainerOptions", "volumes_in"),
    field(Level::V0_13, "PrimaryPolicy", "is_sync_auto"),
    field(Level::V0_13, "StackSpec", "folders"),
    field(Level::V0_13, "StackSpec", "excluded_paths"),
    field(Level::V0_14, "OwnFolder", "is_only_read"),
    field(Level::V0_14, "RoutePolicy", "timeout"),
    field(Level::V0_14, "RoutePolicy", "maintenance"),
    field(Level::V0_14, "RoutePolicy", "maintenance_page"),
    field(Level::V0_14, "FrontSpec", "trusted_proxies"),
    field(Level::V0_14, "ConfigUse", "is_inserted"),
    field(Level::V0_14, "Volume", "part"),
    // The row of the service that is waited for names what really has to happen.
    variant(Level::V0_7, "FailoverTrigger", "relation", r#""loss""#),
    // Like the original, this is a warning that says nothing against the node's log.
    variant(Level::V0_9, "DiskCondition", "no_state_disk", r#""nearly_full""#),
];

/// For each enum that a client reads: the JSON of the variant that it shows in place of one from a later release. Where
/// there is a choice, the stand-in never claims that all is well.
pub(super) const STAND_INS: &[(&str, &str)] = &[
    ("BackupStanding", r#""pending""#),
    ("ClusterKind", r#""real""#),
    ("ContainerEngine", r#""Docker""#),
    ("DataCopyKind", r#""older""#),
    ("DataFate", "null"),
    ("DatabaseKind", r#""postgres""#),
    ("DiskCondition", r#""unwritable""#),
    ("EventKind", r#""other""#),
    ("ExecutorKind", r#""process""#),
    ("ExitKind", r#""lost""#),
    ("FailoverTrigger", r#""operator""#),
    ("FenceAction", r#""off""#),
    ("FirstData", r#"{"new": []}"#),
    ("Health", r#""starting""#),
    ("HealthProbe", r#"{"Exec": {"command": ["(unknown)"]}}"#),
    ("IncidentStatus", r#""firing""#),
    ("InstanceState", r#""unknown""#),
    ("KeeperOrder", r#""after""#),
    ("LinkFault", r#""silent""#),
    ("LinkVerdictKind", r#""link_down""#),
    ("Listen", r#""all""#),
    ("MachineGraphics", r#""None""#),
    ("MachineNetwork", r#""None""#),
    ("MaxLoss", r#""all""#),
    ("MemberFate", "null"),
    ("MemberProblemKind", r#""other""#),
    ("NodeState", r#""suspect""#),
    ("OnChange", r#""Nothing""#),
    ("OnFailure", r#""hold""#),
    ("OperationKindView", r#""other""#),
    ("OperationOutcome", r#""other""#),
    ("PrimaryPhase", r#""electing""#),
    ("Priority", r#""normal""#),
    ("ProblemSubject", r#""cluster""#),
    ("PullPolicy", r#""Missing""#),
    ("Relabel", r#""shared""#),
    ("RestartWhen", r#""always""#),
    ("RolloutStage", r#""replacing""#),
    ("RunOutcome", r#""failed""#),
    ("ServiceRole", r#""server""#),
    ("Severity", r#""warning""#),
    ("ShutdownView", r#""in_progress""#),
    ("Spread", r#""prefer""#),
    ("Transport", r#""Tcp""#),
    ("UnitSource", r#"{"Existing": "(unknown)"}"#),
    ("Workload", r#"{"Process": {"command": ["(unknown)"], "environment": {}, "limits": {}}}"#),
];

/// An optional field whose enum names its variant in the member `kind`. serde does not tell a deserializer the name or
/// the variants of such an enum, so they are listed here.
pub(super) struct TaggedField {
    pub(super) owner: &'static str,
    pub(super) field: &'static str,
    pub(super) enum_name: &'static str,
    pub(super) is_known: fn(&Value) -> bool,
}

pub(super) const TAGGED_FIELDS: &[TaggedField] = &[
    TaggedField {
        owner: "LostInstance",
        field: "data",
        enum_name: "DataFate",
        is_known: |json| DataFate::deserialize(json).is_ok(),
    },
    TaggedField {
        owner: "LostInstance",
        field: "member",
        enum_name: "MemberFate",
        is_known: |json| MemberFate::deserialize(json).is_ok(),
    },
];

pub(super) fn needs_conversion(level: Level) -> bool {
    list_additions().any(|addition| addition.level > level)
}

/// The program for which JSON is revised.
#[derive(Clone, Copy)]
pub(super) enum Reader {
    /// This program, which got the JSON from a later release.
    ThisRelease,
    /// A client of this level, to which this program sends the JSON.
    Client(Level),
}

impl Reader {
    pub(super) fn lacks_field(self, owner: &str, name: &str, is_known_here: bool) -> bool {
        match self {
            Self::ThisRelease => !is_known_here,
            Self::Client(level) => find_addition(level, owner, name).is_some(),
        }
    }

    /// Returns the JSON that replaces a variant, or `None` if the reader knows the variant.
    pub(super) fn replace_variant(
        self,
        owner: &str,
        name: &str,
        is_known_here: bool,
    ) -> Option<&'static str> {
        match self {
            Self::ThisRelease if is_known_here => None,
            Self::ThisRelease => STAND_INS.iter().find(|(of, _)| *of == owner).map(|(_, json)| *json),
            Self::Client(level) => find_addition(level, owner, name)?.replacement,
        }
    }
}

fn find_addition(above: Level, owner: &str, name: &str) -> Option<Addition> {
    list_additions()
        .find(|addition| addition.level > above && addition.owner == owner && addition.name == name)
}
