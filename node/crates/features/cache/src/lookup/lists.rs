//! Downloads a source's complete tag list or referrers list, within a size limit.

use std::time::Duration;

use domain::units::format_size;
use domain::{Digest, Tag};
use state::rows::Referrer;
use upstream::{Descriptor, ErrorKind};

use crate::answer::{Found, LIST_BYTES_MAX, tag_bytes};
use crate::health::{Failure, wait_for_rate_limit};
use crate::source::Source;

/// Registries sort and paginate differently, so their pages cannot be passed on. Invalid tags are left out.
pub(super) async fn tags(source: &Source) -> Result<Found, Failure> {
    let mut pages = source.client()?.tags(&source.remote_name);
    let read = async {
        let (mut tags, mut bytes) = (Vec::new(), 0);
        loop {
            let page = match pages.next().await {
                Ok(Some(page)) => page,
                Ok(None) => return Ok(tags),
                Err(error) => {
                    // The pages that were read are worth a longer wait. The lookup's deadline ends it.
                    let is_limited = bytes > 0 && error.kind == ErrorKind::RateLimited;
                    if is_limited && wait_for_rate_limit(error.retry_after.or(Some(Duration::ZERO))).await {
                        continue;
                    }
                    return Err(error);
                }
            };
            bytes += page.iter().map(|name| tag_bytes(name)).sum::<usize>();
            check_size(bytes)?;
            tags.extend(page.iter().filter_map(|name| Tag::parse(name).ok()));
        }
    };
    let Some(mut tags) = source.observe(Box::pin(read).await)? else { return Ok(Found::Missing) };
    let sort = move || {
        tags.sort();
        tags.dedup();
        Found::Tags(tags.into())
    };
    runtime::spawn_blocking(sort).await.map_err(Failure::other)
}

/// A failure beside the list means that the list may be incomplete.
pub(super) async fn referrers(source: &Source, subject: &Digest) -> Result<(Found, Option<Failure>), Failure> {
    let listed = Box::pin(source.client()?.referrers_best_effort(&source.remote_name, subject)).await;
    let (listed, error) = source.observe(listed)?.unwrap_or_default();
    let mut rows: Vec<Referrer> = listed.into_iter().map(to_row).collect();
    rows.sort_by_key(|row| row.digest);
    rows.dedup_by_key(|row| row.digest);
    let found = Found::Referrers(rows.into());
    check_size(found.bytes()).map_err(|error| source.record_failure(&error))?;
    Ok((found, error.map(Failure::other)))
}

fn to_row(descriptor: Descriptor) -> Referrer {
    let Descriptor { digest, media_type, size, artifact_type, annotations } = descriptor;
    let annotations = annotations.filter(serde_json::Value::is_object).map(|value| value.to_string());
    Referrer { digest, media_type, size, artifact_type, annotations }
}

fn check_size(bytes: usize) -> Result<(), upstream::Error> {
    if bytes <= LIST_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the list exceeds {}; request it from that registry", format_size(LIST_BYTES_MAX as u64));
    Err(upstream::Error::new(ErrorKind::Invalid, message).into_permanent())
}
