//! Recognizes the layers without files, which builders add for steps such as `WORKDIR`.

use std::io::Read;

use domain::Digest;
use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::StreamingDecoder;

use crate::compressed::Compression;

/// No empty layer is larger, compressed or not. GNU tar pads an archive to 10 KiB.
pub const BYTES_MAX: u64 = 64 * 1024;

/// The SHA-256 digests of: no bytes; `{}`, which artifacts use; 1 KiB and 10 KiB of zeros; and 1 KiB of zeros as Docker
/// and BuildKit compress them.
const WELL_KNOWN: [&str; 6] = [
    "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
    "44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a",
    "5f70bf18a086007016e948b04aed3b82103a36bea41755b6cddfaf10ace3c6ef",
    "84ff92691f909a05b224e1c56abb4864f01b4f8e3c854e4bb4c7baf1d3f6d652",
    "a3ed95caeb02ffe68cdd9fd84406680ae93d633cb16422d00e8a7c22955b46d4",
    "4f4fb700ef54461cfa02571ae0db9a0dc1e0cdb5577484a6d75e68dc38e8acc1",
];

pub fn is_well_known(digest: &Digest) -> bool {
    WELL_KNOWN.iter().any(|known| *known == digest.hex())
}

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

    use domain::Algorithm;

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

    #[test]
    fn common_empty_layers_are_known_without_their_bytes() {
        for content in [&b""[..], b"{}", &[0; 1_024], &[0; 10_240]] {
            assert!(is_well_known(&Algorithm::Sha256.digest(content)));
        }
        assert!(!is_well_known(&Algorithm::Sha256.digest(b"x")));
    }
}
