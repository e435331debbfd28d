//! Reads JSON documents. A list is parsed one item at a time, because that of a large cluster has gigabytes.

use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Deserializer, Error, Value};

use crate::Images;
use crate::object::{add_item, check_last_page};

#[derive(Deserialize)]
struct List<'a> {
    #[serde(borrow)]
    items: Vec<&'a RawValue>,
    #[serde(default)]
    metadata: Value,
}

pub(crate) fn add_documents(text: &str, images: &mut Images) -> Result<(), String> {
    for document in Deserializer::from_str(text).into_iter::<&RawValue>() {
        let document = document.map_err(describe)?;
        let items = match serde_json::from_str::<Vec<&RawValue>>(document.get()) {
            Ok(items) => items,
            Err(_) => match serde_json::from_str(document.get()) {
                Ok(List { items, metadata }) => check_last_page(&metadata).map(|()| items)?,
                Err(_) => vec![document],
            },
        };
        for item in items {
            add_item(&serde_json::from_str(item.get()).map_err(describe)?, images)?;
        }
    }
    Ok(())
}

#[expect(clippy::needless_pass_by_value, reason = "an argument of `map_err`")]
fn describe(error: Error) -> String {
    format!("the JSON is {}: {error}", if error.is_eof() { "truncated" } else { "not valid" })
}
