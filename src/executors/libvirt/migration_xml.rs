//! Rewrites a domain's XML for the migration target: an identical machine with the target's paths. The code only edits
//! libvirt's own XML, because both ends compare every device. Does no IO.

use std::ops::Range;

use quorate_host::ports::MigrationTarget;
use roxmltree::{Document, Node};

use crate::libvirt::domain_xml::escape_xml;

/// Elements that apply only to this host: the run's metadata and its control group.
const LOCAL_ELEMENTS: [&str; 2] = ["metadata", "resource"];

/// The description for the other host.
pub(super) fn rewrite_for_target(text: &str, to: &MigrationTarget) -> Result<String, String> {
    let document =
        Document::parse(text).map_err(|error| format!("libvirt's description cannot be read: {error}"))?;
    let domain = document.root_element();
    let mut changes: Vec<(Range<usize>, String)> = Vec::new();
    let local = domain.children().filter(|node| LOCAL_ELEMENTS.contains(&node.tag_name().name()));
    changes.extend(local.map(|node| (node.range(), String::new())));
    let devices = domain.children().find(|node| node.has_tag_name("devices"));
    for device in devices.iter().flat_map(Node::children) {
        let (attribute, path) = match device.tag_name().name() {
            "disk" => ("file", &to.disk),
            // The console element duplicates the serial device.
            "serial" | "console" => ("path", &to.log_folder),
            _ => continue,
        };
        let source = device.children().find(|node| node.has_tag_name("source"));
        let named = source.and_then(|source| source.attributes().find(|one| one.name() == attribute));
        let named =
            named.ok_or_else(|| format!("the {} of the machine has no file", device.tag_name().name()))?;
        changes.push((named.range_value(), escape_xml(&path.display().to_string())));
    }
    changes.sort_by_key(|(range, _)| range.start);
    let mut rewritten = String::with_capacity(text.len());
    let mut from = 0;
    for (range, new) in changes {
        rewritten.push_str(&text[from..range.start]);
        rewritten.push_str(&new);
        from = range.end;
    }
    rewritten.push_str(&text[from..]);
    Ok(rewritten)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_those_of_the_other_host_and_everything_else_stays() {
        let to = MigrationTarget {
            name: "n".to_owned(),
            disk: "/there/a'b.qcow2".into(),
            image_id: String::new(),
            log_folder: "/there/current".into(),
            socket_folder: "/run/doors".into(),
        };
        let disk = |path: &str| {
            format!(
                "<disk type='file'><source file='{path}' index='2'/><backingStore><source file='/image'/></backingStore></disk>"
            )
        };
        let text = |more: &str, disk_at: &str, output: &str| {
            format!(
                "<domain type='qemu'><name>x</name>{more}<devices>{}<serial type='file'><source path='{output}' \
                 append='on'/></serial><console><source path='{output}'/></console></devices></domain>",
                disk(disk_at)
            )
        };
        let notes = "<metadata><a:b xmlns:a='u'/></metadata><resource><partition>/q</partition></resource>";
        let told = rewrite_for_target(&text(notes, "/here.qcow2", "/here"), &to).unwrap();
        assert_eq!(told, text("", "/there/a&apos;b.qcow2", "/there/current"));
        assert!(rewrite_for_target("<domain><devices><disk/></devices></domain>", &to).is_err());
        assert!(rewrite_for_target("no xml", &to).is_err());
    }
}
