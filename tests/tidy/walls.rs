//! The rules of the architecture that the compiler does not enforce: which crate may depend on which, and what `core`
//! and the cockpit may never touch.

use crate::files::{none_of, root, sources};
use crate::paths::{code_of, names_after};

/// Crates, and the crates of this workspace that they may depend on. Only `node` and what is above it are free.
const ALLOWED: [(&str, &str); 14] = [
    ("core/model", ""),
    ("core/formats", "model"),
    ("core/state core/import core/trends", "model"),
    ("core/detect core/plan core/reconcile core/view", "model state"),
    ("core/status", "model state view"),
    ("tui/paint", "model state view status"),
    ("tui", "model state view status paint trends"),
    ("proto src/host src/databases", "model"),
    ("src/assets src/executors src/fencing src/front src/guard src/names src/raft", "model host"),
    ("src/transport", "model host proto"),
    ("src/copies", "model host transport"),
    ("src/backups", "model state host copies assets history"),
    ("src/api src/history", "model state view host proto history gossip trends"),
    (
        "src/cli src/cockpit",
        "model state view status host proto history transport assets import paint tui cockpit trends",
    ),
];

#[test]
fn deciders_and_adapters_do_not_depend_on_one_another() {
    let mut breaches = Vec::new();
    for (folders, allowed) in ALLOWED {
        for folder in folders.split(' ') {
            let manifest: toml::Table =
                std::fs::read_to_string(root().join(folder).join("Cargo.toml")).unwrap().parse().unwrap();
            let own = manifest["dependencies"]
                .as_table()
                .unwrap()
                .keys()
                .filter_map(|name| name.strip_prefix("quorate-"))
                // Whoever uses the types of `model` may store and send them.
                .filter(|name| *name != "formats");
            let forbidden = own.filter(|name| !allowed.split(' ').any(|allowed| allowed == *name));
            breaches.extend(forbidden.map(|name| format!("{folder} depends on {name}")));
        }
    }
    none_of(breaches, "see the table of crates in ARCHITECTURE.md");
}

#[test]
fn core_touches_no_file_network_clock_thread_or_random_order() {
    let banned = ["fs", "net", "thread", "env", "process", "io"];
    let words = ["HashMap", "HashSet", "Instant", "SystemTime", "RandomState"];
    let mut breaches = Vec::new();
    for file in sources("core", &[".rs"]) {
        let code = code_of(&file.text);
        for name in names_after(&code, "std") {
            if banned.contains(&name.as_str()) {
                breaches.push(format!("{}: std::{name}", file.path));
            }
        }
        let mut tokens = code.split(|c: char| !(c.is_alphanumeric() || c == '_'));
        if let Some(word) = tokens.find(|token| words.contains(token)) {
            breaches.push(format!("{}: {word}", file.path));
        }
    }
    none_of(breaches, "core decides; it never looks at the world");
}

#[test]
fn the_cockpit_sees_only_the_view_and_the_words() {
    let mut breaches = Vec::new();
    for file in ["tui/paint", "tui/src"].into_iter().flat_map(|folder| sources(folder, &[".rs"])) {
        let code = code_of(&file.text);
        for name in names_after(&code, "quorate_state") {
            // The last two are plain enums, which the API sends in its list of releases.
            if !["command", "plan_report", "ReleaseFate", "ReleaseTurn"].contains(&name.as_str()) {
                breaches.push(format!("{}: quorate_state::{name}", file.path));
            }
        }
        for name in names_after(&code, "std") {
            if ["fs", "net", "process"].contains(&name.as_str()) {
                breaches.push(format!("{}: std::{name}", file.path));
            }
        }
    }
    none_of(breaches, "the cockpit sees commands and the planner's reports but not State, and does no IO");
}

#[test]
fn the_gossip_library_stands_alone_and_only_its_edge_looks_at_the_world() {
    let manifest = std::fs::read_to_string(root().join("gossip/Cargo.toml")).expect("the crate is there");
    assert_eq!(manifest.matches("quorate-").count(), 1, "it names another crate of this workspace");
    let edge = ["gossip/src/sockets.rs", "gossip/src/config.rs"];
    let files =
        sources("gossip/src", &[".rs"]).into_iter().filter(|file| !edge.contains(&file.path.as_str()));
    let words = ["tokio", "Instant", "SystemTime", "SystemRandom", "HashMap", "HashSet"];
    let looks = files.filter(|file| words.iter().any(|word| code_of(&file.text).contains(word)));
    none_of(looks.map(|file| file.path).collect(), "the engine is handed time, randomness and packets");
}
