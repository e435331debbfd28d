//! Frames the parts of an export as one tar stream, for clients of the management API.

use std::io;

use archive::tarball::{TRAILER, header, padding};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use proto::admin::ExportPart;

use crate::Error;

/// The stream fails unless the export reaches its final summary, so that the client sees a broken download.
pub fn to_tar(parts: BoxStream<'static, Result<ExportPart, Error>>) -> BoxStream<'static, io::Result<Bytes>> {
    // The state is the size of the current file, or `None` after the trailer.
    let frames = stream::try_unfold((parts.skip(1), Some(0)), |(mut parts, size)| async move {
        let Some(size) = size else { return Ok(None) };
        let part = parts.try_next().await.map_err(io::Error::other)?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let (bytes, size) = match (part.summary, part.file) {
            (Some(_), _) => ([padding(size), TRAILER].concat().into(), None),
            (None, Some(file)) => {
                ([padding(size), &header(&file.path, file.size)?, &part.data].concat().into(), Some(file.size))
            }
            (None, None) => (part.data, Some(size)),
        };
        Ok(Some((bytes, (parts, size))))
    });
    Box::pin(frames)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn export_that_ends_early_is_an_error() {
        let plan = ExportPart { summary: Some(Default::default()), ..ExportPart::default() };
        assert!(to_tar(stream::iter([Ok(plan)]).boxed()).try_next().await.is_err());
    }
}
