//! The hashes of pages, and the marks that stand for the blocks of a tracked file in a manifest.
//!
//! A mark takes the place of a block's SHA-256. It names a ledger and a version of the block, from which that ledger
//! knows the pages that have changed since. Any other reader can still check whether a whole block fits the mark.
//! Earlier releases take it for the hash of other contents, and send the block.
//!
//! An interrupted first copy has no marks, and by the next attempt a busy file has changed in nearly every block. So its
//! manifest also has the hashes of the pages. They follow their block, in entries at offsets where no block begins.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SystemRandom, generate};
use sha2::{Digest as _, Sha256};

use super::pages::{PAGE_BYTES, PAGES_PER_BLOCK, PageMask};

/// This tag, 8 bytes of the ledger's seed, 4 of the version, and 16 of a hash over the hashes of the pages.
pub(crate) type BlockMark = [u8; 32];
const TAG: &[u8; 4] = b"page";

/// A page beyond the end of the file has zeros.
pub(super) type PageHashes = [[u8; 8]; PAGES_PER_BLOCK];

/// GMAC, used as a universal hash. A service cannot aim at a collision, because
/// it sees neither the key nor a hash; for the same reason the nonce may stay the same.
pub(super) struct PageHasher {
    pub(super) seed: [u8; 8],
    key: LessSafeKey,
    /// What turns the tag of an encrypted page into its hash.
    correction: u64,
}

impl PageHasher {
    pub(super) fn draw() -> Option<Self> {
        Self::of_seed(generate(&SystemRandom::new()).ok()?.expose())
    }

    fn of_seed(seed: [u8; 8]) -> Option<Self> {
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &Sha256::digest(seed)).ok()?);
        let mut hasher = Self { seed, key, correction: 0 };
        let zeros = [0; PAGE_BYTES as usize];
        hasher.correction =
            u64::from_le_bytes(hasher.seal(&zeros, &mut [])) ^ u64::from_le_bytes(hasher.hash(&zeros));
        Some(hasher)
    }

    /// ring authenticates plain data 16 bytes at a time, and is much faster if it encrypts them too. GCM is linear, so
    /// for one key, nonce and length the two tags differ by a constant.
    pub(super) fn hash(&self, page: &[u8]) -> [u8; 8] {
        if page.len() != PAGE_BYTES as usize {
            return self.seal(page, &mut []);
        }
        (u64::from_le_bytes(self.seal(&[], &mut page.to_vec())) ^ self.correction).to_le_bytes()
    }

    fn hash_pages(&self, block: &[u8]) -> PageHashes {
        let mut hashes = [[0; 8]; PAGES_PER_BLOCK];
        for (hash, page) in hashes.iter_mut().zip(block.chunks(PAGE_BYTES as usize)) {
            *hash = self.hash(page);
        }
        hashes
    }

    fn seal<const BYTES: usize>(&self, plain: &[u8], encrypted: &mut [u8]) -> [u8; BYTES] {
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let Ok(tag) = self.key.seal_in_place_separate_tag(nonce, Aad::from(plain), encrypted) else {
            unreachable!("a page is far below the limit of GCM")
        };
        let mut hash = [0; BYTES];
        hash.copy_from_slice(&tag.as_ref()[..BYTES]);
        hash
    }

    pub(super) fn build_mark(&self, version: u32, pages: &PageHashes) -> BlockMark {
        let mut mark = BlockMark::default();
        mark[..4].copy_from_slice(TAG);
        mark[4..12].copy_from_slice(&self.seed);
        mark[12..16].copy_from_slice(&version.to_le_bytes());
        mark[16..].copy_from_slice(&self.seal::<16>(pages.as_flattened(), &mut []));
        mark
    }

    /// Returns `None` unless this ledger has made the mark.
    pub(super) fn read_version(&self, mark: &BlockMark) -> Option<u32> {
        parse_mark(mark).filter(|(seed, _)| *seed == self.seed).map(|(_, version)| version)
    }
}

fn parse_mark(mark: &BlockMark) -> Option<([u8; 8], u32)> {
    let (seed, rest) = mark.strip_prefix(TAG)?.split_first_chunk()?;
    Some((*seed, u32::from_le_bytes(*rest.first_chunk()?)))
}

/// True if this is a mark of any ledger for these contents.
pub(crate) fn is_mark_of(mark: &BlockMark, block: &[u8]) -> bool {
    let Some((seed, version)) = parse_mark(mark) else { return false };
    let Some(hasher) = PageHasher::of_seed(seed) else { return false };
    hasher.build_mark(version, &hasher.hash_pages(block)) == *mark
}

/// The entries that follow the block at this offset: a mark, and the hashes that it stands for.
pub(crate) fn list_page_entries(offset: u64, block: &[u8]) -> Vec<(u64, BlockMark)> {
    let Some(hasher) = PageHasher::draw() else { return Vec::new() };
    let hashes = hasher.hash_pages(block);
    let mut entries = vec![hasher.build_mark(0, &hashes)];
    entries.extend_from_slice(hashes.as_flattened().as_chunks::<32>().0);
    (offset + 1..).zip(entries).collect()
}

/// Returns the pages in which a block differs from the copy, if the entries that follow it in the manifest tell.
pub(super) fn compare_pages(following: &[(u64, BlockMark)], offset: u64, block: &[u8]) -> Option<PageMask> {
    let (first, rest) = following.split_first().filter(|(first, _)| first.0 == offset + 1)?;
    let hasher = PageHasher::of_seed(parse_mark(&first.1)?.0)?;
    let mut stored: PageHashes = [[0; 8]; PAGES_PER_BLOCK];
    for (part, (_, entry)) in stored.as_flattened_mut().chunks_mut(size_of::<BlockMark>()).zip(rest) {
        part.copy_from_slice(entry);
    }
    let pairs = stored.into_iter().zip(hasher.hash_pages(block));
    let changed = pairs.rev().fold(0, |mask: PageMask, (old, new)| mask << 1 | PageMask::from(old != new));
    (hasher.build_mark(0, &stored) == first.1).then_some(changed)
}

/// True if a manifest's entry, which is a mark or a SHA-256, stands for these contents.
pub(crate) fn fits_block(entry: &BlockMark, block: &[u8]) -> bool {
    if entry.starts_with(TAG) { is_mark_of(entry, block) } else { Sha256::digest(block)[..] == entry[..] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_a_page_is_its_gmac_as_in_stored_marks() {
        let hasher = PageHasher::draw().unwrap();
        let page: Vec<u8> = (0..PAGE_BYTES).map(|at| (at % 251) as u8).collect();
        for bytes in [&page[..], &page[1..]] {
            assert_eq!(hasher.hash(bytes), hasher.seal::<8>(bytes, &mut []));
        }
    }
}
