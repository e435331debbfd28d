//! The buffering and padding of SHA-256 (FIPS 180-4), around a library's block function.

const BLOCK_BYTES: usize = 64;
const INITIAL: [u32; 8] =
    [0x6a09_e667, 0xbb67_ae85, 0x3c6e_f372, 0xa54f_f53a, 0x510e_527f, 0x9b05_688c, 0x1f83_d9ab, 0x5be0_cd19];

#[derive(Clone)]
pub(crate) struct Sha256 {
    words: [u32; 8],
    length: u64,
    /// The bytes after the last whole block.
    tail: Vec<u8>,
}

impl Sha256 {
    pub(crate) fn new() -> Self {
        Sha256 { words: INITIAL, length: 0, tail: Vec::new() }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.length += bytes.len() as u64;
        let (head, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - self.tail.len()));
        self.tail.extend_from_slice(head);
        if self.tail.len() == BLOCK_BYTES {
            let (blocks, tail) = rest.as_chunks();
            compress(&mut self.words, self.tail.as_chunks().0);
            compress(&mut self.words, blocks);
            tail.clone_into(&mut self.tail);
        }
    }

    pub(crate) fn finish(mut self) -> [u8; 32] {
        self.tail.push(0x80);
        self.tail.resize((self.tail.len() + 8).next_multiple_of(BLOCK_BYTES) - 8, 0);
        self.tail.extend((self.length * 8).to_be_bytes());
        compress(&mut self.words, self.tail.as_chunks().0);
        std::array::from_fn(|index| self.words[index / 4].to_be_bytes()[index % 4])
    }

    pub(crate) fn save(&self) -> Vec<u8> {
        [self.words.map(u32::to_le_bytes).as_flattened(), &self.length.to_le_bytes(), &self.tail].concat()
    }

    pub(crate) fn restore(saved: &[u8]) -> Option<Self> {
        let (words, rest) = saved.split_first_chunk::<32>()?;
        let (length, tail) = rest.split_first_chunk()?;
        let words = std::array::from_fn(|index| u32::from_le_bytes(words.as_chunks().0[index]));
        let length = u64::from_le_bytes(*length);
        (tail.len() as u64 == length % BLOCK_BYTES as u64).then(|| Sha256 { words, length, tail: tail.to_vec() })
    }
}

/// `sha2` uses the processor's SHA instructions. Without them, as on Intel servers before Ice Lake, it reaches two
/// thirds of the speed of `ring`, whose API does not expose the state.
#[allow(unsafe_code)]
fn compress(words: &mut [u32; 8], blocks: &[[u8; BLOCK_BYTES]]) {
    #[cfg(all(target_arch = "x86_64", target_os = "linux"))]
    if !blocks.is_empty() && !is_x86_feature_detected!("sha") && is_x86_feature_detected!("avx") {
        use ring as _;
        unsafe extern "C" {
            #[link_name = "ring_core_0_17_14__sha256_block_data_order_avx"]
            fn compress_avx(words: &mut [u32; 8], blocks: *const [u8; BLOCK_BYTES], count: usize);
        }
        // SAFETY: the pinned version of `ring` declares this signature. The function needs AVX and at least one block.
        return unsafe { compress_avx(words, blocks.as_ptr(), blocks.len()) };
    }
    sha2::block_api::compress256(words, blocks);
}
