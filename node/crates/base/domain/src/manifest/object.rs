//! Strict deserialization of JSON objects, so that all clients see the same fields.
//!
//! JSON parsers differ. Go's matches `Layers` to `layers` and keeps the last duplicate, while others match only the
//! exact key. [`Object`] therefore accepts each known field once, under its exact key, and rejects keys that differ
//! only in case. It takes the field names from the struct being deserialized.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::StrDeserializer;
use serde::de::{DeserializeSeed, Deserializer, Error, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};

/// Deserializes `T` from a JSON object only. A derived implementation would also accept an array of field values, which
/// no other manifest parser does.
pub(super) struct Object<T>(pub(super) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor(PhantomData))
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = Object<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<Object<T>, A::Error> {
        T::deserialize(StructDeserializer(members)).map(Object)
    }
}

/// Captures the field names of the struct being deserialized.
struct StructDeserializer<A>(A);

impl<'de, A: MapAccess<'de>> Deserializer<'de> for StructDeserializer<A> {
    type Error = A::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        visitor.visit_map(ExactKeyMap { members: self.0, fields })
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, A::Error> {
        Err(A::Error::custom("only structs can be deserialized as strict objects"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct
        seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// Rejects keys that differ from one of `fields` only in case.
struct ExactKeyMap<A> {
    members: A,
    fields: &'static [&'static str],
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for ExactKeyMap<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        self.members.next_key_seed(KeySeed { seed, fields: self.fields })
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.members.next_value_seed(seed)
    }
}

/// Validates a key before passing it to the struct's visitor.
struct KeySeed<K> {
    seed: K,
    fields: &'static [&'static str],
}

impl<'de, K: DeserializeSeed<'de>> DeserializeSeed<'de> for KeySeed<K> {
    type Value = K::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<K::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de, K: DeserializeSeed<'de>> Visitor<'de> for KeySeed<K> {
    type Value = K::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<K::Value, E> {
        if let Some(field) = self.fields.iter().find(|field| **field != key && matches_ignoring_case(key, field)) {
            return Err(E::custom(format_args!(
                "`{key}` must be written `{field}`, because some clients match keys case-insensitively"
            )));
        }
        let key: StrDeserializer<'_, E> = key.into_deserializer();
        self.seed.deserialize(key)
    }
}

/// True if a case-insensitive parser matches `key` to the ASCII name `field`.
///
/// Go's `encoding/json` uses Unicode case folding. Two non-ASCII letters fold to ASCII: the long s and the Kelvin sign.
fn matches_ignoring_case(key: &str, field: &str) -> bool {
    let fold = |letter: char| match letter {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        other => other.to_ascii_lowercase(),
    };
    key.chars().map(fold).eq(field.chars().map(fold))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Deserialize, PartialEq)]
    #[serde(rename_all = "camelCase")]
    struct Record {
        links: Option<u8>,
        os_version: Option<u8>,
    }

    fn read(text: &str) -> Result<Record, String> {
        serde_json::from_str::<Object<Record>>(text).map(|Object(record)| record).map_err(|error| error.to_string())
    }

    #[test]
    fn rejects_miscased_keys_and_ignores_unknown_keys() {
        let record = Record { links: Some(1), os_version: None };
        assert_eq!(read(r#"{"links":1,"link":2,"linkss":3,"lınks":4,"":5}"#), Ok(record));
        for key in
            ["Links", "LINKS", "lin\u{212a}s", "link\u{17f}", r"\u004cinks", r"lin\u212as", "osversion", "OsVersion"]
        {
            for text in [format!(r#"{{"links":1,"{key}":2}}"#), format!(r#"{{"{key}":2}}"#)] {
                let error = read(&text).expect_err(&text);
                assert!(error.contains("must be written `"), "{error}");
            }
        }
    }

    #[test]
    fn rejects_non_objects_and_duplicate_keys() {
        for text in ["[1,2]", "null", r#"{"links":1,"links":1}"#, r#"{"links":1,"l\u0069nks":1}"#, r#"{"\ud800":1}"#] {
            assert!(read(text).is_err(), "{text}");
        }
    }
}
