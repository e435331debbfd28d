//! Finds the complete digest that a short one stands for. The CLI, the API and the console all ask here, before they
//! run an operation, so operations take only complete digests.

use std::collections::BTreeSet;

use boxed::boxed;
use domain::{Digest, Reference, RepositoryName, ShortDigest};
use itertools::Itertools as _;

use crate::runner::Access;
use crate::types::{ExpandDigestRequest, ExpandDigestResponse};
use crate::{Context, Error, Operation};

/// The candidates that an error names.
const NAMED_MAX: usize = 5;

#[boxed]
pub async fn serve(context: &Context, request: ExpandDigestRequest) -> Result<ExpandDigestResponse, Error> {
    let invalid = || Error::invalid("this is not a short digest", "pass one such as sha256:5d41402abc4b");
    let short = ShortDigest::parse(&request.digest).ok_or_else(invalid)?;
    Ok(ExpandDigestResponse { digest: expand(context, &request.repository, short).await?.to_string() })
}

/// Searches the manifests, layers and trash of `repository`, or of all visible repositories if it is empty, and the
/// blocks.
#[boxed]
pub async fn expand(context: &Context, repository: &str, short: ShortDigest) -> Result<Digest, Error> {
    if repository.is_empty() && !context.viewer().is_operator() {
        // This reads every visible repository.
        Access::AccountOrOpen.check(context)?;
    }
    // Another region may just have received the image.
    context.try_catch_up().await;
    let repository = repository.to_owned();
    let read = move |context: &Context| select(&short, &repository, &find_matches(context, &repository, &short)?);
    context.refreshed()?.blocking(read).await
}

fn select(short: &ShortDigest, repository: &str, matches: &BTreeSet<Digest>) -> Result<Digest, Error> {
    let scope = if repository.is_empty() { String::new() } else { format!(" in `{repository}`") };
    match matches.iter().at_most_one() {
        Ok(Some(digest)) => Ok(*digest),
        Ok(None) => {
            let hint = "check it, or use the complete digest, which `--json` prints";
            Err(Error::not_found(format!("no digest{scope} starts with `{short}`"), hint))
        }
        Err(_) => {
            let hint = format!("use one of {}", matches.iter().take(NAMED_MAX).join(", "));
            Err(Error::precondition(format!("{} digests{scope} start with `{short}`", matches.len()), hint))
        }
    }
}

fn find_matches(context: &Context, repository: &str, short: &ShortDigest) -> Result<BTreeSet<Digest>, Error> {
    let view = context.view();
    let repositories = match repository {
        "" => visible_repositories(context)?,
        name => BTreeSet::from([context.visible_repository(name)?]),
    };
    let mut matches = BTreeSet::new();
    for name in &repositories {
        for digest in view.digests_starting_with(name, short)? {
            if is_known(context, name, digest)? {
                matches.insert(digest);
            }
        }
    }
    if context.may(Operation::ListBlocks) {
        let blocked = view.blocks()?.into_iter().map(|((digest, _), _)| digest);
        matches.extend(blocked.filter(|digest| short.is_start_of(digest)));
    }
    Ok(matches)
}

/// Includes the deleted repositories that have trash.
fn visible_repositories(context: &Context) -> Result<BTreeSet<RepositoryName>, Error> {
    let view = context.view();
    let mut names = Vec::new();
    for prefix in context.visibility().prefixes_within("") {
        let mut last: Option<RepositoryName> = None;
        while let Some(name) = view.next_repository_under(prefix, last.as_ref().map(RepositoryName::as_str))? {
            names.push(name.clone());
            last = Some(name);
        }
        names.extend(view.trash_usage_under(prefix)?.into_iter().map(|(name, _)| name));
    }
    Ok(names.into_iter().filter(|name| context.visibility().includes(name)).collect())
}

/// False for a blob that a manifest only names, and for the trash of an earlier repository of that name.
fn is_known(context: &Context, name: &RepositoryName, digest: Digest) -> Result<bool, Error> {
    let view = context.view();
    if view.manifest(name, &digest)?.is_some() || view.contains_blob(name, &digest)? {
        return Ok(true);
    }
    let Some((_, deletion)) = view.deletion_of(name, &Reference::Digest(digest))? else { return Ok(false) };
    Ok(context.visibility().includes_at(view, name, deletion.revision)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    #[test]
    fn short_digest_must_match_exactly_one_digest() {
        let short = ShortDigest::parse("sha256:01010101").unwrap();
        let first = Digest::Sha256([1; 32]);
        let second = Digest::parse(&format!("{short}{}", "2".repeat(56))).unwrap();
        assert_eq!(select(&short, "app", &[first].into()).unwrap(), first);
        assert_eq!(select(&short, "app", &[].into()).unwrap_err().kind, ErrorKind::NotFound);
        let ambiguous = select(&short, "app", &[first, second].into()).unwrap_err();
        assert_eq!(ambiguous.kind, ErrorKind::FailedPrecondition);
        assert_eq!(ambiguous.hint(), format!("use one of {first}, {second}"));
    }
}
