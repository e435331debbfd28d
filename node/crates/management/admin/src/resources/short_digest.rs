//! Completes the short digests in the fields of a request to the API or the console.

use boxed::boxed;
use domain::{ShortDigest, image_name};

use super::inventory::local_name;
use crate::images::short_digest::expand;
use crate::{Context, Error};

/// The fields that can hold a digest, by itself or in the name of an image.
pub const FIELDS: [&str; 5] = ["reference", "digest", "image", "scope", "repository"];

/// The value of one of [`FIELDS`] with its complete digest, or `None` if it has no short one. A digest without a name
/// is looked up in `repository`, the request's field of that name.
#[boxed]
pub async fn complete(context: &Context, value: &str, repository: &str) -> Result<Option<String>, Error> {
    let Some((before, short, after)) = ShortDigest::split(value) else { return Ok(None) };
    let name = before.strip_suffix('@').unwrap_or(repository);
    let (digest, _) = expand(context, image_name::split(local_name(context, name)?).0, short).await?;
    Ok(Some(format!("{before}{digest}{after}")))
}
