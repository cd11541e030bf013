//! An image as `docker save` wrote it, from which archives without some of its layers are cut.
//!
//! Every engine writes a `manifest.json` that lists the files of the layers, but only near the end of the archive. So the
//! archive is first stored in a file. That file has no name, so a crash leaves nothing behind.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use quorate_host::ports::{HeldLayers, ImageArchive};
use serde::Deserialize;

const BLOCK_BYTES: u64 = 512;
const CHUNK_BYTES: u64 = 256 << 10;
const MAX_MANIFEST_BYTES: u64 = 1 << 20;

pub(super) struct SavedImage {
    file: File,
    entries: Vec<SavedEntry>,
    /// The paths of the layers, lowest first.
    layers: Vec<String>,
}

struct SavedEntry {
    path: String,
    /// Docker before 25 stores a repeated layer as a link to the first one.
    link: Option<String>,
    header: tar::Header,
    /// Includes the headers and the padding.
    bytes: Range<u64>,
}

#[derive(Deserialize)]
struct SavedManifest {
    #[serde(rename = "Layers")]
    layers: Option<Vec<String>>,
}

enum SavedPiece {
    Stored(Range<u64>),
    Made(Bytes),
}

impl SavedImage {
    /// Blocks while it reads the headers.
    pub(super) fn index(mut file: File) -> io::Result<Self> {
        file.rewind()?;
        let mut entries: Vec<SavedEntry> = Vec::new();
        let mut manifests: Vec<SavedManifest> = Vec::new();
        let mut archive = tar::Archive::new(file);
        for entry in archive.entries_with_seek()? {
            let entry = entry?;
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let link = entry.link_name_bytes().map(|name| String::from_utf8_lossy(&name).replace("../", ""));
            let header = entry.header().clone();
            let start = entries.last().map_or(0, |last| last.bytes.end);
            let end = entry.raw_file_position() + entry.size().next_multiple_of(BLOCK_BYTES);
            if path == "manifest.json" {
                manifests = serde_json::from_reader(io::BufReader::new(entry.take(MAX_MANIFEST_BYTES)))?;
            }
            entries.push(SavedEntry { path, link, header, bytes: start..end });
        }
        let file = archive.into_inner();
        let length = file.metadata()?.len();
        if manifests.is_empty() || entries.last().is_some_and(|last| last.bytes.end > length) {
            return Err(io::Error::other("the engine's archive is incomplete"));
        }
        // Of several images, it is unknown which one the receiver has counted the layers of.
        let only = manifests.pop().filter(|_| manifests.is_empty());
        Ok(Self { file, entries, layers: only.and_then(|it| it.layers).unwrap_or_default() })
    }

    /// The paths of the layers that the archive holds under the hash of their content.
    pub(super) fn list_blobs(&self) -> Vec<String> {
        let paths = self.entries.iter().map(|entry| &entry.path);
        paths.filter(|path| path.starts_with("blobs/") && self.layers.contains(path)).cloned().collect()
    }

    fn follow_link<'a>(&'a self, path: &'a str) -> &'a str {
        self.entries.iter().find(|it| it.path == path).and_then(|it| it.link.as_deref()).unwrap_or(path)
    }

    fn list_omitted<'a>(&'a self, held: &'a HeldLayers) -> BTreeSet<&'a str> {
        match held {
            HeldLayers::Nothing => BTreeSet::new(),
            HeldLayers::Blobs(paths) => paths.iter().map(String::as_str).collect(),
            HeldLayers::Lowest(count) => {
                let files = || self.layers.iter().map(|path| self.follow_link(path));
                let needed: BTreeSet<&str> = files().skip(*count).collect();
                files().filter(|path| !needed.contains(path)).collect()
            }
        }
    }

