//! Checks that the digest of a schema 1 manifest covers everything except its signatures.

use domain::manifest::{parse, payload};
use domain::media_type::{DOCKER_SCHEMA_1, DOCKER_SCHEMA_1_SIGNED};
use serde_json::{Map, Value};

use super::assert_short_message;

pub fn check(body: &[u8]) {
    let payload = payload(body);
    match parse(body, Some(DOCKER_SCHEMA_1_SIGNED)) {
        Ok(manifest) => {
            let unsigned = parse(&payload, None).expect("the payload is a manifest");
            assert_eq!((unsigned.media_type.as_str(), unsigned.children), (DOCKER_SCHEMA_1, manifest.children));
        }
        Err(error) => assert_short_message(&error),
    }
    if payload != body
        && let Ok(mut fields) = serde_json::from_slice::<Map<String, Value>>(body)
    {
        assert!(fields.remove("signatures").is_some() && fields["schemaVersion"] == 1);
        assert_eq!(serde_json::from_slice(&payload).ok(), Some(fields));
    }
}
