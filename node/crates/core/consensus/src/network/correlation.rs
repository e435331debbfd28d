//! Propagates a client's request id and trace context to peers, for their logs and spans.

use runtime::correlation;
use runtime::trace::{self, SpanContext};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The gRPC metadata key, which matches the HTTP header.
const REQUEST_ID: &str = "x-request-id";

/// A channel that propagates the current request id.
pub type CorrelatedChannel = InterceptedService<Channel, RequestIdInterceptor>;

/// Adds the current request id and trace context, if any, to outgoing calls.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestIdInterceptor;

impl RequestIdInterceptor {
    pub fn wrap(channel: Channel) -> CorrelatedChannel {
        InterceptedService::new(channel, RequestIdInterceptor)
    }
}

impl Interceptor for RequestIdInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        add_request_context(request.metadata_mut());
        Ok(request)
    }
}

pub(super) fn add_request_context(metadata: &mut MetadataMap) {
    if let Some(value) = correlation::current().and_then(|id| AsciiMetadataValue::try_from(id.as_str()).ok()) {
        metadata.insert(REQUEST_ID, value);
    }
    if let Some(value) = trace::current().and_then(|span| AsciiMetadataValue::try_from(span.to_string()).ok()) {
        metadata.insert(SpanContext::HEADER, value);
    }
}

#[cfg(test)]
mod tests {
    use domain::CorrelationId;

    use super::*;

    #[tokio::test]
    async fn calls_carry_current_request_id() {
        let sent_id = || {
            let request = RequestIdInterceptor.call(Request::new(())).expect("the interceptor never fails");
            request.metadata().get(REQUEST_ID).map(|id| id.to_str().expect("ASCII").to_owned())
        };
        assert_eq!(sent_id(), None);
        let id = CorrelationId::parse("r-1").expect("an id");
        assert_eq!(correlation::scope(id, async { sent_id() }).await.as_deref(), Some("r-1"));
    }
}
