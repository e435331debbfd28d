//! Sends the independent requests of a bulk command in batches, so that they share their round trips.
//!
//! Each request has its own consent, warnings and result, as if it had been sent alone. To get there, its call runs
//! twice without a network: once to learn what it sends, and once to receive its part of the batch's response.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use proto::admin::{BatchRequest, BatchedCall, BatchedResult, Change};
use proto::rpc::{BATCH_CALLS_MAX, Call, Tunnel, is_unknown_method};
use tonic::{Code, Status};

use super::{Attempt, CallOptions, Client, Endpoints, attempt, consent, dry_run, failure_from_status, with_hint};
use crate::failure::{Exit, Failure};

/// The registry's port accepts 256 KiB. This leaves 64 bytes for each method's name and framing.
const BATCH_BYTES_MAX: usize = 240 * 1024;
/// Added to a call's deadline, because a node keeps starting the calls of a batch for some seconds.
const START_TIME: Duration = Duration::from_secs(5);

/// What happens to the remaining requests after one is refused. An unavailable cluster always stops them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnRefusal {
    Stop,
    Continue,
}

impl Endpoints {
    /// Sends requests that may take effect in any order. `rpc` must make exactly one call.
    ///
    /// `report` gets each result as it arrives, with the position of its request. Requests that were in flight during
    /// a failure are still reported. One that is not reported has had no effect, which happens only after a failure.
    pub(crate) async fn call_each<Q: Clone, T>(
        &self,
        options: CallOptions,
        on_refusal: OnRefusal,
        requests: &[Q],
        rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
        mut report: impl FnMut(usize, Result<T, Failure>),
    ) {
        let slot = Cell::new(None);
        let call = |position: usize, client: Client| attempt(&requests[position], &rpc, &slot)(client);
        let mut report = |position: usize, result: Result<(), Failure>| {
            report(position, result.map(|()| slot.take().expect("a successful attempt stores its response")));
        };
        let item = |position| Item { position, accepted: self.accepted_at_first(options), is_alone: false };
        let waiting = (0..requests.len()).map(item).collect();
        let run = Run { endpoints: self, options, on_refusal, call: &call, report: &mut report, waiting };
        run.send_all().await;
    }

    /// Like [`Endpoints::call_each`], but returns the results in the order of their requests.
    pub(crate) async fn call_all<Q: Clone, T>(
        &self,
        options: CallOptions,
        on_refusal: OnRefusal,
        requests: &[Q],
        rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
    ) -> Vec<Result<T, Failure>> {
        let mut results = BTreeMap::new();
        let report = |position: usize, result: Result<T, Failure>| {
            results.insert(position, result);
            spinner::count(results.len(), requests.len());
        };
        self.call_each(options, on_refusal, requests, rpc, report).await;
        results.into_values().collect()
    }
}

struct Item {
    position: usize,
    /// The keys of the accepted risks, unless all are accepted.
    accepted: Option<Vec<u64>>,
    /// A request that is sent alone can fail over, and can ask for consent repeatedly.
    is_alone: bool,
}

/// The part of [`Endpoints::call_each`] that is not generic.
struct Run<'a, 'b> {
    endpoints: &'b Endpoints,
    options: CallOptions,
    on_refusal: OnRefusal,
    call: &'b dyn Fn(usize, Client) -> Attempt<'a>,
    report: &'b mut dyn FnMut(usize, Result<(), Failure>),
    waiting: VecDeque<Item>,
}

/// No further request may be sent.
struct Stopped;

impl Run<'_, '_> {
    async fn send_all(mut self) {
        // This kind of dry run prints the plan of each request.
        if self.options.is_write && dry_run::is_requested() {
            self.send_rest_alone();
        }
        while !self.waiting.is_empty() {
            let calls = self.next_calls().await;
            let sent = if calls.len() > 1 { self.send_batch(calls).await } else { self.send_next_alone().await };
            if sent.is_err() {
                return;
            }
        }
    }

    fn send_rest_alone(&mut self) {
        self.waiting.iter_mut().for_each(|item| item.is_alone = true);
    }

    /// The first waiting requests that fit into one batch.
    async fn next_calls(&self) -> Vec<BatchedCall> {
        let mut calls = Vec::new();
        let mut bytes = 0;
        for item in self.waiting.iter().take(BATCH_CALLS_MAX).take_while(|item| !item.is_alone) {
            let tunnel = Offline::answering(Err(Status::cancelled("only recorded")));
            let _cancelled = self.run_offline(item, &tunnel).await;
            let Some(call) = tunnel.sent.get() else { break };
            bytes += call.request.len();
            if bytes > BATCH_BYTES_MAX {
                break;
            }
            calls.push(call.clone());
        }
        calls
    }

