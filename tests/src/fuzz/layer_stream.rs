//! The scan worker's decompression. The input serves as a layer, and as the content of one.

use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;

use archive::compressed::{Compression, reader};

const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// RFC 8878: the magic number, no optional fields, and a window of 2 KiB.
const FRAME_HEADER: &[u8] = b"\x28\xb5\x2f\xfd\x00\x08";
const SKIPPABLE_FRAME: &[u8] = b"\x50\x2a\x4d\x18\x01\x00\x00\x00x";

pub fn check(bytes: &[u8]) {
    let bytes = &bytes[..bytes.len().min(OUTPUT_BYTES_MAX)];
    let content = read(bytes);
    if Compression::detect(bytes).is_none() {
        assert_eq!(content.expect("an uncompressed layer is readable"), bytes);
    }
    let mut frames = Vec::new();
    for piece in bytes.chunks(1000) {
        // The size, the type "raw", and the flag of a frame's last block.
        let block_header = ((piece.len() << 3) | 1).to_le_bytes();
        frames.extend([SKIPPABLE_FRAME, FRAME_HEADER, &block_header[..3], piece].concat());
    }
    assert_eq!(read(&frames).expect("the frames are valid"), bytes, "a later frame must not hide files");
}

fn read(layer: &[u8]) -> io::Result<Vec<u8>> {
    let file = tempfile::tempfile().expect("the temporary directory is writable");
    file.write_all_at(layer, 0).expect("the file is writable");
    let mut content = Vec::new();
    reader(file)?.take(OUTPUT_BYTES_MAX as u64).read_to_end(&mut content)?;
    Ok(content)
}
