//! Reads the members of a tar archive as GNU tar and bsdtar do. Adds what the tar library lacks: sparse files in PAX
//! form, PAX values with line breaks, a limit for headers, and a check that the archive is complete.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use tar::{Archive, Entry, EntryType, Header};

use super::members::{MAX_UNPACKED_BYTES, Member, MemberKind, MemberVisitor, normalize_path};

const BLOCK_BYTES: usize = size_of::<Header>();
/// The limit for a member's long names, extended attributes and map of holes, which are read into memory.
const MAX_HEADER_BYTES: usize = 4 << 20;
pub(super) const DAMAGED: ArchiveDamage = ArchiveDamage;

/// Marks an error that lies in the bytes of an archive, and not in what was packed.
#[derive(Debug)]
pub struct ArchiveDamage;

impl std::fmt::Display for ArchiveDamage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("it is damaged or cut short")
    }
}

const TRAILING_DATA: &str =
    "data after the end of the archive are ignored, as by tar; to join archives, use `tar -A`, not `cat`";

/// The stream below the tar library.
struct WatchedStream<R> {
    source: RefCell<R>,
    /// While the library looks for the next member: the bytes that it has read.
    headers: RefCell<Option<Vec<u8>>>,
    has_ended: Cell<bool>,
}

impl<R: Read> Read for &WatchedStream<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.borrow_mut().read(buffer)?;
        self.has_ended.set(self.has_ended.get() || (count == 0 && !buffer.is_empty()));
        if let Some(headers) = self.headers.borrow_mut().as_mut() {
            headers.extend_from_slice(&buffer[..count]);
            if headers.len() > MAX_HEADER_BYTES {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
        }
        Ok(count)
    }
}

/// Visits every member, and returns a note if the archive ends in an unusual way. A compressed archive may lack its
/// closing block, because the decompressor would have noticed a cut.
pub(super) fn read_members(
    source: impl Read,
    is_compressed: bool,
    visit: &mut MemberVisitor<'_>,
) -> anyhow::Result<Option<&'static str>> {
    let source = RefCell::new(source.take(MAX_UNPACKED_BYTES * 2));
    let stream = WatchedStream { source, headers: RefCell::default(), has_ended: Cell::new(false) };
    let mut archive = Archive::new(&stream);
    let mut entries = archive.entries()?;
    loop {
        stream.headers.replace(Some(Vec::new()));
        let next = entries.next();
        let headers = stream.headers.take().unwrap_or_default();
        ensure!(headers.len() <= MAX_HEADER_BYTES, "it holds a name or attributes that are too long");
        if is_compressed && next.is_none() && stream.has_ended.get() {
            return Ok(Some("the block that ends a tar archive is missing; check that no file was left out"));
        }
        ensure!(!stream.has_ended.get(), "it is cut short: the block that ends a tar archive is missing");
        let Some(entry) = next else { break };
        let first_type =
            headers.get(..BLOCK_BYTES).map(|it| Header::from_byte_slice(it).entry_type().as_byte());
        ensure!(entry.is_ok() || first_type != Some(b'V'), "it has a volume label; pack it without --label");
        // The library's message would quote the damaged bytes.
        let mut entry = entry.map_err(|_| anyhow!(DAMAGED))?;
        visit_entry(&mut entry, &PaxRecords::find_in(&headers).context(DAMAGED)?, visit)?;
        io::copy(&mut entry, &mut io::sink()).context(DAMAGED)?;
    }
    // Read to the end, where the decompressor verifies its checksum.
    let mut has_more = false;
    let mut buffer = [0; 16 * BLOCK_BYTES];
    loop {
        match (&stream).read(&mut buffer).context(DAMAGED)? {
            0 => return Ok(has_more.then_some(TRAILING_DATA)),
            count => has_more |= buffer[..count].iter().any(|byte| *byte != 0),
        }
    }
}

fn visit_entry(
    entry: &mut Entry<'_, impl Read>,
    pax: &PaxRecords<'_>,
    visit: &mut MemberVisitor<'_>,
) -> anyhow::Result<()> {
    let entry_type = entry.header().entry_type();
    if entry_type == EntryType::XGlobalHeader {
        return Ok(());
    }
    let library_name = entry.path_bytes().into_owned();
    let library_target = entry.link_name_bytes().unwrap_or_default().into_owned();
    let name = pax.get("GNU.sparse.name").or(pax.get("path")).unwrap_or(&library_name);
    let target = pax.get("linkpath").unwrap_or(&library_target);
    let [path, target_path] = [name, target].map(|bytes| Path::new(OsStr::from_bytes(bytes)));
    let sparse_size = pax.get("GNU.sparse.realsize").or(pax.get("GNU.sparse.size"));
    let sparse_size = sparse_size.map(|text| parse_number(text).context(DAMAGED)).transpose()?;
    let kind = match entry_type {
        EntryType::Directory => MemberKind::Folder,
        EntryType::Regular if name.ends_with(b"/") => MemberKind::Folder,
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            MemberKind::File(sparse_size.unwrap_or(entry.size()))
        }
        EntryType::Symlink => MemberKind::Symlink(target_path.to_owned()),
        EntryType::Link => MemberKind::HardLink(normalize_path(target_path)?),
        EntryType::Char | EntryType::Block | EntryType::Fifo => {
            bail!("{path:?} is a device or a named pipe; pack the archive without it")
        }
        // A folder in an incremental archive of GNU tar.
        _ if entry_type.as_byte() == b'D' => MemberKind::Folder,
        _ => bail!("{path:?} is not a file, folder or link; pack the archive as one volume without a label"),
    };
    let oddities = [
        (sparse_size.is_some() || entry_type.is_gnu_sparse(), "is a sparse file"),
        (path.has_root() || (entry_type.is_hard_link() && target_path.has_root()), "has an absolute path"),
        (name != library_name || target != library_target, "has a name that is stored in an unusual form"),
        (kind == MemberKind::Folder && !entry_type.is_dir(), "is a folder that is stored as a file"),
    ];
    let oddity = oddities.into_iter().find_map(|(applies, what)| applies.then_some(what));
    let member =
        Member { path: normalize_path(path)?, kind, mode: entry.header().mode().unwrap_or(0o755), oddity };
    let Some(size) = sparse_size else { return visit(member, entry) };
    let extents = read_sparse_map(entry, pax, size)
        .with_context(|| format!("the sparse file {path:?} is damaged or has too many holes"))?;
    visit(member, &mut SparseContent { data: entry, extents, position: 0 }.take(size))
}

