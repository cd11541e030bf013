//! Warnings for `quorate check` about dangerous or ineffective settings in a node's file. The host is not inspected.

use std::path::Path;

use super::Config;

const EVERY_ADDRESS: [&str; 2] = ["0.0.0.0", "::"];

impl Config {
    /// The warnings, one sentence each.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if EVERY_ADDRESS.contains(&self.bind.host.as_str()) {
            notes.push(format!(
                "bind_addr: {} listens on every network of this host; name one address if others than the cluster's \
                 hosts and clients are there",
                self.bind
            ));
            if self.addresses.is_empty() {
                notes.push(
                    "addresses: others are told the address from which this host reaches them; to name another, write \
                     addresses: [{segment: main, host: ADDRESS, port: PORT}]"
                        .to_owned(),
                );
            }
        }
        // The home folder is expanded when the file is read.
        let is_relative = |dir: &&String| !Path::new(dir).is_absolute() && !dir.starts_with(['~', '$']);
        if let Some(dir) = self.data_dir.as_ref().filter(is_relative) {
            notes.push(format!(
                "data_dir: {dir} depends on the folder that the node is started from; write a whole path"
            ));
        }
        if self.bootstrap && !self.join.addresses.is_empty() {
            notes.push(
                "bootstrap: true creates a cluster, and join.addresses joins one; keep one of the two"
                    .to_owned(),
            );
        }
        if !self.bootstrap && !self.given_settings.is_empty() {
            let names: Vec<&str> = self.given_settings.iter().copied().collect();
            notes.push(format!(
                "{}: ignored here, since the node that creates the cluster sets them; change them with `quorate \
                 settings set`",
                names.join(", ")
            ));
        }
        if self.join.token.is_some() {
            notes.push(
                "join.token: whoever reads this file can join the cluster; use --token-file or QUORATE_TOKEN"
                    .to_owned(),
            );
        }
        notes.extend(self.ignored.iter().cloned());
        notes
    }
}
