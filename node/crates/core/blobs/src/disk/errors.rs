//! Classifies I/O errors, and converts them to upload and read errors.

use std::io::{self, ErrorKind};

pub(crate) use platform::file::is_unreadable;
use runtime::threads::JobError;
use rustix::io::Errno;

use crate::model::{ReadError, UploadError};

/// A bucket is unreachable or rejected a request. This says nothing about the data in it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BucketUnavailable(pub(crate) String);

pub(crate) fn is_bucket_unavailable(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<BucketUnavailable>())
}

#[derive(Debug)]
pub(crate) enum WriteError {
    Full { free: u64, reserve: u64 },
    TooLarge,
    Failed(io::Error),
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => WriteError::Full { free: 0, reserve: 0 },
            _ => WriteError::Failed(error),
        }
    }
}

impl From<WriteError> for UploadError {
    fn from(failure: WriteError) -> Self {
        match failure {
            WriteError::Full { free, reserve } => UploadError::Full { free, reserve },
            WriteError::TooLarge => UploadError::TooLarge,
            WriteError::Failed(error) if is_bucket_unavailable(&error) => {
                UploadError::Unavailable { detail: error.to_string() }
            }
            WriteError::Failed(error) => UploadError::Storage { detail: error.to_string() },
        }
    }
}

impl From<io::Error> for UploadError {
    fn from(error: io::Error) -> Self {
        WriteError::from(error).into()
    }
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::NotFound => ReadError::Missing,
            ErrorKind::PermissionDenied if is_bucket_unavailable(&error) => {
                ReadError::Refused { detail: error.to_string() }
            }
            ErrorKind::UnexpectedEof => ReadError::Corrupt { detail: error.to_string() },
            _ if is_unreadable(&error) => ReadError::Unreadable { detail: error.to_string() },
            _ => ReadError::storage(error),
        }
    }
}

/// Whether the error is a temporary lack of space, file descriptors, threads or memory, or an unavailable bucket.
/// Stored data is unaffected and a retry may succeed, so callers must not discard anything.
pub(crate) fn is_transient(error: &io::Error) -> bool {
    const CODES: [Errno; 4] = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOBUFS];
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::OutOfMemory)
        || error.raw_os_error().is_some_and(|code| CODES.iter().any(|errno| errno.raw_os_error() == code))
        || error.get_ref().is_some_and(|inner| matches!(inner.downcast_ref(), Some(JobError::NoThread)))
        || is_bucket_unavailable(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_errors_are_distinguished_from_disk_faults() {
        for errno in [Errno::MFILE, Errno::NFILE, Errno::NOSPC, Errno::DQUOT, Errno::NOMEM] {
            assert!(is_transient(&errno.into()), "{errno:?}");
        }
        assert!(is_transient(&io::Error::other(JobError::NoThread)));
        assert!(is_transient(&io::Error::other(BucketUnavailable("slow down".to_owned()))));
        for fault in [Errno::IO, Errno::ROFS, Errno::NOENT, Errno::BADMSG] {
            assert!(!is_transient(&fault.into()), "{fault:?}");
        }
        assert!(!is_transient(&io::Error::other("a panic")));
    }
}
