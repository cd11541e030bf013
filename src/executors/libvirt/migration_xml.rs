//! Rewrites a domain's XML for the migration target: an identical machine with the target's paths. The code only edits
//! libvirt's own XML, because both ends compare every device. Does no IO.

use std::ops::Range;

use quorate_host::machine_files::SEED_FILE;
use quorate_host::ports::MigrationTarget;
use roxmltree::{Document, Node};

use crate::libvirt::domain_xml::{DiskFormat, escape_xml};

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
        let find = |name: &str| device.children().find(|node| node.has_tag_name(name));
        let (source, attribute, path) = match device.tag_name().name() {
            "disk" if find("readonly").is_some() => {
                (find("source"), "file", to.disk.with_file_name(SEED_FILE))
            }
            "disk" => {
                // The overlay of an earlier release becomes a whole disk on its way.
                if to.takes_whole_disk() {
                    changes.extend(
                        find("driver").map(|node| (node.range(), DiskFormat::Raw.driver_xml().to_owned())),
                    );
                    changes.extend(find("backingStore").map(|node| (node.range(), String::new())));
                }
                (find("source"), "file", to.disk.clone())
            }
            // The console element duplicates the serial device.
            "serial" | "console" if find("log").is_some() => (find("log"), "file", to.log_folder.clone()),
            "serial" | "console" => (find("source"), "path", to.log_folder.clone()),
            _ => continue,
        };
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
            image_id: "0a".to_owned(),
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
