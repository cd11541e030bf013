//! Reads and writes the extended attributes of an entry, including its access lists.

use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use quorate_host::account_names::IdKind;
use rustix::fs::{self, XattrFlags};
use rustix::io::Errno;

use crate::owners::{IdDecoder, IdEncoder};
use crate::steps::{AccessRule, Attribute};

/// The kernel's limit on one value, and on the list of names.
const MAX_VALUE_BYTES: usize = 64 * 1024;
/// The attributes of an entry travel in one message.
const MAX_TOTAL_BYTES: usize = 1 << 20;

const ACCESS_LIST: &[u8] = b"system.posix_acl_access";
const DEFAULT_LIST: &[u8] = b"system.posix_acl_default";
const CAPABILITIES: &[u8] = b"security.capability";

/// The kernel presents an access list as this version, followed by a tag, rights and an id for each rule.
const LIST_VERSION: [u8; 4] = 2_u32.to_le_bytes();
const NAMED_USER: u16 = 0x02;
const NAMED_GROUP: u16 = 0x08;
const NO_ID: u32 = u32::MAX;
/// Capabilities of version 3 have a user id after this many bytes. Earlier versions end there.
const CAPABILITY_SET_BYTES: usize = 20;

/// Whose an attribute is, which decides what a copy does with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// A part of the data: it is copied, or the copy fails.
    Data,
    /// A label of the host's security policy. The receiving host has the last word on it.
    Policy,
    /// A setting of one kind of file system, or its own view of an access list. It is never copied.
    FileSystem,
}

fn find_origin(name: &[u8]) -> Origin {
    let begins_with = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix.as_bytes()));
    if begins_with(&["security.selinux", "security.SMACK64", "security.ima", "security.evm"]) {
        Origin::Policy
    } else if begins_with(&["trusted.SGI_ACL_"]) {
        // XFS shows root each access list a second time, with this host's ids.
        Origin::FileSystem
    } else if name == quorate_host::copy_number::NUMBER_ATTRIBUTE.as_bytes() {
        // It describes this disk, and not the data.
        Origin::FileSystem
    } else if begins_with(&["user.", "trusted.", "security."]) || name == ACCESS_LIST || name == DEFAULT_LIST
    {
        Origin::Data
    } else {
        Origin::FileSystem
    }
}

impl Attribute {
    /// True if a copy without this attribute has lost something.
    pub(crate) fn is_data(&self) -> bool {
        !matches!(self, Self::Plain { name, .. } if find_origin(name) != Origin::Data)
    }
}

