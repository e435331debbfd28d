//! Recognizes the layers without files, which builders add for steps such as `WORKDIR`.

use std::io::Read;

use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::StreamingDecoder;

use crate::compressed::Compression;

/// No empty layer is larger, compressed or not. GNU tar pads an archive to 10 KiB.
pub const BYTES_MAX: u64 = 64 * 1024;

/// A tar file without entries has only zeros.
pub fn is_empty(layer: &[u8]) -> bool {
    match Compression::detect(layer) {
        Some(Compression::Gzip) => has_only_zeros(&mut MultiGzDecoder::new(layer)),
        Some(Compression::Zstd) => StreamingDecoder::new(layer).is_ok_and(|mut frame| has_only_zeros(&mut frame)),
        None => has_only_zeros(&mut &*layer),
    }
}

fn has_only_zeros(reader: &mut dyn Read) -> bool {
    let mut bytes = Vec::new();
    let is_whole = reader.take(BYTES_MAX + 1).read_to_end(&mut bytes).is_ok_and(|read| read as u64 <= BYTES_MAX);
    is_whole && bytes.iter().all(|byte| *byte == 0)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn gzip(content: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn layer_is_empty_in_any_compression_unless_it_has_an_entry() {
        let zstd =
            |content: &[u8]| ruzstd::encoding::compress_to_vec(content, ruzstd::encoding::CompressionLevel::Fastest);
        for (content, expected) in [(vec![0; 10_240], true), ([b"etc/", &[0; 1_532][..]].concat(), false)] {
            assert_eq!([is_empty(&content), is_empty(&gzip(&content)), is_empty(&zstd(&content))], [expected; 3]);
        }
        assert!(!is_empty(&gzip(&[0; 1_024])[..20]), "truncated");
    }
}
