//! Under high concurrency, new reads wait for a slot and running reads are not aborted.

use domain::ByteRange;
use futures_util::StreamExt;
use futures_util::future::join_all;

use crate::model::error::FetchError;
use crate::serve::reader;
use crate::tests::fetch::{MIB, collect, content, read, received, two_nodes, until};

/// A holder without a free slot is healthy. It must not be marked as failed or abort a running response.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn running_read_waits_for_busy_holder() {
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(14 * MIB, 60);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    let start = 9 * MIB;
    let range = ByteRange { start: start as u64, end: bytes.len() as u64 };
    let mut body = reader::read(&b.serve_state, digest, blob.clone(), range).await.unwrap();
    let first = body.next().await.unwrap().unwrap();

    let slots = a.serve_state.serve_slots.clone();
    until("all streams have finished", || slots.available_permits() == a.context.config.serves_max).await;
    let taken = slots.acquire_many_owned(u32::try_from(a.context.config.serves_max).unwrap()).await.unwrap();
    let meanwhile = async {
        // More retries than a connection failure would get.
        until("the read was refused repeatedly", || b.peers.sources()[&a.id].refusals > 4).await;
        assert_eq!(b.peers.sources()[&a.id].failures, 0, "a busy holder must not count as failed");
        match read(&b, digest, &blob, start, start + 1).await {
            Err(FetchError::Busy { .. }) => {}
            other => panic!("a new read must fail fast: {:?}", other.map(|bytes| bytes.len())),
        }
        drop(taken);
    };
    let (rest, ()) = tokio::join!(collect(body), meanwhile);
    assert!(rest.unwrap() == bytes[start + first.len()..]);
}

/// Each client stalls at a different offset of the same fetch.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_clients_stay_within_memory_budget() {
    const CLIENTS: usize = 500;
    let (cluster, a, b) = two_nodes().await;
    let bytes = content(8 * MIB, 61);
    let (digest, blob) = a.push(&cluster, &bytes).await;
    let offset = |number: usize| number % 8 * MIB;
    let opening = (0..CLIENTS).map(|number| {
        let range = ByteRange { start: offset(number) as u64, end: bytes.len() as u64 };
        reader::read(&b.serve_state, digest, blob.clone(), range)
    });
    let mut buffered = 0;
    let mut stalled = Vec::new();
    for (number, body) in join_all(opening).await.into_iter().enumerate() {
        let (start, mut body) = (offset(number), body.unwrap());
        // Hold one piece, as the HTTP layer does for a stalled client.
        let piece = body.next().await.unwrap().unwrap();
        assert!(bytes[start..].starts_with(&piece));
        buffered += piece.len();
        stalled.push((start, piece, body));
    }
    // 64 MiB of large pieces, plus one small slice for each remaining client.
    assert!(buffered <= 64 * MIB + CLIENTS * 32 * 1024, "{buffered} bytes are buffered");
    until("the transfer is measured", || received(&b, a.id.0) == bytes.len() as u64).await;
    let (start, piece, body) = stalled.pop().unwrap();
    assert!(collect(body).await.unwrap() == bytes[start + piece.len()..], "a stalled client can resume");
}