/// How an entry is reached.
#[derive(Clone, Copy)]
pub(crate) enum EntryHandle<'a> {
    Open(BorrowedFd<'a>),
    /// Links, pipes and sockets are not opened. The path leads through their folder's descriptor, and a link at its end
    /// is not followed.
    Path(&'a Path),
}

impl EntryHandle<'_> {
    fn list_names(self) -> io::Result<Vec<Vec<u8>>> {
        // Most entries have no attributes, and asking for the length alone is cheaper.
        let length = match self {
            Self::Open(file) => fs::flistxattr_query(file),
            Self::Path(path) => fs::llistxattr_query(path),
        };
        match length {
            // A file system without attributes has none to lose.
            Ok(0) | Err(Errno::NOTSUP) => return Ok(Vec::new()),
            Ok(_) => {}
            Err(error) => return Err(error.into()),
        }
        let mut list = vec![0_u8; MAX_VALUE_BYTES];
        let length = match self {
            Self::Open(file) => fs::flistxattr(file, &mut list[..]),
            Self::Path(path) => fs::llistxattr(path, &mut list[..]),
        }?;
        Ok(list[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(Vec::from).collect())
    }

    fn read_value(self, name: &[u8], value: &mut [u8]) -> rustix::io::Result<usize> {
        match self {
            Self::Open(file) => fs::fgetxattr(file, name, value),
            Self::Path(path) => fs::lgetxattr(path, name, value),
        }
    }

    fn write_value(self, name: &[u8], value: &[u8]) -> rustix::io::Result<()> {
        match self {
            Self::Open(file) => fs::fsetxattr(file, name, value, XattrFlags::empty()),
            Self::Path(path) => fs::lsetxattr(path, name, value, XattrFlags::empty()),
        }
    }

    pub(crate) fn read_attributes(self, ids: &mut IdEncoder<'_>) -> io::Result<Vec<Attribute>> {
        let mut attributes = Vec::new();
        let mut buffer = Vec::new();
        let mut total = 0;
        for name in self.list_names()? {
            if find_origin(&name) == Origin::FileSystem {
                continue;
            }
            buffer.resize(MAX_VALUE_BYTES, 0);
            let value = match self.read_value(&name, &mut buffer) {
                Ok(length) => &buffer[..length],
                // It was removed since it was listed. That changed the entry's stamp, so the next pass looks again.
                Err(Errno::NODATA) => continue,
                Err(error) => return Err(error.into()),
            };
            total += name.len() + value.len();
            if total > MAX_TOTAL_BYTES {
                return Err(io::Error::other("its extended attributes are larger than 1 MiB together"));
            }
            attributes.push(parse_attribute(name, value, ids)?);
        }
        Ok(attributes)
    }

    /// Removes what an earlier pass has set, and the access lists that the entry has inherited.
    pub(crate) fn clear_attributes(self) -> anyhow::Result<()> {
        for name in self.list_names()?.into_iter().filter(|name| find_origin(name) == Origin::Data) {
            let removed = match self {
                Self::Open(file) => fs::fremovexattr(file, &name[..]),
                Self::Path(path) => fs::lremovexattr(path, &name[..]),
            };
            removed.with_context(|| format!("cannot remove the attribute {}", name.escape_ascii()))?;
        }
        Ok(())
    }

    pub(crate) fn write_attributes(
        self,
        attributes: &[Attribute],
        ids: &mut IdDecoder<'_>,
    ) -> anyhow::Result<()> {
        // The access list comes last, because it can take away the owner's right to set the others.
        let is_list = |attribute: &&Attribute| matches!(attribute, Attribute::AccessList(_));
        let others = attributes.iter().filter(|attribute| !is_list(attribute));
        for attribute in others.chain(attributes.iter().filter(is_list)) {
            let (name, value) = format_attribute(attribute, ids)?;
            let shown = name.escape_ascii();
            match self.write_value(name, &value) {
                Ok(()) => {}
                // This host's policy does not know the label or does not allow it, so its own label stays.
                Err(Errno::INVAL | Errno::ACCESS | Errno::PERM | Errno::NOTSUP) if !attribute.is_data() => {}
                Err(Errno::NOTSUP) => bail!(
                    "the file system of the receiving node cannot store the attribute {shown}; keep state on one that can"
                ),
                Err(error) => return Err(error).with_context(|| format!("cannot set the attribute {shown}")),
            }
        }
        Ok(())
    }
}

fn kind_of_tag(tag: u16) -> Option<IdKind> {
    match tag {
        NAMED_USER => Some(IdKind::User),
        NAMED_GROUP => Some(IdKind::Group),
        _ => None,
    }
}

fn parse_attribute(name: Vec<u8>, value: &[u8], ids: &mut IdEncoder<'_>) -> io::Result<Attribute> {
    if name == ACCESS_LIST {
        return parse_rules(value, ids).map(Attribute::AccessList);
    }
    if name == DEFAULT_LIST {
        return parse_rules(value, ids).map(Attribute::DefaultList);
    }
    if name == CAPABILITIES
        && let Some((sets, root)) = value.split_last_chunk()
        && sets.len() == CAPABILITY_SET_BYTES
    {
        let root = ids.encode(IdKind::User, u32::from_le_bytes(*root))?;
        return Ok(Attribute::Capabilities { sets: Bytes::copy_from_slice(sets), root });
    }
    Ok(Attribute::Plain { name: name.into(), value: Bytes::copy_from_slice(value) })
}

fn parse_rules(value: &[u8], ids: &mut IdEncoder<'_>) -> io::Result<Vec<AccessRule>> {
    let Some((rules, [])) = value.strip_prefix(&LIST_VERSION).map(<[u8]>::as_chunks::<8>) else {
        return Err(io::Error::other("its access list has an unknown form"));
    };
    let parse = |rule: &[u8; 8]| {
        let tag = u16::from_le_bytes([rule[0], rule[1]]);
        let rights = u16::from_le_bytes([rule[2], rule[3]]);
        let number = u32::from_le_bytes([rule[4], rule[5], rule[6], rule[7]]);
        let id = kind_of_tag(tag).map(|kind| ids.encode(kind, number)).transpose()?;
        Ok(AccessRule { tag, rights, id })
    };
    rules.iter().map(parse).collect()
}

/// Returns the name and the value that an attribute has on this host.
fn format_attribute<'a>(
    attribute: &'a Attribute,
    ids: &mut IdDecoder<'_>,
) -> anyhow::Result<(&'a [u8], Vec<u8>)> {
    Ok(match attribute {
        Attribute::Plain { name, value } => (&name[..], value.to_vec()),
        Attribute::AccessList(rules) => (ACCESS_LIST, format_rules(rules, ids)?),
        Attribute::DefaultList(rules) => (DEFAULT_LIST, format_rules(rules, ids)?),
        Attribute::Capabilities { sets, root } => {
            (CAPABILITIES, [&sets[..], &ids.decode(IdKind::User, root)?.to_le_bytes()].concat())
        }
    })
}

fn format_rules(rules: &[AccessRule], ids: &mut IdDecoder<'_>) -> anyhow::Result<Vec<u8>> {
    let mut local = Vec::new();
    for rule in rules {
        let id = match kind_of_tag(rule.tag).zip(rule.id.as_ref()) {
            Some((kind, id)) => ids.decode(kind, id)?,
            None => NO_ID,
        };
        local.push((rule.tag, id, rule.rights));
    }
    // Programs expect the rules in the order of their ids, which may be another one on this host.
    local.sort_unstable();
    ensure!(
        local.windows(2).all(|pair| (pair[0].0, pair[0].1) != (pair[1].0, pair[1].1)),
        "two users or groups of its access list have the same number on the receiving node"
    );
    let mut value = LIST_VERSION.to_vec();
    for (tag, id, rights) in local {
        value.extend(tag.to_le_bytes());
        value.extend(rights.to_le_bytes());
        value.extend(id.to_le_bytes());
    }
    Ok(value)
}
