//! Serde types for manifests and indexes. They list every known field, including those that only clients use, so that
//! all keys are validated. Large values are borrowed from the body.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use serde::Deserialize;
use serde::de::{Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::object::Object;
use crate::limits::MANIFEST_CHILDREN_MAX;
use crate::{Digest, digest};

/// A manifest or an index; Docker's schema 1 has `fsLayers`.
///
/// Source: OCI image-spec "manifest" and "image-index".
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Document<'b> {
    pub(super) schema_version: Option<SchemaVersion>,
    #[serde(borrow)]
    pub(super) media_type: Option<Text<'b>>,
    #[serde(borrow)]
    pub(super) artifact_type: Option<Text<'b>>,
    #[serde(borrow)]
    pub(super) config: Option<Object<Descriptor<'b>>>,
    #[serde(borrow, default)]
    pub(super) layers: BoundedList<Object<Descriptor<'b>>>,
    #[serde(borrow, default)]
    pub(super) manifests: BoundedList<Object<Descriptor<'b>>>,
    pub(super) fs_layers: Option<IgnoredAny>,
    #[serde(borrow)]
    pub(super) subject: Option<Object<Descriptor<'b>>>,
    #[serde(borrow, default)]
    pub(super) annotations: Annotations<'b>,
}

/// A descriptor. Source: OCI image-spec "descriptor".
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Descriptor<'b> {
    #[serde(borrow)]
    pub(super) media_type: Option<Text<'b>>,
    pub(super) digest: DigestField,
    pub(super) size: u64,
    #[serde(default)]
    pub(super) urls: BoundedList<IgnoredAny>,
    #[serde(borrow)]
    pub(super) artifact_type: Option<Text<'b>>,
    #[serde(borrow, default)]
    pub(super) annotations: Annotations<'b>,
    #[serde(rename = "data")]
    _data: Option<IgnoredAny>,
    #[serde(rename = "platform")]
    _platform: Option<Object<Platform>>,
}

/// The platform by which clients select an index entry (OCI image-spec "image-index"). `features` is a Docker
/// extension.
#[derive(Deserialize)]
#[expect(dead_code, reason = "the fields are listed only so that their keys are validated")]
struct Platform {
    architecture: Option<IgnoredAny>,
    os: Option<IgnoredAny>,
    #[serde(rename = "os.version")]
    os_version: Option<IgnoredAny>,
    #[serde(rename = "os.features")]
    os_features: Option<IgnoredAny>,
    variant: Option<IgnoredAny>,
    features: Option<IgnoredAny>,
}

/// A string that is copied only if it contains escapes.
#[derive(Deserialize)]
pub(super) struct Text<'b>(#[serde(borrow)] pub(super) Cow<'b, str>);

/// Defers a digest error, so that it is reported separately from JSON errors.
pub(super) struct DigestField(pub(super) Result<Digest, digest::Error>);

impl<'de> Deserialize<'de> for DigestField {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Text::deserialize(deserializer).map(|Text(text)| DigestField(Digest::parse(&text)))
    }
}

/// The raw JSON of an annotations object. `None` if it is absent or empty.
#[derive(Default)]
pub(super) struct Annotations<'b>(pub(super) Option<&'b str>);

impl<'de: 'b, 'b> Deserialize<'de> for Annotations<'b> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Some(raw) = Option::<&'b RawValue>::deserialize(deserializer)? else { return Ok(Annotations(None)) };
        match serde_json::Deserializer::from_str(raw.get()).deserialize_map(StringMapVisitor) {
            Ok(0) => Ok(Annotations(None)),
            Ok(_) => Ok(Annotations(Some(raw.get()))),
            // Drop the inner error, because its position is relative to the annotations.
            Err(_) => Err(Error::custom("annotations must be an object with string values")),
        }
    }
}

/// Validates an object with string values and counts its entries.
struct StringMapVisitor;

impl<'de> Visitor<'de> for StringMapVisitor {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with string values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<usize, A::Error> {
        let mut count = 0;
        while members.next_entry::<IgnoredString, IgnoredString>()?.is_some() {
            count += 1;
        }
        Ok(count)
    }
}

/// A string that is validated and discarded.
struct IgnoredString;

impl<'de> Deserialize<'de> for IgnoredString {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(IgnoredString)
    }
}

impl Visitor<'_> for IgnoredString {
    type Value = IgnoredString;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<IgnoredString, E> {
        Ok(IgnoredString)
    }
}

/// A `schemaVersion`, or a description of the invalid value. The value is discarded because it may be as large as the
/// body.
pub(super) struct SchemaVersion(pub(super) Result<u64, &'static str>);

impl<'de> Deserialize<'de> for SchemaVersion {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SchemaVersionVisitor)
    }
}

struct SchemaVersionVisitor;

impl<'de> Visitor<'de> for SchemaVersionVisitor {
    type Value = SchemaVersion;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a schema version")
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<SchemaVersion, E> {
        Ok(SchemaVersion(Ok(number)))
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<SchemaVersion, E> {
        Ok(SchemaVersion(Err("a negative number")))
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<SchemaVersion, E> {
        Ok(SchemaVersion(Err("a fraction or a large number")))
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<SchemaVersion, E> {
        Ok(SchemaVersion(Err("true or false")))
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<SchemaVersion, E> {
        Ok(SchemaVersion(Err("a string")))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<SchemaVersion, A::Error> {
        while elements.next_element::<IgnoredAny>()?.is_some() {}
        Ok(SchemaVersion(Err("an array")))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<SchemaVersion, A::Error> {
        while members.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(SchemaVersion(Err("an object")))
    }
}

/// An array of at most [`MANIFEST_CHILDREN_MAX`] elements. `null` counts as present, because Go serializes empty slices
/// that way.
pub(super) struct BoundedList<T> {
    pub(super) present: bool,
    pub(super) items: Vec<T>,
    /// The number of elements beyond the limit, which were discarded. The caller must refuse such a list.
    pub(super) excess: u32,
}

impl<T> Default for BoundedList<T> {
    fn default() -> Self {
        BoundedList { present: false, items: Vec::new(), excess: 0 }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for BoundedList<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ListVisitor(PhantomData))
    }
}

struct ListVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ListVisitor<T> {
    type Value = BoundedList<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an array of at most {MANIFEST_CHILDREN_MAX} elements")
    }

    fn visit_unit<E: Error>(self) -> Result<BoundedList<T>, E> {
        Ok(BoundedList { present: true, items: Vec::new(), excess: 0 })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<BoundedList<T>, A::Error> {
        let mut items = Vec::new();
        let mut excess = 0_u32;
        while let Some(item) = elements.next_element()? {
            if items.len() < MANIFEST_CHILDREN_MAX {
                items.push(item);
            } else {
                excess = excess.saturating_add(1);
            }
        }
        Ok(BoundedList { present: true, items, excess })
    }
}
