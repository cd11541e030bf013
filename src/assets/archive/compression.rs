//! Recognizes an archive by its first bytes, and decompresses it.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use flate2::bufread::GzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// The memory that a decompressor may use, which is enough for `zstd --long=30`.
const MAX_WINDOW_BYTES: u32 = 1 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Tar,
    Zip,
    Gzip,
    Xz,
    Zstd,
    /// Compressed by this program.
    OtherCompression(&'static str),
    /// Something that is often mistaken for a usable archive, with an explanation.
    Unusable(&'static str),
    Unknown,
}

fn is_tar_header(block: &[u8]) -> bool {
    block.len() == size_of::<tar::Header>() && {
        let mut header = tar::Header::from_byte_slice(block).clone();
        let stored = header.cksum().ok();
        header.set_cksum();
        stored == header.cksum().ok() || block[257..].starts_with(b"ustar")
    }
}

/// Returns the format of a stream, and the whole stream.
pub(super) fn peek_format(mut source: impl Read) -> io::Result<(Format, impl Read)> {
    let mut head = Vec::new();
    source.by_ref().take(size_of::<tar::Header>() as u64).read_to_end(&mut head)?;
    let format = match head[..] {
        [0x1f, 0x8b, ..] => Format::Gzip,
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Format::Xz,
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Format::Zstd,
        [b'P', b'K', 3 | 5 | 7, ..] => Format::Zip,
        _ if is_tar_header(&head) => Format::Tar,
        [b'B', b'Z', b'h', ..] => Format::OtherCompression("bzip2"),
        [b'L', b'Z', b'I', b'P', ..] => Format::OtherCompression("lzip"),
        [0x04, 0x22, 0x4d, 0x18, ..] => Format::OtherCompression("lz4"),
        [0x5d, 0, 0, ..] => Format::OtherCompression("lzma"),
        [0x1f, 0x9d, ..] => Format::OtherCompression("compress"),
        [b'7', b'z', 0xbc, ..] | [b'R', b'a', b'r', b'!', ..] => {
            Format::Unusable("7z and RAR archives are not supported; unpack it and publish the folder")
        }
        _ if head.starts_with(b"version https://git-lfs") => {
            Format::Unusable("it is a Git LFS pointer, not the archive itself; run `git lfs pull`")
        }
        _ if matches!(head.trim_ascii_start(), [b'<' | b'{', ..]) => Format::Unusable(
            "it is HTML, XML or JSON, probably the error page of a download; download it again",
        ),
        _ => Format::Unknown,
    };
    Ok((format, Cursor::new(head).chain(source)))
}

/// Removes one layer of compression, if the format is one.
pub(super) fn decompress<'a>(format: Format, source: impl Read + 'a) -> Box<dyn Read + 'a> {
    let source = BufReader::new(source);
    match format {
        Format::Gzip => Box::new(GzipMembers(Some(GzDecoder::new(source)))),
        Format::Xz => Box::new(XzReader::new_mem_limit(source, true, MAX_WINDOW_BYTES >> 10)),
        Format::Zstd => Box::new(ZstdFrames { source, frame: None }),
        _ => Box::new(source),
    }
}

/// Opens an archive in the form that nodes store.
pub(super) fn open_stored<'a>(source: impl Read + 'a) -> anyhow::Result<Box<dyn Read + 'a>> {
    let (format, source) = peek_format(source)?;
    anyhow::ensure!(
        !matches!(format, Format::Zip | Format::Xz | Format::Zstd),
        "the API takes only .tar and .tar.gz; `quorate publish` converts other archives"
    );
    Ok(decompress(format, source))
}

/// Skips the zeros with which bsdtar pads its output. Returns true if more data follow.
fn skip_padding(source: &mut impl BufRead) -> io::Result<bool> {
    loop {
        let buffer = source.fill_buf()?;
        match buffer.iter().take_while(|byte| **byte == 0).count() {
            0 => return Ok(!buffer.is_empty()),
            zeros => source.consume(zeros),
        }
    }
}

/// Reads all members of a gzip stream. The library's own reader takes padding for a damaged member.
struct GzipMembers<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Read for GzipMembers<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let count = member.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let has_more = skip_padding(member.get_mut())?;
            self.0 = self.0.take().filter(|_| has_more).map(|member| GzDecoder::new(member.into_inner()));
        }
        Ok(0)
    }
}

/// Reads all frames of a zstd stream. The library's own reader stops after the first, and verifies no checksum.
struct ZstdFrames<R> {
    source: R,
    frame: Option<FrameDecoder>,
}

impl<R: BufRead> ZstdFrames<R> {
    fn begin_frame(&mut self) -> io::Result<()> {
        let mut frame = FrameDecoder::new();
        frame.set_max_window_size(MAX_WINDOW_BYTES.into());
        match frame.init(&mut self.source) {
            Ok(()) => self.frame = Some(frame),
            Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                length, ..
            })) => {
                io::copy(&mut self.source.by_ref().take(length.into()), &mut io::sink())?;
            }
            Err(error) => return Err(io::Error::other(error.to_string())),
        }
        Ok(())
    }
}

impl<R: BufRead> Read for ZstdFrames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match &mut self.frame {
                None if !skip_padding(&mut self.source)? => return Ok(0),
                None => self.begin_frame()?,
                Some(frame) if frame.can_collect() > 0 => return frame.read(buffer),
                Some(frame) if !frame.is_finished() => {
                    frame
                        .decode_blocks(&mut self.source, BlockDecodingStrategy::UptoBlocks(1))
                        .map_err(|_| io::Error::other("a zstd block cannot be decoded"))?;
                }
                Some(frame) => match frame.get_checksum_from_data() {
                    stored @ Some(_) if stored != frame.get_calculated_checksum() => {
                        return Err(io::Error::other("the zstd checksum does not match"));
                    }
                    _ => self.frame = None,
                },
            }
        }
    }
}
