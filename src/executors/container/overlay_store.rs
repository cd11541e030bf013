//! Packs the upper layers of an image straight from Docker's classic store, because `docker save` always packs them all.
//!
//! Docker keeps the headers of each layer's archive beside the unpacked files. That layout is no promised interface, so
//! everything is checked against its hash, and after any error the caller asks the engine instead.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::read::GzDecoder;
use quorate_host::beneath::OpenFolder;
use quorate_model::asset::Digest;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

const DRIVERS: [&str; 2] = ["overlay2", "fuse-overlayfs"];
const MAX_RECORD_BYTES: u64 = 8 << 20;
const FILE_PART: u8 = 1;

/// A line of `tar-split.json.gz`: either the name of a file, or the bytes between two files.
#[derive(Deserialize, Default)]
#[serde(default)]
struct LayerPart {
    #[serde(rename = "type")]
    kind: u8,
    name: String,
    /// Replaces a name that is not UTF-8.
    name_raw: Option<String>,
    size: u64,
    payload: Option<String>,
}

/// Returns an archive for `docker load` in which the lowest `held` layers are empty files. Blocks, and packs no more than
/// `room` bytes of layers.
pub(super) fn pack_upper_layers(
    root: &Path,
    id: &str,
    held: usize,
    scratch: &Path,
    mut room: u64,
) -> anyhow::Result<File> {
    let root = OpenFolder::open(root)?;
    let id = id.trim_start_matches("sha256:");
    let (driver, config) = DRIVERS
        .into_iter()
        .find_map(|it| {
            Some((it, read_record(&root, &format!("image/{it}/imagedb/content/sha256/{id}")).ok()?))
        })
        .context("no known store has the image")?;
    ensure!(hash_text(&config) == id, "the image's configuration has another hash");
    let parsed: serde_json::Value = serde_json::from_str(&config)?;
    let hashes: Vec<String> = serde_json::from_value(parsed["rootfs"]["diff_ids"].clone())?;
    let mut archive = tar::Builder::new(tempfile::tempfile_in(scratch)?);
    let mut names = Vec::new();
    let mut chain = String::new();
    for (number, hash) in hashes.iter().enumerate() {
        let digits = hash.trim_start_matches("sha256:");
        chain = if number == 0 { digits.to_owned() } else { hash_text(&format!("sha256:{chain} {hash}")) };
        let mut layer = tempfile::tempfile_in(scratch)?;
        if number >= held {
            let record = format!("image/{driver}/layerdb/sha256/{chain}");
            let cache = read_record(&root, &format!("{record}/cache-id"))?;
            let files = root.open_below(Path::new(&format!("{driver}/{cache}/diff")))?;
            let parts = open_inside(&root, Path::new(&format!("{record}/tar-split.json.gz")))?;
            join_parts(parts, &files, &layer, &mut room)?;
            layer.rewind()?;
            ensure!(hash_content(&mut layer)? == digits, "the layer {hash} has another hash");
            layer.rewind()?;
        }
        let name = format!("{number}.tar");
        archive.append_data(&mut make_header(layer.metadata()?.len()), &name, &layer)?;
        names.push(name);
    }
    let manifest = serde_json::json!([{"Config": "config.json", "Layers": names}]).to_string();
    for (name, text) in [("config.json", config), ("manifest.json", manifest)] {
        archive.append_data(&mut make_header(text.len() as u64), name, text.as_bytes())?;
    }
    Ok(archive.into_inner()?)
}

fn make_header(size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o600);
    header.set_size(size);
    header
}

fn hash_text(text: &str) -> String {
    Digest(Sha256::digest(text).into()).to_string()
}

fn hash_content(content: impl Read) -> io::Result<String> {
    let mut reader = BufReader::new(content);
    let mut hasher = Sha256::new();
    while let piece @ [_, ..] = reader.fill_buf()? {
        hasher.update(piece);
        let length = piece.len();
        reader.consume(length);
    }
    Ok(Digest(hasher.finalize().into()).to_string())
}

/// Follows no link, and opens no device: the image's author chooses what a layer holds.
fn open_inside(top: &OpenFolder, path: &Path) -> anyhow::Result<File> {
    let path: PathBuf =
        path.components().filter(|it| !matches!(it, Component::RootDir | Component::CurDir)).collect();
    let (parent, name) = path.parent().zip(path.file_name()).context("a file has no name")?;
    let folder = top.open_below(parent)?;
    let kind = quorate_host::beneath::file_type(&folder.stat_entry(name)?);
    ensure!(kind == rustix::fs::FileType::RegularFile, "an entry is not a regular file");
    Ok(folder.open_file(name)?)
}

fn read_record(root: &OpenFolder, path: &str) -> anyhow::Result<String> {
    Ok(io::read_to_string(open_inside(root, Path::new(path))?.take(MAX_RECORD_BYTES))?)
}

fn join_parts(parts: File, files: &OpenFolder, layer: &File, room: &mut u64) -> anyhow::Result<()> {
    let mut writer = BufWriter::new(layer);
    let parts = serde_json::Deserializer::from_reader(BufReader::new(GzDecoder::new(parts)));
    for part in parts.into_iter::<LayerPart>() {
        let part = part?;
        let payload = STANDARD.decode(part.payload.unwrap_or_default())?;
        *room = room.checked_sub(part.size.max(payload.len() as u64)).context("the disk has no room")?;
        if part.kind != FILE_PART {
            writer.write_all(&payload)?;
        } else if part.size > 0 {
            let name = match part.name_raw {
                Some(raw) => STANDARD.decode(raw)?,
                None => part.name.into_bytes(),
            };
            let file = open_inside(files, Path::new(OsStr::from_bytes(&name)))?;
            io::copy(&mut file.take(part.size), &mut writer)?;
        }
    }
    Ok(writer.flush()?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_layer_is_packed_only_from_its_own_unchanged_files() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        let write = |path: &str, bytes: &[u8]| {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), bytes).unwrap();
        };
        let hashes = ["base", "headcode"].map(|it| format!("sha256:{}", hash_text(it)));
        let record = format!("image/overlay2/layerdb/sha256/{}", hash_text(&hashes.join(" ")));
        let config = serde_json::json!({"rootfs": {"diff_ids": hashes}}).to_string();
        let id = hash_text(&config);
        let mut parts = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        parts.write_all(br#"{"type":2,"payload":"aGVhZA=="} {"type":1,"name":"./app/v","size":4}"#).unwrap();
        write(&format!("image/overlay2/imagedb/content/sha256/{id}"), config.as_bytes());
        write(&format!("{record}/tar-split.json.gz"), &parts.finish().unwrap());
        write(&format!("{record}/cache-id"), b"c");
        let pack = |room: u64| pack_upper_layers(root, &id, 1, root, room);

        write("overlay2/c/diff/app/v", b"edit");
        assert!(pack(8).is_err());
        write("overlay2/c/diff/app/v", b"code");
        assert!(pack(7).is_err());
        let mut file = pack(8).unwrap();
        file.rewind().unwrap();
        let mut archive = tar::Archive::new(file);
        let contents =
            Vec::from_iter(archive.entries().unwrap().map(|it| io::read_to_string(it.unwrap()).unwrap()));
        assert_eq!(contents[..3], ["", "headcode", config.as_str()]);

        let (inside, outside) = (root.join("overlay2/c/diff/app"), root.join("outside"));
        fs::rename(&inside, &outside).unwrap();
        std::os::unix::fs::symlink(outside, inside).unwrap();
        assert!(pack(8).is_err());
    }
}
