//! A node's audit file. It is append-only, with one JSON object per line, whose last field is a checksum of the others.
//! A damaged line is reported in place of its record, and never costs another record.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use anyhow::Context;
use quorate_host::file_modes::open_private;
use quorate_host::lock::lock;
use serde_json::{Map, Value, json};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const AUDIT_FILE: &str = "audit.jsonl";
/// What a checksum adds to a line: `,"checksum":"…"}` with 16 digits, in place of the closing brace.
const CHECKSUM_BYTES: usize = 31;

/// Keeps other threads from reading half a line, or from appending behind one.
pub(crate) fn lock_audit_file() -> MutexGuard<'static, ()> {
    static IN_USE: Mutex<()> = Mutex::new(());
    lock(&IN_USE)
}

/// Appends one record and syncs it to disk. For an operator's action that no quorum could record, before it begins.
pub(crate) fn append_record(root: &Path, record: &Value) -> anyhow::Result<()> {
    let path = root.join(AUDIT_FILE);
    let write = || {
        append_lines(&path, &format_line(record))?.sync_all()?;
        File::open(root)?.sync_all()
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// Appends all of the lines, or none of them.
pub(crate) fn append_lines(path: &Path, lines: &str) -> io::Result<File> {
    let _in_use = lock_audit_file();
    let mut file = open_private(path, OpenOptions::new().create(true).read(true).append(true))?;
    let length = file.metadata()?.len();
    let mut last = *b"\n";
    if length > 0 {
        file.read_exact_at(&mut last, length - 1)?;
    }
    // A power loss may have cut the last line short.
    let separator = if last == *b"\n" { "" } else { "\n" };
    let written = file.write_all(format!("{separator}{lines}").as_bytes());
    written.inspect_err(|_| drop(file.set_len(length)))?;
    Ok(file)
}

/// Formats a record, which is a JSON object with at least one field, as a line with its checksum.
pub(crate) fn format_line(record: &Value) -> String {
    let text = record.to_string();
    let fields = text.strip_suffix('}').unwrap_or(&text);
    format!("{fields}{}\n", checksum_field(fields.as_bytes()))
}

fn checksum_field(fields: &[u8]) -> String {
    format!(",\"checksum\":\"{:016x}\"}}", xxh3_64(fields))
}

/// Returns the records in a part of the file at `path`, with one that names the damage in place of anything else.
/// Records are looked for in the middle of lines too, because a line break may be damaged or was never written.
pub(crate) fn parse_records(path: &Path, mut bytes: &[u8]) -> Vec<Value> {
    let mut records = Vec::new();
    let mut is_in_damage = false;
    while let Some((first, rest)) = bytes.split_first() {
        if let Some((record, length)) = parse_record(bytes) {
            records.push(record);
            (bytes, is_in_damage) = (&bytes[length..], false);
            continue;
        }
        if *first != b'\n' && !std::mem::replace(&mut is_in_damage, true) {
            let gap = format!(
                "{} is damaged here, so records may be missing; `quorate audit` on another node shows what the \
                 cluster's log recorded",
                path.display()
            );
            records.push(json!({ "gap": gap, "damaged_file": path.display().to_string() }));
        }
        bytes = rest;
    }
    records
}

/// Returns the intact record at the start of `bytes`, without its checksum, and its length.
fn parse_record(bytes: &[u8]) -> Option<(Value, usize)> {
    if !bytes.starts_with(b"{\"") {
        return None;
    }
    let mut objects = serde_json::Deserializer::from_slice(bytes).into_iter::<Map<String, Value>>();
    let mut record = objects.next()?.ok()?;
    let text = &bytes[..objects.byte_offset()];
    let (fields, end) = text.split_at(text.len().saturating_sub(CHECKSUM_BYTES));
    // Older releases wrote no checksum. Half of the field's name is enough, because the name may be what is damaged.
    let has_checksum = record.remove("checksum").is_some()
        || end.starts_with(b",\"chec")
        || end.get(6..13) == Some(b"ksum\":\"");
    // Damage can end an object before its checksum, so a record without one has to reach the next line or record.
    let is_followed_well = matches!(bytes[text.len()..], [] | [b'\n', ..] | [b'{', b'"', ..]);
    let is_intact = if has_checksum { end == checksum_field(fields).as_bytes() } else { is_followed_well };
    // Every record has a time, and no object inside a record does.
    let has_time = record.contains_key("at") || record.contains_key("at_ms");
    (is_intact && has_time).then_some((Value::Object(record), text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(number: u64) -> Value {
        json!({ "at": number, "by": { "Operator": { "name": "ann" } }, "what": "cordon {\"n1\"}" })
    }

    #[test]
    fn a_torn_line_hides_no_other_record_even_if_an_older_release_appended_behind_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(AUDIT_FILE);
        let torn = &record(9).to_string()[..45];
        std::fs::write(&path, format!("{}\n{torn}{}\n{torn}", record(1), record(2))).unwrap();
        append_record(dir.path(), &record(3)).unwrap();
        let bytes = std::fs::read(&path).unwrap();
        assert!(bytes.ends_with(format!("\n{}", format_line(&record(3))).as_bytes()));
        let found = parse_records(&path, &bytes);
        let damage = &found[1];
        assert_eq!(damage["damaged_file"], path.to_str().unwrap());
        assert_eq!(found, [record(1), damage.clone(), record(2), damage.clone(), record(3)]);
        assert!(append_record(Path::new("/nowhere"), &record(4)).is_err());
    }

    #[test]
    fn every_flipped_bit_is_reported_and_costs_at_most_its_own_record() {
        let written: Vec<Value> = (1..4).map(record).collect();
        let whole: String = written.iter().map(format_line).collect();
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let (damage, found): (Vec<Value>, Vec<Value>) = parse_records(Path::new("file"), &bytes)
                .into_iter()
                .partition(|record| record["gap"].is_string());
            let is_true = found.iter().all(|record| written.contains(record));
            assert!(damage.len() == 1 && found.len() >= 2 && is_true, "bit {bit}: {found:?}");
        }
    }
}
