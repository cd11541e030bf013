//! Converts an archive to the form that nodes store. The first pass works out the tree that tar would unpack, and the
//! second writes that tree. An archive that needs no conversion is copied, so that it keeps its SHA-256.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{Builder, EntryType, Header};

use super::compression::{Format, decompress, peek_format};
use super::links::LinkCheck;
use super::members::{Member, MemberKind, MemberVisitor, SizeCheck};
use super::{tar_reader, zip_reader};

/// Web servers sometimes compress a compressed archive again.
const MAX_LAYERS: usize = 2;
/// The limit for the paths and link targets that are kept in memory.
const MAX_KEPT_NAME_BYTES: usize = 512 << 20;

/// What surrounds the members of an archive.
struct Packaging {
    is_stored_form: bool,
    note: Option<&'static str>,
}

fn read_members(mut file: &File, visit: &mut MemberVisitor<'_>) -> anyhow::Result<Packaging> {
    ensure!(file.metadata()?.len() > 0, "it is empty");
    file.rewind()?;
    let mut source: Box<dyn Read + '_> = Box::new(file);
    let mut layers = Vec::new();
    loop {
        let (format, whole) = peek_format(source).context(tar_reader::DAMAGED)?;
        source = decompress(format, whole);
        match format {
            Format::Tar => {
                let note = tar_reader::read_members(source, !layers.is_empty(), visit)?;
                return Ok(Packaging { is_stored_form: matches!(layers[..], [] | [Format::Gzip]), note });
            }
            Format::Zip if layers.is_empty() => {
                zip_reader::read_members(file, visit)?;
                return Ok(Packaging { is_stored_form: false, note: None });
            }
            Format::Gzip | Format::Xz | Format::Zstd if layers.len() < MAX_LAYERS => layers.push(format),
            Format::OtherCompression(program) => {
                bail!("{program} is not supported; run `{program} -dc FILE | quorate publish - --name NAME`")
            }
            Format::Unusable(why) => bail!(why),
            _ if layers.is_empty() => bail!("it is not a tar or zip archive, or holds no file"),
            _ => bail!(
                "it holds no tar archive with files; if it is a single compressed file, decompress it first"
            ),
        }
    }
}

/// The result of unpacking the members that were read so far.
#[derive(Default)]
struct Tree {
    /// For each path, the member that supplies it and that member's position. Hard links are resolved.
    paths: BTreeMap<PathBuf, (usize, Member)>,
    count: usize,
    name_bytes: usize,
    size: SizeCheck,
    needs_conversion: bool,
}

impl Tree {
    fn add_member(&mut self, member: Member) -> anyhow::Result<()> {
        self.size.add_member(&member)?;
        self.count += 1;
        self.needs_conversion |= member.oddity.is_some();
        let path = member.path.clone();
        let find_file = |path: &Path| self.paths.get(path).filter(|(_, it)| it.kind != MemberKind::Folder);
        if let Some(above) = path.ancestors().skip(1).find(|above| find_file(above).is_some()) {
            bail!("{path:?} lies under {above:?}, which is a file or link; pack it under its real path");
        }
        let supplier = match &member.kind {
            MemberKind::HardLink(target) => {
                let found = find_file(target)
                    .with_context(|| format!("{path:?} is a hard link to no file within the package"))?;
                self.needs_conversion |= matches!(found.1.kind, MemberKind::Symlink(_));
                found.clone()
            }
            _ => (self.count, member),
        };
        self.name_bytes += path.as_os_str().len() + supplier.1.path.as_os_str().len();
        if let MemberKind::Symlink(target) = &supplier.1.kind {
            self.name_bytes += target.as_os_str().len();
        }
        ensure!(
            self.name_bytes <= MAX_KEPT_NAME_BYTES,
            "its names take more than {} MiB of memory",
            MAX_KEPT_NAME_BYTES >> 20
        );
        let is_folder = supplier.1.kind == MemberKind::Folder;
        if path.as_os_str().is_empty() {
            ensure!(is_folder, "it holds a file without a name");
            return Ok(());
        }
        let next = self.paths.range(path.clone()..).map(|(other, _)| other).find(|other| **other != path);
        ensure!(
            is_folder || !next.is_some_and(|it| it.starts_with(&path)),
            "{path:?} is both a folder and a file or link"
        );
        // As with tar, the last member of a name counts.
        let replaced = self.paths.insert(path, supplier);
        self.needs_conversion |=
            replaced.is_some_and(|(_, old)| !is_folder || old.kind != MemberKind::Folder);
        Ok(())
    }

