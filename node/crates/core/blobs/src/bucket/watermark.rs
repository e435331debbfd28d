//! Reads and writes the `WATERMARK` object. These requests bypass the circuit breakers, which describe what clients
//! experience.

use std::io;
use std::time::Duration;

use object_store::{Error, ObjectStoreExt as _};
use runtime::threads::expect_long_step;

use super::{Bucket, to_io_error};
use crate::disk::{Watermark, if_exists};

const NAME: &str = "WATERMARK";
const TIMEOUT: Duration = Duration::from_secs(10);
/// A response may be corrupted in transit.
const READ_ATTEMPTS: usize = 3;

fn request<T>(bucket: &Bucket, work: impl Future<Output = Result<T, Error>>) -> io::Result<T> {
    expect_long_step(TIMEOUT);
    bucket.runtime.block_on(async { tokio::time::timeout(TIMEOUT, work).await })?.map_err(to_io_error)
}

pub(super) fn read(bucket: &Bucket) -> io::Result<Option<Watermark>> {
    let key = bucket.keys.key(NAME);
    for _ in 0..READ_ATTEMPTS {
        let get = async { bucket.objects.get(&key).await?.bytes().await };
        let Some(bytes) = if_exists(request(bucket, get))? else { break };
        if let Some(watermark) = Watermark::parse(&bytes) {
            return Ok(Some(watermark));
        }
    }
    Ok(None)
}

pub(super) fn write(bucket: &Bucket, watermark: Watermark) -> io::Result<()> {
    request(bucket, bucket.writer().objects.put(&bucket.keys.key(NAME), watermark.encode().into())).map(drop)
}
