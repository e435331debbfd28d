//! Decompresses a tar file as a stream, or into a temporary file if its members are read in any order.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use domain::units::format_size;
use flate2::bufread::{GzDecoder, MultiGzDecoder};
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder, StreamingDecoder};

use crate::slice::invalid;

const CHUNK_BYTES: u64 = 1 << 20;
/// Free space that is left for the Raft log and the state, however small the archive is.
const RESERVE_BYTES: u64 = 256 << 20;
const TAR_MAGIC_OFFSET: u64 = 257;
const TAR_MAGIC: &[u8; 5] = b"ustar";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    Gzip,
    Zstd,
}

impl Compression {
    /// The bytes at the start of a file that [`Compression::detect`] needs.
    pub const MAGIC_BYTES: u64 = 4;

    pub fn detect(start: &[u8]) -> Option<Compression> {
        match start {
            [0x1f, 0x8b, ..] => Some(Compression::Gzip),
            // pzstd starts with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Compression::Zstd),
            _ => None,
        }
    }
}

/// The file takes at most half of the free space, because its blobs need as much again.
fn has_space(written: u64, free: u64) -> bool {
    free >= written.saturating_add(RESERVE_BYTES)
}

fn damaged(error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(_) => error,
        None => invalid("the compressed file is damaged or truncated; copy it again"),
    }
}

struct Output<'a> {
    file: File,
    written: u64,
    is_late: &'a dyn Fn() -> bool,
}

impl Output<'_> {
    fn append(&mut self, decoder: &mut impl Read) -> io::Result<()> {
        let mut chunk = Vec::new();
        loop {
            chunk.clear();
            decoder.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk).map_err(damaged)?;
            self.check_limits()?;
            if chunk.is_empty() {
                return Ok(());
            }
            self.file.write_all(&chunk)?;
            self.written += chunk.len() as u64;
        }
    }

    fn check_limits(&self) -> io::Result<()> {
        let mut magic = [0; TAR_MAGIC.len()];
        if self.file.read_exact_at(&mut magic, TAR_MAGIC_OFFSET).is_ok() && magic != *TAR_MAGIC {
            return Err(invalid("it is compressed, but its content is not a tar file"));
        }
        let disk = rustix::fs::fstatvfs(&self.file)?;
        if !has_space(self.written, disk.f_bavail.saturating_mul(disk.f_frsize)) {
            return Err(invalid(format!(
                "its first {} already take half of the free space in storage.data; decompress it on another disk",
                format_size(self.written)
            )));
        }
        if (self.is_late)() { Err(invalid("decompressing it takes too long; decompress it first")) } else { Ok(()) }
    }

    /// The decoder refuses a window above 128 MiB, which limits its memory.
    fn append_zstd_frame(&mut self, input: &mut BufReader<File>) -> io::Result<()> {
        let mut frame = match StreamingDecoder::new(&mut *input) {
            Ok(frame) => frame,
            Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                return self.check_limits().and_then(|()| input.seek_relative(i64::from(length)));
            }
            Err(FrameDecoderError::WindowSizeTooBig { .. }) => {
                return Err(invalid("its zstd window is larger than 128 MiB; decompress it first"));
            }
            Err(error) => return Err(damaged(io::Error::other(error))),
        };
        self.append(&mut frame)?;
        match frame.decoder.get_checksum_from_data() {
            Some(checksum) if frame.decoder.get_calculated_checksum() != Some(checksum) => {
                Err(damaged(io::ErrorKind::InvalidData.into()))
            }
            _ => Ok(()),
        }
    }
}

/// Returns a file in `directory` that has no name, so that even a crash leaves nothing behind.
pub(crate) fn decompress(
    file: File,
    compression: Compression,
    directory: &Path,
    is_late: &dyn Fn() -> bool,
) -> io::Result<File> {
    let unwritable = |error: io::Error| io::Error::other(format!("cannot create a file in storage.data: {error}"));
    let mut output = Output { file: tempfile::tempfile_in(directory).map_err(unwritable)?, written: 0, is_late };
    let mut input = BufReader::new(file);
    // Parallel compressors write several streams. bsdtar pads the last one with zeros.
    while input.fill_buf()?.first().is_some_and(|byte| *byte != 0) {
        match compression {
            Compression::Gzip => output.append(&mut GzDecoder::new(&mut input))?,
            Compression::Zstd => output.append_zstd_frame(&mut input)?,
        }
    }
    Ok(output.file)
}

