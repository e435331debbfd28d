//! Parses a JWT without verifying it.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use domain::limits::ID_TOKEN_BYTES_MAX;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// A JWT decoded from the compact serialization (RFC 7515 §3.1).
pub(super) struct UnverifiedToken<'a> {
    pub(super) header: Map<String, Value>,
    pub(super) payload: Map<String, Value>,
    /// The text that the signature covers: the encoded header and payload, exactly as received.
    pub(super) signing_input: &'a str,
    pub(super) signature: Vec<u8>,
}

impl UnverifiedToken<'_> {
    /// Returns `None` unless `text` has three base64url parts, of which the first two are JSON objects.
    pub(super) fn parse(text: &str) -> Option<UnverifiedToken<'_>> {
        if text.len() > ID_TOKEN_BYTES_MAX {
            return None;
        }
        let (signing_input, signature) = text.rsplit_once('.')?;
        let (header, payload) = signing_input.split_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        let (header, payload) = (decode_object(header)?, decode_object(payload)?);
        Some(UnverifiedToken { header, payload, signing_input, signature })
    }
}

fn decode_object(part: &str) -> Option<Map<String, Value>> {
    match serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()? {
        StrictJson(Value::Object(members)) => Some(members),
        StrictJson(_) => None,
    }
}

/// A JSON value without duplicate object keys. Duplicates are rejected because parsers disagree on which one wins.
struct StrictJson(Value);

impl<'de> Deserialize<'de> for StrictJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(StrictJsonVisitor).map(StrictJson)
    }
}

struct StrictJsonVisitor;

impl<'de> Visitor<'de> for StrictJsonVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON without duplicate keys")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(StrictJson(item)) = access.next_element()? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some((name, StrictJson(value))) = access.next_entry::<String, _>()? {
            // Security control: id-token-duplicate-claim
            if members.insert(name, value).is_some() {
                return Err(A::Error::custom("duplicate JSON key"));
            }
        }
        Ok(Value::Object(members))
    }
}