    fn list_files(&self) -> impl Iterator<Item = (&PathBuf, &Member)> {
        self.paths
            .iter()
            .map(|(path, (_, member))| (path, member))
            .filter(|(_, it)| it.kind != MemberKind::Folder)
    }

    fn check_files(&self) -> anyhow::Result<()> {
        ensure!(self.list_files().next().is_some(), "it holds no file");
        let mut links = LinkCheck::default();
        for (path, member) in self.list_files() {
            if let MemberKind::Symlink(target) = &member.kind {
                links.add_link(path, target)?;
            }
        }
        links.finish()
    }

    fn note_on_macos_files(&self) -> Option<String> {
        let is_metadata =
            |path: &Path| path.file_name().is_some_and(|name| name.as_bytes().starts_with(b"._"));
        let (path, _) =
            self.list_files().find(|(path, _)| is_metadata(path) && !path.starts_with("__MACOSX"))?;
        Some(format!(
            "the archive holds metadata of macOS such as {path:?}, which are unpacked as files; to omit them, pack it \
             with COPYFILE_DISABLE=1"
        ))
    }

    fn write_archive(&self, file: &File, out: impl Write) -> anyhow::Result<()> {
        let mut names: BTreeMap<usize, Vec<&Path>> = BTreeMap::new();
        for (path, (position, _)) in &self.paths {
            names.entry(*position).or_default().push(path);
        }
        let mut archive = Builder::new(GzEncoder::new(out, Compression::fast()));
        let mut position = 0;
        read_members(file, &mut |member, content| {
            position += 1;
            let paths = names.remove(&position).unwrap_or_default();
            let header = |kind, size| build_header(kind, member.mode, size);
            for (at, path) in paths.iter().enumerate() {
                match &member.kind {
                    MemberKind::Folder => {
                        archive.append_data(&mut header(EntryType::Directory, 0), path, io::empty())
                    }
                    MemberKind::File(size) if at == 0 => {
                        archive.append_data(&mut header(EntryType::Regular, *size), path, &mut *content)
                    }
                    MemberKind::Symlink(target) => {
                        append_link(&mut archive, header(EntryType::Symlink, 0), path, target)
                    }
                    _ => append_link(&mut archive, header(EntryType::Link, 0), path, paths[0]),
                }?;
            }
            Ok(())
        })?;
        archive.into_inner()?.finish()?;
        Ok(())
    }
}

fn build_header(kind: EntryType, mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode & 0o777);
    header.set_size(size);
    header
}

/// Appends a link with its target as written. The library would normalize a target that fits into the header.
fn append_link(
    archive: &mut Builder<impl Write>,
    mut header: Header,
    path: &Path,
    target: &Path,
) -> io::Result<()> {
    match header.set_link_name_literal(target.as_os_str().as_bytes()) {
        Ok(()) => archive.append_data(&mut header, path, io::empty()),
        Err(_) => archive.append_link(&mut header, path, target),
    }
}

/// Checks an archive, writes it in the form that nodes store, and returns notes for the user.
pub(super) fn convert_archive(mut file: &File, mut out: impl Write) -> anyhow::Result<Vec<String>> {
    let mut tree = Tree::default();
    let packaging = read_members(file, &mut |member, _| tree.add_member(member))?;
    tree.check_files()?;
    if packaging.is_stored_form && !tree.needs_conversion {
        file.rewind()?;
        io::copy(&mut file, &mut out)?;
    } else {
        tree.write_archive(file, out)?;
    }
    Ok(tree.note_on_macos_files().into_iter().chain(packaging.note.map(str::to_owned)).collect())
}