/// Reads one frame after the other. It verifies no checksum.
struct ZstdReader {
    input: BufReader<File>,
    frame: FrameDecoder,
}

impl Read for ZstdReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.frame.can_collect() == 0 {
            let step = if !self.frame.is_finished() {
                self.frame.decode_blocks(&mut self.input, BlockDecodingStrategy::UptoBlocks(1)).map(drop)
            } else if self.input.fill_buf()?.is_empty() {
                return Ok(0);
            } else {
                self.frame.init(&mut self.input)
            };
            match step {
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                    self.input.seek_relative(i64::from(length))?;
                }
                other => other.map_err(io::Error::other)?,
            }
        }
        self.frame.read(buffer)
    }
}

/// Streams the content of a file that may be compressed, and whose digest has been verified.
pub fn reader(file: File) -> io::Result<Box<dyn Read>> {
    let mut input = BufReader::new(file);
    let compression = Compression::detect(input.fill_buf()?);
    Ok(match compression {
        Some(Compression::Gzip) => Box::new(MultiGzDecoder::new(input)),
        Some(Compression::Zstd) => Box::new(ZstdReader { input, frame: FrameDecoder::new() }),
        None => Box::new(input),
    })
}

#[cfg(test)]
mod tests {
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;
    use crate::slice::Slice;
    use crate::tarball::member;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn zstd(bytes: &[u8]) -> Vec<u8> {
        compress_to_vec(bytes, CompressionLevel::Uncompressed)
    }

    fn unpack(compressed: &[u8], is_late: bool) -> Result<Vec<u8>, String> {
        let directory = tempfile::tempdir().unwrap();
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(compressed, 0).unwrap();
        let result = decompress(file, Compression::detect(compressed).unwrap(), directory.path(), &|| is_late);
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        result.and_then(|file| Slice::whole(file)?.read_at(0, u64::MAX)).map_err(|error| error.to_string())
    }

    #[test]
    fn several_streams_and_padding_are_read() {
        let tar = member("file", &[7; 900]).unwrap();
        let (first, rest) = tar.split_at(100);
        let skippable = b"\x50\x2a\x4d\x18\x02\0\0\0ab".to_vec();
        assert_eq!(unpack(&[gzip(first), gzip(rest), vec![0; 99]].concat(), false), Ok(tar.clone()));
        assert_eq!(unpack(&[skippable, zstd(first), zstd(rest)].concat(), false), Ok(tar.clone()));
    }

    #[test]
    fn truncated_or_changed_file_is_refused() {
        let tar = member("file", &[7; 900]).unwrap();
        for mut compressed in [gzip(&tar), zstd(&tar)] {
            let near_end = compressed.len() - 6;
            assert!(unpack(&compressed[..near_end], false).unwrap_err().contains("damaged or truncated"));
            compressed[near_end] ^= 1;
            assert!(unpack(&compressed, false).unwrap_err().contains("damaged or truncated"));
        }
    }

    #[test]
    fn other_content_is_refused() {
        assert!(unpack(&gzip(&[0; 2000]), false).unwrap_err().contains("not a tar file"));
    }

    #[test]
    fn decompression_stops_at_its_deadline() {
        assert!(unpack(&gzip(&member("file", b"").unwrap()), true).unwrap_err().contains("too long"));
    }

    #[test]
    fn as_much_space_as_was_written_stays_free() {
        assert!(has_space(5 << 30, 6 << 30));
        assert!(!has_space(5 << 30, 5 << 30));
        assert!(!has_space(0, RESERVE_BYTES - 1));
    }

    #[test]
    fn reader_joins_streams_and_skips_metadata_frames() {
        let skippable = b"\x50\x2a\x4d\x18\x02\0\0\0xy".to_vec();
        let frames = [skippable.clone(), zstd(b"a"), skippable, zstd(b"b")].concat();
        for content in [b"ab".to_vec(), [gzip(b"a"), gzip(b"b")].concat(), frames] {
            let file = tempfile::tempfile().unwrap();
            file.write_all_at(&content, 0).unwrap();
            assert_eq!(io::read_to_string(reader(file).unwrap()).unwrap(), "ab");
        }
    }
}
