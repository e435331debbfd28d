//! Serves `Batch`: many independent calls in one request, which share their round trips.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use runtime::pipeline;

use super::{RUN_CHANGE, changes, status_code};
use crate::runner::{Batch, Ticket};
use crate::types::{BatchRequest, BatchResponse, BatchedCall, BatchedResult};
use crate::{Context, Error, ErrorKind, Operation};

/// The queries that a bulk command sends for each item. Listings are left out, because their responses are large.
const QUERIES: [&str; 4] = ["DryRun", "CheckSetting", "PreviewChange", "ShowTrashOperation"];

/// The future is boxed, because [`super::call`] and this function call each other.
pub(super) fn serve(context: Context, request: BatchRequest) -> BoxFuture<'static, Result<BatchResponse, Error>> {
    Box::pin(async move {
        let BatchRequest { calls, stop_at_failure } = request;
        if calls.len() > proto::rpc::BATCH_CALLS_MAX {
            let message = format!("a batch has at most {} calls", proto::rpc::BATCH_CALLS_MAX);
            return Err(Error::invalid(message, "send several batches"));
        }
        let batch = Batch::start();
        let calls = Vec::from_iter(calls.into_iter().map(|call| respond(&context, &batch, call, stop_at_failure)));
        let results = pipeline::run_all(calls).await;
        Ok(BatchResponse { results, unapplied: batch.confirm_revocations(&context.services().metadata).await })
    })
}

async fn respond(context: &Context, batch: &Arc<Batch>, call: BatchedCall, stop_at_failure: bool) -> BatchedResult {
    let ticket = Ticket::new(batch);
    let error = match run(context, &ticket, call).await {
        Ok(response) => return BatchedResult { response, ..BatchedResult::default() },
        Err(_) if ticket.is_skipped() => return BatchedResult { skipped: true, ..BatchedResult::default() },
        Err(error) if context.viewer().is_operator() => error,
        Err(error) => error.for_viewer(context.viewer()).shortened(),
    };
    if stop_at_failure {
        batch.stop();
    }
    if error.kind == ErrorKind::Internal {
        tracing::error!(code = "api_request_failed", reason = %error, "management API request failed");
    }
    let code = i32::from(status_code(error.kind));
    let hint = error.hint().to_owned();
    BatchedResult { code, message: error.message, hint, ..BatchedResult::default() }
}

async fn run(context: &Context, ticket: &Arc<Ticket>, call: BatchedCall) -> Result<Bytes, Error> {
    let BatchedCall { method, request } = call;
    let is_allowed = method == RUN_CHANGE || QUERIES.contains(&method.as_str()) || changes::find(&method).is_some();
    let Some(operation) = Operation::from_method(&method).filter(|_| is_allowed) else {
        return Err(Error::invalid(format!("the method `{method:.100}` cannot be part of a batch"), "send it alone"));
    };
    if context.viewer().is_operator() {
        // The listener has checked only the role of the batch.
        context.authorize(operation)?;
    }
    // The runner takes the turn for a change. A preview needs as much CPU time as a plan.
    let _turn = if operation == Operation::PreviewChange { ticket.take_turn().await? } else { None };
    super::call(context.clone().with_ticket(Arc::clone(ticket)), &method, request).await
}