    fn list_pieces(&self, held: &HeldLayers) -> Vec<SavedPiece> {
        let omitted = self.list_omitted(held);
        let mut pieces = Vec::new();
        for entry in &self.entries {
            if !omitted.contains(entry.path.as_str()) {
                let starts = entry.bytes.clone().step_by(CHUNK_BYTES as usize);
                pieces.extend(starts.map(|at| SavedPiece::Stored(at..entry.bytes.end.min(at + CHUNK_BYTES))));
            } else if matches!(held, HeldLayers::Lowest(_)) {
                // Podman wants a file for each layer. An engine that does read the empty one refuses its hash.
                let mut header = entry.header.clone();
                header.set_size(0);
                header.set_cksum();
                pieces.push(SavedPiece::Made(Bytes::copy_from_slice(header.as_bytes())));
            }
        }
        pieces.push(SavedPiece::Made(vec![0_u8; 2 * BLOCK_BYTES as usize].into()));
        pieces
    }

    async fn read_piece(self: Arc<Self>, piece: SavedPiece) -> Result<Bytes, String> {
        let range = match piece {
            SavedPiece::Made(bytes) => return Ok(bytes),
            SavedPiece::Stored(range) => range,
        };
        let reading = tokio::task::spawn_blocking(move || {
            let mut bytes = vec![0_u8; (range.end - range.start) as usize];
            self.file.read_exact_at(&mut bytes, range.start).map(|()| Bytes::from(bytes))
        });
        reading.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    pub(super) fn stream_without(self: Arc<Self>, held: &HeldLayers) -> ImageArchive {
        let pieces = self.list_pieces(held);
        stream::iter(pieces).then(move |piece| self.clone().read_piece(piece)).boxed()
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;

    /// A layer of size 0 is a link to the first one.
    fn save(layers: &[(&str, usize)]) -> File {
        let mut builder = tar::Builder::new(tempfile::tempfile().unwrap());
        let paths: Vec<&str> = layers.iter().map(|(path, _)| *path).collect();
        let manifest = serde_json::json!([{"Layers": paths}]).to_string().into_bytes();
        let files = layers.iter().map(|(path, size)| (*path, vec![7_u8; *size]));
        for (path, content) in files.chain([("manifest.json", manifest)]) {
            let mut header = tar::Header::new_ustar();
            header.set_size(content.len() as u64);
            if content.is_empty() {
                header.set_entry_type(tar::EntryType::Symlink);
                header.set_link_name(format!("../{}", paths[0])).unwrap();
            }
            builder.append_data(&mut header, path, content.as_slice()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    async fn list_sent_sizes(layers: &[(&str, usize)], held: HeldLayers) -> Vec<u64> {
        let saved = Arc::new(SavedImage::index(save(layers)).unwrap());
        let chunks: Vec<Bytes> = saved.stream_without(&held).try_collect().await.unwrap();
        let bytes: Vec<u8> = chunks.into_iter().flatten().collect();
        let mut archive = tar::Archive::new(bytes.as_slice());
        let mut sizes: Vec<u64> = archive.entries().unwrap().map(|entry| entry.unwrap().size()).collect();
        sizes.pop();
        sizes
    }

    #[tokio::test]
    async fn only_the_layers_that_the_receiver_lacks_are_sent() {
        let layers = [("blobs/sha256/a", 600_001), ("blobs/sha256/b", 30)];
        assert_eq!(list_sent_sizes(&layers, HeldLayers::Nothing).await, [600_001, 30]);
        assert_eq!(list_sent_sizes(&layers, HeldLayers::Lowest(1)).await, [0, 30]);
        let blobs = SavedImage::index(save(&layers[..1])).unwrap().list_blobs();
        assert_eq!(list_sent_sizes(&layers, HeldLayers::Blobs(blobs)).await, [30]);
    }

    #[tokio::test]
    async fn a_held_layer_is_sent_if_a_higher_one_repeats_it() {
        let layers = [("a/layer.tar", 10), ("b/layer.tar", 20), ("c/layer.tar", 0)];
        assert_eq!(list_sent_sizes(&layers, HeldLayers::Lowest(2)).await, [10, 0, 0]);
    }

    #[test]
    fn an_archive_that_breaks_off_is_refused() {
        let file = save(&[("a/layer.tar", 5_000)]);
        file.set_len(2_048).unwrap();
        assert!(SavedImage::index(file).is_err());
    }
}
