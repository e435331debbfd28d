//! The files of the pull log. The input serves as a file, and as the pulls in a frame with a valid checksum.

use pull_log::Pull;
use pull_log::frame::{self, Period};

pub fn check(bytes: &[u8]) {
    assert!(frame::split(bytes).1 <= bytes.len());
    let mut rest = bytes;
    while let Some((position, pull)) = Pull::decode(&mut rest) {
        let mut encoded = Vec::new();
        pull.encode(position, &mut encoded);
        let mut input = encoded.as_slice();
        assert_eq!(Pull::decode(&mut input), Some((position, pull)));
        assert!(input.is_empty());
    }
    let period = Period { oldest_ms: 1, newest_ms: 2 };
    let whole = frame::encode(period, bytes);
    let file = [&whole[..], &whole[..bytes.len() % whole.len()]].concat();
    let (frames, intact_bytes) = frame::split(&file);
    assert_eq!((frames.len(), intact_bytes), (1, whole.len()), "only the torn frame is dropped");
    assert_eq!(frames[0].period, period);
    assert_eq!(frames[0].decompress().as_deref(), Some(bytes));
}
