//! Refuses a change whose path names several things, because the slashes in a name need not be encoded.

use admin::Error;
use admin::runner::Context;
use admin::types::values::Resource;
use domain::Tag;

use crate::route::Route;
use crate::router::{self, Match, ROUTES};

/// Only what the caller may see counts, so that a refusal reveals nothing.
pub(crate) async fn check(context: &Context, route: &Route, path: &str) -> Result<(), Error> {
    // A client that encodes anything also encodes the slashes in a name.
    if route.method.is_safe() || path.contains('%') {
        return Ok(());
    }
    if let Some(reading) = router::capture(&route.path, path) {
        check_grantee(context, &reading)?;
    }
    let readings = visible_readings(context, route, path);
    if readings.len() < 2 {
        return Ok(());
    }
    context.try_catch_up().await;
    let context = context.refreshed()?;
    let mut choices = Vec::new();
    for (route, reading) in &readings {
        if exists(&context, reading)? {
            choices.push(format!("`{}` to {}", unambiguous_path(reading), route.summary.to_lowercase()));
        }
    }
    // Security control: ambiguous-path
    if choices.len() > 1 {
        let hint = format!("use {}", choices.join(", or "));
        return Err(Error::precondition("nothing was changed, because the path names several things that exist", hint));
    }
    Ok(())
}

/// The routes with this method for which the path names a repository that the caller may see.
fn visible_readings(context: &Context, route: &Route, path: &str) -> Vec<(&'static Route, Match<'static>)> {
    let is_visible = |name: &str| context.visible_repository(name).is_ok();
    let candidates = ROUTES.iter().filter(|other| other.method == route.method);
    let readings = candidates.filter_map(|other| Some((other, router::capture(&other.path, path)?)));
    readings.filter(|(_, reading)| reading.get("repository").is_some_and(is_visible)).collect()
}

fn exists(context: &Context, reading: &Match<'_>) -> Result<bool, Error> {
    let repository = context.visible_repository(reading.get("repository").unwrap_or_default())?;
    Ok(match reading.get("tag").or(reading.get("reference")).map(Tag::parse) {
        Some(Ok(tag)) => context.etag(&Resource::Tag(repository, tag))?.is_some(),
        _ => context.existing_repository(repository.as_str()).is_ok(),
    })
}

/// The end of a grant's prefix could also be the start of an account's name, as in `team/team/ci`.
fn check_grantee(context: &Context, reading: &Match<'_>) -> Result<(), Error> {
    let Some((prefix, grantee)) = reading.get("prefix").zip(reading.get("grantee")) else { return Ok(()) };

    for (at, _) in prefix.match_indices('/') {
        let name = format!("{}/{grantee}", &prefix[at + 1..]);
        if admin::resources::grants::could_be_grantee(context, &name) {
            let message = format!("nothing was changed, because the grantee could be `{grantee}` or `{name}`");
            return Err(Error::precondition(message, "write the slashes in the prefix and the grantee as %2F"));
        }
    }
    Ok(())
}

/// Encodes the slashes in the repository's name or, if it has none, its first character.
fn unambiguous_path(reading: &Match<'_>) -> String {
    let mut path = reading.template.to_owned();
    for (name, value) in &reading.parameters {
        let encoded = match value.split_at_checked(1) {
            Some((first, rest)) if *name == "repository" && !value.contains('/') => {
                format!("%{:02X}{rest}", first.as_bytes()[0])
            }
            _ => value.replace('/', "%2F"),
        };
        path = path.replace(&format!("{{{name}}}"), &encoded);
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reading_has_a_path_of_its_own() {
        let spell = |template| unambiguous_path(&router::capture(template, "/r/shop/images/base").unwrap());
        assert_eq!(spell("/r/{repository}"), "/r/shop%2Fimages%2Fbase");
        assert_eq!(spell("/r/{repository}/images/{reference}"), "/r/%73hop/images/base");
    }
}
