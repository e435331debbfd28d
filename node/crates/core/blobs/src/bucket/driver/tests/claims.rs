//! Concurrent claims of a bucket whose server ignores the condition of a write.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use domain::{ClusterId, MemberId};

use super::{KEYS, Mock};
use crate::bucket::{Bucket, ownership};
use crate::disk::{StoreMarker, parse_identity};

type Objects = Arc<Mutex<BTreeMap<String, String>>>;

fn respond(objects: &Objects, request: &str) -> (u16, String) {
    let mut objects = objects.lock().unwrap();
    let mut words = request.split(' ');
    let method = words.next().unwrap();
    let target = words.next().unwrap();
    if target.contains("list-type") {
        let prefix = target.split(['?', '&']).find_map(|parameter| parameter.strip_prefix("prefix="));
        let prefix = prefix.unwrap_or_default().replace("%2F", "/");
        let details = "<Size>0</Size><LastModified>2020-01-01T00:00:00Z</LastModified>";
        let keys = objects.keys().filter(|key| key.starts_with(&prefix));
        let entries = Vec::from_iter(keys.map(|key| format!("<Contents><Key>{key}</Key>{details}</Contents>")));
        return (200, format!("<ListBucketResult>{}</ListBucketResult>", entries.concat()));
    }
    let key = target.strip_prefix("/registry/").unwrap();
    match method {
        "GET" => return objects.get(key).map_or((404, String::new()), |body| (200, body.clone())),
        "PUT" => objects.insert(key.to_owned(), request.split_once("\r\n\r\n").unwrap().1.to_owned()),
        "DELETE" => objects.remove(key),
        _ => panic!("unexpected request: {request}"),
    };
    (200, String::new())
}

/// Claims the bucket for `member`, and calls `before` with the number of each request before the server executes it.
fn claim(objects: &Objects, member: MemberId, mut before: impl FnMut(usize) + Send + 'static) -> StoreMarker {
    let objects = Arc::clone(objects);
    let mut numbers = 0..;
    let mock = Mock::start(move |request| {
        before(numbers.next().unwrap());
        respond(&objects, request)
    });
    let bucket = Bucket::connect(&mock.config("s3", KEYS)).unwrap();
    ownership::claim(&bucket, ClusterId([7; 16]), member, None, false).unwrap()
}

/// The second claim runs while the first makes no progress, so this also shows that a crashed claimant blocks no other.
#[test]
fn claim_that_is_delayed_at_any_request_agrees_with_a_later_claim() {
    for delayed_request in 0..100 {
        let objects = Objects::default();
        let shared = Arc::clone(&objects);
        let (sender, later) = std::sync::mpsc::sync_channel(1);
        let delayed = claim(&objects, MemberId(1), move |number| {
            if number == delayed_request {
                sender.send(claim(&shared, MemberId(2), drop)).unwrap();
                shared.lock().unwrap().insert("WATERMARK".to_owned(), String::new());
            }
        });
        let Ok(later) = later.try_recv() else {
            assert!(delayed_request > 0, "the claim sent no request");
            return;
        };
        let objects = objects.lock().unwrap();
        assert_eq!(delayed, later, "request {delayed_request}");
        assert_eq!(parse_identity(&objects["STORE"]), Some(later), "request {delayed_request}");
        assert_eq!(Vec::from_iter(objects.keys()), ["STORE", "WATERMARK"], "request {delayed_request}");
    }
    panic!("a claim needs more than 100 requests");
}