    /// Returns the change that the response reports.
    async fn run_offline(&self, item: &Item, tunnel: &Arc<Offline>) -> Result<Option<Change>, Status> {
        let client = Client::through(tunnel.clone()).with_accepted_risks(item.accepted.clone());
        (self.call)(item.position, client.clone()).await?;
        Ok(client.change().cloned())
    }

    async fn send_next_alone(&mut self) -> Result<(), Stopped> {
        let position = self.waiting.pop_front().ok_or(Stopped)?.position;
        let call = self.call;
        let result = self.endpoints.send(self.options, &|client| call(position, client)).await;
        self.finish(position, result.map(drop))
    }

    async fn send_batch(&mut self, calls: Vec<BatchedCall>) -> Result<(), Stopped> {
        let count = calls.len();
        let request = BatchRequest { calls, stop_at_failure: self.on_refusal == OnRefusal::Stop };
        let options = CallOptions { deadline: self.options.deadline + START_TIME, ..self.options };
        let endpoints = Endpoints { is_batching: true, ..self.endpoints.clone() };
        match endpoints.call(options, &request, exchange).await {
            Ok(Some(results)) => self.receive(results).await,
            Ok(None) => {
                self.send_rest_alone();
                Ok(())
            }
            Err(failure) => {
                for item in self.waiting.drain(..count) {
                    (self.report)(item.position, Err(failure.clone()));
                }
                Err(Stopped)
            }
        }
    }

    /// Reports the results of the first waiting requests. Those that have had no effect keep waiting.
    async fn receive(&mut self, results: Vec<BatchedResult>) -> Result<(), Stopped> {
        let items = Vec::from_iter(self.waiting.drain(..results.len()));
        let has_progress = results.iter().any(|result| !result.skipped);
        let mut outcome = Ok(());
        let mut again = Vec::new();
        for (item, result) in items.into_iter().zip(results) {
            if result.skipped || is_unavailable(&result) {
                again.push((Item { is_alone: !result.skipped || !has_progress, ..item }, None));
                continue;
            }
            let result = match self.run_offline(&item, &Offline::answering(to_response(result))).await {
                Ok(Some(plan)) if plan.needs_consent => {
                    again.push((item, Some(plan)));
                    continue;
                }
                Ok(change) => {
                    self.endpoints.report_change(change.as_ref());
                    Ok(())
                }
                Err(status) => Err(failure_from_status(&status)),
            };
            outcome = self.finish(item.position, result).and(outcome);
        }
        outcome?;
        let mut first = VecDeque::new();
        for (mut item, plan) in again {
            if let Some(plan) = plan {
                if let Err(failure) = consent::obtain_for(&plan) {
                    (self.report)(item.position, Err(failure));
                    return Err(Stopped);
                }
                item.is_alone = item.accepted.as_ref().is_some_and(|earlier| !earlier.is_empty());
                item.accepted.get_or_insert_default().extend(policy::risk::keys(&plan.risks));
            }
            first.push_back(item);
        }
        first.append(&mut self.waiting);
        self.waiting = first;
        Ok(())
    }

    fn finish(&mut self, position: usize, result: Result<(), Failure>) -> Result<(), Stopped> {
        let should_stop = match result.as_ref().map_err(|failure| failure.exit) {
            Ok(()) | Err(Exit::DryRun) => false,
            Err(Exit::Unavailable) => true,
            Err(_) => self.on_refusal == OnRefusal::Stop,
        };
        (self.report)(position, result);
        if should_stop { Err(Stopped) } else { Ok(()) }
    }
}

/// Returns one result for each call, or `None` from a node of 853f3a62, which has no batches.
async fn exchange(client: &Client, request: BatchRequest) -> Result<Option<Vec<BatchedResult>>, Status> {
    let count = request.calls.len();
    let results = match client.batch(request).await {
        Err(status) if is_unknown_method(&status) => return Ok(None),
        response => response?.results,
    };
    if results.len() != count {
        return Err(Status::internal(format!("the node sent {} results for {count} requests", results.len())));
    }
    // If nothing has had an effect, the whole batch can fail over.
    if results.iter().all(|result| result.skipped || is_unavailable(result))
        && let Some(result) = results.iter().find(|result| is_unavailable(result))
    {
        return Err(with_hint(Code::Unavailable, &result.message, &result.hint));
    }
    Ok(Some(results))
}

