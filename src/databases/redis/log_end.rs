//! Reads a member's position from its append-only file.
//!
//! That file has no offsets, and differs between members by their rewrites. So the primary regularly writes a numbered
//! *stamp*: it sets a key and deletes it in one step. The newest stamp and the number of writes after it then mean the same
//! on every member, whether or not it has crashed.

use std::fs::File;
use std::os::unix::fs::FileExt;

use quorate_model::primary::ReplicationPosition;

use super::client::RedisConnection;
use crate::marks::Marks;
use crate::member::DatabaseMember;

pub const LOG_FOLDER: &str = "appendonlydir";
pub const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";
/// For this run: the number of the last stamp. A term lasts no longer than its primary's run.
const LAST_STAMP: &str = "stamp";
const STAMP_KEY: &str = "quorate:position";
const STAMP_SCRIPT: &str =
    "#!lua flags=allow-oom\nredis.call('SET', KEYS[1], ARGV[1]) return redis.call('DEL', KEYS[1])";
/// How much of the end of the file is searched, in turn.
const SEARCHED_BYTES: [u64; 4] = [16 << 10, 512 << 10, 8 << 20, 64 << 20];
const MAX_FALSE_STAMPS: usize = 16;

pub struct LogEnd {
    pub position: ReplicationPosition,
    /// The file with the newest stamp, and where in it that stamp is.
    pub file: (String, u64),
}

fn place_stamp(term: u64, number: u32, later_writes: u32) -> ReplicationPosition {
    ReplicationPosition { term, offset: u64::from(number) << 32 | u64::from(later_writes) }
}

pub fn write_stamp(
    member: &DatabaseMember,
    redis: &mut RedisConnection,
) -> anyhow::Result<ReplicationPosition> {
    let number = member.run.read::<u32>(LAST_STAMP)?.unwrap_or(0) + 1;
    member.run.write(LAST_STAMP, &number)?;
    redis.call(&["EVAL", STAMP_SCRIPT, "1", STAMP_KEY, &format!("{} {number}", member.term)])?;
    Ok(place_stamp(member.term, number, 0))
}

/// `None` if the newest file has no stamp, as just after a rewrite, or cannot be read.
pub fn read_log_end(state: &Marks) -> Option<LogEnd> {
    let manifest = state.read_text(MANIFEST).ok()??;
    let name = manifest.lines().rfind(|line| line.contains(" type i"))?.split(' ').nth(1)?;
    let file = File::open(state.below(LOG_FOLDER).path(name)).ok()?;
    let length = file.metadata().ok()?.len();
    SEARCHED_BYTES.into_iter().find_map(|searched| {
        let start = length.saturating_sub(searched);
        let mut tail = vec![0; (length - start) as usize];
        file.read_exact_at(&mut tail, start).ok()?;
        let (at, position) = parse_tail(&tail)?;
        Some(LogEnd { position, file: (name.to_owned(), start + at as u64) })
    })
}

/// Returns where the last stamp begins, and the position of the last complete write.
fn parse_tail(tail: &[u8]) -> Option<(usize, ReplicationPosition)> {
    let head = format!("*3\r\n$3\r\nSET\r\n${}\r\n{STAMP_KEY}\r\n", STAMP_KEY.len());
    let starts =
        (0..tail.len()).rev().filter(|at| tail[*at] == b'*' && tail[*at..].starts_with(head.as_bytes()));
    starts.take(MAX_FALSE_STAMPS).find_map(|at| Some((at, parse_from_stamp(&tail[at..])?)))
}

/// `None` unless commands follow up to the end, which they do not if the stamp is a part of a stored value.
fn parse_from_stamp(mut rest: &[u8]) -> Option<ReplicationPosition> {
    let is_cut_off = !rest.ends_with(b"\r\n");
    let stamp = take_command(&mut rest)?.pop()?;
    let (term, number) = str::from_utf8(stamp).ok()?.split_once(' ')?;
    let mut writes = 0;
    while !rest.is_empty() {
        let words = match take_command(&mut rest) {
            Some(words) => words,
            None if is_cut_off => break,
            None => return None,
        };
        let name = words.first()?;
        // Each member adds these by itself.
        let is_framing =
            ["select", "multi", "exec"].iter().any(|word| name.eq_ignore_ascii_case(word.as_bytes()));
        writes += u32::from(!is_framing);
    }
    Some(place_stamp(term.parse().ok()?, number.parse().ok()?, writes))
}

fn take_line<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    let (line, later) = rest.split_at(rest.iter().position(|byte| *byte == b'\n')? + 1);
    *rest = later;
    str::from_utf8(line).ok().map(str::trim_end)
}

fn take_command<'a>(rest: &mut &'a [u8]) -> Option<Vec<&'a [u8]>> {
    // With aof-timestamp-enabled, the file has comments.
    while rest.starts_with(b"#") {
        take_line(rest)?;
    }
    let count: usize = take_line(rest)?.strip_prefix('*')?.parse().ok()?;
    let mut words = Vec::new();
    for _ in 0..count {
        let length = take_line(rest)?.strip_prefix('$')?.parse().ok()?;
        let (word, later) = rest.split_at_checked(length)?;
        *rest = later.strip_prefix(b"\r\n")?;
        words.push(word);
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(words: &[&str]) -> String {
        let encoded: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        format!("*{}\r\n{encoded}", words.len())
    }

    #[test]
    fn a_stamp_within_a_value_is_passed_over() {
        let value = encode(&["SET", STAMP_KEY, "4 1"]);
        let log = [encode(&["SET", STAMP_KEY, "4 9"]), encode(&["SET", "upload", value.as_str()])].concat();
        assert_eq!(parse_tail(log.as_bytes()), Some((0, place_stamp(4, 9, 1))));
    }

    #[test]
    fn only_complete_writes_after_the_last_stamp_count() {
        let commands: [&[&str]; 6] = [
            &["SET", STAMP_KEY, "3 8"],
            &["SET", STAMP_KEY, "4 1"],
            &["DEL", STAMP_KEY],
            &["EXEC"],
            &["SELECT", "1"],
            &["SET", "a", "\r\n*1\r\n"],
        ];
        let log = commands.map(encode).join("#TS:1\r\n");
        let read = |length: usize| parse_tail(&log.as_bytes()[..length]).map(|(_, position)| position);
        assert_eq!(
            [log.len(), log.len() - 1, 20].map(read),
            [Some(place_stamp(4, 1, 2)), Some(place_stamp(4, 1, 1)), None]
        );
    }
}