fn parse_number(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// The keys and values of a member's PAX header.
struct PaxRecords<'a>(Vec<(&'a [u8], &'a [u8])>);

impl<'a> PaxRecords<'a> {
    /// Parses the bytes between the content of two members, which begin with the padding of the first.
    fn find_in(headers: &'a [u8]) -> Option<Self> {
        let mut rest = &headers[headers.len() % BLOCK_BYTES..];
        while let Some((block, after)) = rest.split_at_checked(BLOCK_BYTES) {
            let header = Header::from_byte_slice(block);
            let size = usize::try_from(header.entry_size().ok()?).ok()?;
            match header.entry_type() {
                EntryType::XHeader => return Self::parse(after.get(..size)?),
                EntryType::GNULongName | EntryType::GNULongLink => {
                    rest = after.get(size.checked_next_multiple_of(BLOCK_BYTES)?..)?;
                }
                _ => break,
            }
        }
        Some(Self(Vec::new()))
    }

    /// Each record is `LENGTH KEY=VALUE\n`, where the length counts the whole record.
    fn parse(mut rest: &'a [u8]) -> Option<Self> {
        let mut records = Vec::new();
        while rest.first().is_some_and(|byte| *byte != 0) {
            let space = rest.iter().position(|byte| *byte == b' ')?;
            let (record, after) = rest.split_at_checked(parse_number(&rest[..space])?.try_into().ok()?)?;
            let mut parts = record.get(space + 1..)?.strip_suffix(b"\n")?.splitn(2, |byte| *byte == b'=');
            records.push((parts.next()?, parts.next()?));
            rest = after;
        }
        Some(Self(records))
    }

    fn get(&self, key: &str) -> Option<&'a [u8]> {
        self.0.iter().rfind(|record| record.0 == key.as_bytes()).map(|record| record.1)
    }
}

/// Returns the parts of a sparse file that hold data. GNU's formats 0.0 and 0.1 list offsets and lengths in the PAX
/// header. Format 1.0 lists them, after their count, in the first blocks of the content.
fn read_sparse_map(
    entry: &mut Entry<'_, impl Read>,
    pax: &PaxRecords<'_>,
    size: u64,
) -> Option<VecDeque<Range<u64>>> {
    let is_line_end = |byte: &u8| *byte == b'\n';
    let mut map = Vec::new();
    let numbers: Vec<u64> = if pax.get("GNU.sparse.major") == Some(b"1") {
        let mut lines = 0;
        let mut wanted = 0;
        while lines <= wanted {
            let mut block = [0; BLOCK_BYTES];
            entry.read_exact(&mut block).ok().filter(|()| map.len() < MAX_HEADER_BYTES)?;
            map.extend(block);
            lines += block.into_iter().filter(is_line_end).count();
            wanted = usize::try_from(parse_number(map.split(is_line_end).next()?)?).ok()?.checked_mul(2)?;
        }
        map.split(is_line_end).skip(1).take(wanted).map(parse_number).collect::<Option<_>>()?
    } else {
        let lists = pax
            .0
            .iter()
            .filter(|it| matches!(it.0, b"GNU.sparse.map" | b"GNU.sparse.offset" | b"GNU.sparse.numbytes"));
        lists.flat_map(|it| it.1.split(|byte| *byte == b',')).map(parse_number).collect::<Option<_>>()?
    };
    let mut extents = VecDeque::new();
    let mut end = 0;
    let mut stored = map.len() as u64;
    for [offset, length] in numbers.as_chunks::<2>().0 {
        end = offset.checked_add(*length).filter(|next| *offset >= end && *next <= size)?;
        stored = stored.checked_add(*length)?;
        extents.push_back(*offset..end);
    }
    (stored == entry.size()).then_some(extents)
}

/// The content of a sparse file, followed by endless zeros.
struct SparseContent<R> {
    data: R,
    extents: VecDeque<Range<u64>>,
    position: u64,
}

impl<R: Read> Read for SparseContent<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.extents.front().is_some_and(|extent| extent.end <= self.position) {
            self.extents.pop_front();
        }
        let count = match self.extents.front() {
            Some(next) if next.start <= self.position => {
                self.data.by_ref().take(next.end - self.position).read(buffer)?
            }
            Some(next) => io::repeat(0).take(next.start - self.position).read(buffer)?,
            None => io::repeat(0).read(buffer)?,
        };
        self.position += count as u64;
        Ok(count)
    }
}
