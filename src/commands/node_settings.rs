//! The options of `quorate init` and `quorate join` that set keys of the node's file.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use quorate_host::bounded_read::read_small_text;
use quorate_model::access::Role;
use quorate_model::ids::{Endpoint, Segment};
use quorate_node::background::write_config_file;
use quorate_node::parse_config;
use serde_json::json;

#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct NodeSettingArgs {
    /// Tell the other hosts this address, which a router translates to this host's (1:1 NAT)
    #[arg(long, value_name = "ADDRESS")]
    pub(super) advertise: Option<IpAddr>,
    /// Give the node a label for the placement rules of services; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_label)]
    label: Vec<(String, String)>,
    /// Make the node a witness, which votes but runs no instances
    #[arg(long)]
    witness: bool,
    /// Allow `quorate exec` in this node's instances, for this role and those above it
    #[arg(long, value_name = "ROLE", value_parser = ["admin", "operator", "off"])]
    allow_exec: Option<String>,
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE, such as zone=a")?;
    Ok((key.to_owned(), value.to_owned()))
}

impl NodeSettingArgs {
    pub(super) fn is_empty(&self) -> bool {
        self.label.is_empty() && !self.witness && self.allow_exec.is_none() && self.advertise.is_none()
    }

    /// Returns the text of the file with these settings, or `None` if the file has them already.
    pub(super) fn edit_file(&self, file: &Path) -> anyhow::Result<Option<String>> {
        if self.is_empty() {
            return Ok(None);
        }
        let text = read_small_text(file).with_context(|| format!("cannot read {}", file.display()))?;
        self.edit_text(&text, file)
    }

    /// Like [`Self::edit_file`], for a node that stays a member. The cluster learns a role only when it admits a node.
    pub(super) fn edit_file_of_member(&self, file: &Path) -> anyhow::Result<Option<String>> {
        let edited = self.edit_file(file)?;
        if self.witness {
            let config = quorate_node::read_config(file)?;
            ensure!(
                config.witness,
                "a node becomes a witness only when it joins, so nothing was changed; run `quorate leave {} --wait`, \
                 and then join again with --witness",
                config.node
            );
        }
        Ok(edited)
    }

    /// Writes these settings into the file of a node that is not yet a member.
    pub(super) fn write_into(&self, file: &Path) -> anyhow::Result<()> {
        self.edit_file(file)?.map_or(Ok(()), |text| write_config_file(file, &text))
    }

    fn edit_text(&self, text: &str, file: &Path) -> anyhow::Result<Option<String>> {
        let mut wanted = parse_config(text, file)?;
        let mut lines = Vec::new();
        if self.label.iter().any(|(key, value)| wanted.labels.get(key) != Some(value)) {
            wanted.labels.extend(self.label.iter().cloned());
            let pairs = wanted.labels.iter().map(|(key, value)| format!("{}: {}", json!(key), json!(value)));
            lines.push(("labels", format!("{{{}}}", Vec::from_iter(pairs).join(", "))));
        }
        if let Some(address) = self.advertise {
            ensure!(
                wanted.addresses.len() < 2,
                "{} lists several addresses; change them there",
                file.display()
            );
            let port = wanted.bind.port;
            let segment = wanted
                .addresses
                .first()
                .map_or_else(|| Segment::new("default"), |old| Ok(old.segment.clone()))?;
            let line = format!("[{{segment: {segment}, host: \"{address}\", port: {port}}}]");
            let addresses = vec![Endpoint { segment, host: address.to_string(), port }];
            if wanted.addresses != addresses {
                wanted.addresses = addresses;
                lines.push(("addresses", line));
            }
        }
        if self.witness && !wanted.witness {
            (wanted.witness, wanted.weight) = (true, 0);
            lines.push(("split_brain", "{role: witness}".to_owned()));
        }
        if let Some(word) = &self.allow_exec {
            let role = Role::ALL.into_iter().find(|(name, _)| *name == word.as_str()).map(|(_, role)| role);
            if role != wanted.exec_role || !wanted.decides_exec {
                wanted.decides_exec = true;
                wanted.exec_role = role;
                lines.push(("exec", format!("{{allow: {word}}}")));
            }
        }
        if lines.is_empty() {
            return Ok(None);
        }
        let edited = lines.iter().fold(text.to_owned(), |text, (key, value)| replace_key(&text, key, value));
        let found = parse_config(&edited, file).context("the options were not written to the node's file")?;
        wanted.ignored.clone_from(&found.ignored);
        let by_hand = Vec::from_iter(lines.iter().map(|(key, value)| format!("`{key}: {value}`")));
        ensure!(
            found == wanted,
            "these options would replace other settings in {}, so nothing was changed; add {} there by hand",
            file.display(),
            by_hand.join(" and ")
        );
        Ok(Some(edited))
    }
}

/// Replaces a top-level key and the lines of its value by one line, or appends that line. Lines of comments are kept.
fn replace_key(text: &str, key: &str, value: &str) -> String {
    let mut new_line = Some(format!("{key}: {value}"));
    let mut lines = Vec::new();
    let mut is_in_value = false;
    for line in text.lines() {
        if line.strip_prefix(key).is_some_and(|rest| rest.starts_with(':')) {
            lines.extend(new_line.take());
            is_in_value = true;
        } else if line.trim().is_empty() || line.trim_start().starts_with('#') {
            lines.push(line.to_owned());
        } else if !is_in_value || !line.starts_with([' ', '-']) {
            lines.push(line.to_owned());
            is_in_value = false;
        }
    }
    lines.extend(new_line);
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "node_id: n1\nbind_addr: 127.0.0.1:7000\nbootstrap: true\n";

    fn edit(settings: &NodeSettingArgs, rest: &str) -> anyhow::Result<Option<String>> {
        let edited = settings.edit_text(&format!("{HEAD}{rest}"), Path::new("node.yaml"))?;
        Ok(edited.map(|text| text.strip_prefix(HEAD).unwrap().to_owned()))
    }

    #[test]
    fn options_are_added_to_what_the_file_has_and_only_once() {
        let settings = NodeSettingArgs {
            label: vec![("zone".into(), "b: #1".into())],
            advertise: None,
            witness: true,
            allow_exec: Some("admin".into()),
        };
        let edited =
            edit(&settings, "labels:\n  zone: a\n  disk: ssd\n# mine\ngrpc_port: 7101\n").unwrap().unwrap();
        assert_eq!(
            edited,
            "labels: {\"disk\": \"ssd\", \"zone\": \"b: #1\"}\n# mine\ngrpc_port: 7101\n\
             split_brain: {role: witness}\nexec: {allow: admin}\n"
        );
        assert_eq!(edit(&settings, &edited).unwrap(), None);
    }

    #[test]
    fn an_option_is_refused_if_it_is_invalid_or_would_drop_a_setting() {
        let witness = NodeSettingArgs { witness: true, ..NodeSettingArgs::default() };
        assert!(
            edit(&witness, "split_brain: {arbiters: [{name: gateway, tcp: \"10.0.0.1:22\"}]}\n").is_err()
        );
        let label =
            NodeSettingArgs { label: vec![("node".into(), "x".into())], ..NodeSettingArgs::default() };
        assert!(edit(&label, "").is_err());
    }
}
