//! Decides whether to repeat an export that a gRPC receiver refused. Source: the OTLP specification, "Failures" and
//! "OTLP/gRPC Throttling".

use std::time::Duration;

use tonic::Code;
use tonic_types::StatusExt as _;

/// The shortest wait before a retry, or `None` if a retry would fail too.
pub(super) fn retry_after(status: &tonic::Status) -> Option<Duration> {
    let requested = status.get_details_retry_info().map(|info| info.retry_delay.unwrap_or_default());
    match status.code() {
        Code::Aborted
        | Code::Cancelled
        | Code::DataLoss
        | Code::DeadlineExceeded
        | Code::OutOfRange
        | Code::Unavailable => Some(requested.unwrap_or_default()),
        // Without `RetryInfo`, the receiver does not expect to recover.
        Code::ResourceExhausted => requested,
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// A `google.rpc.Status` with code 8 and a `RetryInfo` of 7 s.
    const THROTTLED: &[u8] =
        b"\x08\x08\x1a\x30\x0a\x28type.googleapis.com/google.rpc.RetryInfo\x12\x04\x0a\x02\x08\x07";

    fn wait_s(code: Code, details: &'static [u8]) -> Option<u64> {
        retry_after(&tonic::Status::with_details(code, "", Bytes::from_static(details))).map(|wait| wait.as_secs())
    }

    #[test]
    fn retryable_codes_are_those_of_the_specification() {
        let retried: Vec<_> = (1..=16).filter(|code| wait_s(Code::from_i32(*code), b"").is_some()).collect();
        assert_eq!(retried, [1, 4, 10, 11, 14, 15]);
    }

    #[test]
    fn throttled_export_waits_as_long_as_the_receiver_asks() {
        assert_eq!(wait_s(Code::ResourceExhausted, THROTTLED), Some(7));
        assert_eq!(wait_s(Code::Unavailable, THROTTLED), Some(7));
        assert_eq!(wait_s(Code::ResourceExhausted, b"\xff"), None);
        assert_eq!(wait_s(Code::InvalidArgument, THROTTLED), None);
    }
}
