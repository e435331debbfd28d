//! Finds the complete digest that a short one stands for. The CLI, the API and the console all ask here, before they
//! run an operation, so operations take only complete digests.

use std::collections::{BTreeMap, BTreeSet};

use boxed::boxed;
use domain::{Digest, Reference, RepositoryName, ShortDigest};
use itertools::Itertools as _;

use crate::runner::Access;
use crate::types::{ExpandDigestRequest, ExpandDigestResponse};
use crate::{Context, Error, Operation};

/// The digests or repositories that an answer names.
const NAMED_MAX: usize = 5;

/// Each digest with the repositories that have it. One that is only blocked has none.
type Matches = BTreeMap<Digest, Vec<RepositoryName>>;

#[boxed]
pub async fn serve(context: &Context, request: ExpandDigestRequest) -> Result<ExpandDigestResponse, Error> {
    let invalid = || Error::invalid("this is not a short digest", "pass one such as sha256:5d41402abc4b");
    let complete = Digest::parse(&request.digest).ok().map(ShortDigest::from);
    let short = complete.or_else(|| ShortDigest::parse(&request.digest)).ok_or_else(invalid)?;
    let (digest, repositories) = expand(context, &request.repository, short).await?;
    let repositories = repositories.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    Ok(ExpandDigestResponse { digest: digest.to_string(), repositories })
}

/// Searches the manifests, layers and trash of `repository`, or of all visible repositories if it is empty, and the
/// blocks. Returns the digest, and the repositories that have it.
#[boxed]
pub async fn expand(
    context: &Context,
    repository: &str,
    short: ShortDigest,
) -> Result<(Digest, Vec<RepositoryName>), Error> {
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

fn select(short: &ShortDigest, repository: &str, matches: &Matches) -> Result<(Digest, Vec<RepositoryName>), Error> {
    let scope = if repository.is_empty() { String::new() } else { format!(" in `{repository}`") };
    match matches.iter().at_most_one() {
        Ok(Some((digest, repositories))) => Ok((*digest, repositories.clone())),
        Ok(None) => {
            let hint = "check it; an image that has been purged needs its complete digest, which `--json` prints";
            Err(Error::not_found(format!("no digest{scope} starts with `{short}`"), hint))
        }
        Err(_) => {
            let hint = format!("use one of {}", matches.keys().take(NAMED_MAX).join(", "));
            Err(Error::precondition(format!("{} digests{scope} start with `{short}`", matches.len()), hint))
        }
    }
}

fn find_matches(context: &Context, repository: &str, short: &ShortDigest) -> Result<Matches, Error> {
    let view = context.view();
    let repositories = match repository {
        "" => visible_repositories(context)?,
        name => BTreeSet::from([context.visible_repository(name)?]),
    };
    let mut matches = Matches::new();
    for name in &repositories {
        for digest in view.digests_starting_with(name, short)? {
            if is_known(context, name, digest)? {
                matches.entry(digest).or_default().push(name.clone());
            }
        }
    }
    if context.may(Operation::ListBlocks) {
        for digest in view.blocked_digests_starting_with(short)? {
            matches.entry(digest).or_default();
        }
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
        let among = |digests: &[Digest]| select(&short, "app", &digests.iter().map(|it| (*it, Vec::new())).collect());
        assert_eq!(among(&[first]).unwrap().0, first);
        assert_eq!(among(&[]).unwrap_err().kind, ErrorKind::NotFound);
        let ambiguous = among(&[first, second]).unwrap_err();
        assert_eq!(ambiguous.kind, ErrorKind::FailedPrecondition);
        assert_eq!(ambiguous.hint(), format!("use one of {first}, {second}"));
    }
}