fn is_unavailable(result: &BatchedResult) -> bool {
    Code::from_i32(result.code) == Code::Unavailable
}

fn to_response(result: BatchedResult) -> Result<Bytes, Status> {
    match Code::from_i32(result.code) {
        Code::Ok => Ok(result.response),
        code => Err(with_hint(code, &result.message, &result.hint)),
    }
}

/// Records a call instead of sending it, and gives it a prepared response.
#[derive(Debug)]
struct Offline {
    sent: OnceLock<BatchedCall>,
    response: Result<Bytes, Status>,
}

impl Offline {
    fn answering(response: Result<Bytes, Status>) -> Arc<Offline> {
        Arc::new(Offline { sent: OnceLock::new(), response })
    }
}

impl Tunnel for Offline {
    fn unary(self: Arc<Self>, method: &'static str, request: Bytes) -> Call<Bytes> {
        self.sent.get_or_init(|| BatchedCall { method: method.to_owned(), request });
        Box::pin(std::future::ready(self.response.clone()))
    }

    fn streaming(self: Arc<Self>, method: &'static str, _: Bytes) -> Call<tonic::body::Body> {
        Box::pin(std::future::ready(Err(Status::internal(format!("{method} cannot be part of a batch")))))
    }
}

#[cfg(test)]
mod tests {
    use proto::admin::SetGrantRequest;

    use super::*;
    use crate::client::WRITE;

    /// Gives `results` to as many waiting grants. Returns what was reported, and unless the run has stopped, the
    /// positions that wait and whether they are to be sent alone.
    async fn receive(
        on_refusal: OnRefusal,
        results: Vec<BatchedResult>,
    ) -> (Vec<(usize, bool)>, Option<Vec<(usize, bool)>>) {
        let call = |_: usize, client: Client| -> Attempt<'static> {
            Box::pin(async move { client.set_grant(SetGrantRequest::default()).await.map(drop) })
        };
        let mut reported = Vec::new();
        let mut report = |position: usize, result: Result<(), Failure>| reported.push((position, result.is_ok()));
        let waiting = (0..results.len()).map(|position| Item { position, accepted: None, is_alone: false }).collect();
        let endpoints = Endpoints::new(Vec::new());
        let mut run =
            Run { endpoints: &endpoints, options: WRITE, on_refusal, call: &call, report: &mut report, waiting };
        let outcome = run.receive(results).await;
        let waiting = outcome.ok().map(|()| run.waiting.iter().map(|item| (item.position, item.is_alone)).collect());
        (reported, waiting)
    }

    fn with_code(code: Code) -> BatchedResult {
        BatchedResult { code: code.into(), ..BatchedResult::default() }
    }

    fn skipped() -> BatchedResult {
        BatchedResult { skipped: true, ..BatchedResult::default() }
    }

    #[tokio::test]
    async fn refusal_stops_the_run_after_all_results_are_reported() {
        let results = vec![with_code(Code::FailedPrecondition), with_code(Code::Ok), skipped()];
        assert_eq!(receive(OnRefusal::Stop, results.clone()).await, (vec![(0, false), (1, true)], None));
        assert_eq!(receive(OnRefusal::Continue, results).await.1, Some(vec![(2, false)]));
    }

    #[tokio::test]
    async fn only_a_request_without_an_effect_is_sent_again() {
        let results = vec![with_code(Code::Unavailable), with_code(Code::Ok), skipped()];
        assert_eq!(receive(OnRefusal::Stop, results).await, (vec![(1, true)], Some(vec![(0, true), (2, false)])));
        let unknown = vec![with_code(Code::DeadlineExceeded), skipped()];
        assert_eq!(receive(OnRefusal::Continue, unknown).await, (vec![(0, false)], None));
    }

    #[tokio::test]
    async fn node_that_skips_every_call_gets_them_alone() {
        assert_eq!(receive(OnRefusal::Stop, vec![skipped(), skipped()]).await.1, Some(vec![(0, true), (1, true)]));
    }

    #[tokio::test]
    async fn older_node_has_no_batches() {
        for refusal in [Status::unimplemented("unknown method"), Status::not_found(proto::rpc::UNKNOWN_METHOD)] {
            let client = Client::through(Offline::answering(Err(refusal)));
            assert!(exchange(&client, BatchRequest::default()).await.unwrap().is_none());
        }
    }
}
