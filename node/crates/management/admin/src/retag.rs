//! The admin operation that retags or promotes an image, and the wording of its results and errors.

use boxed::boxed;
use consensus::{Origin, ReadConsistency};
use domain::{Reference, Tag};
use health::images::image_name;
use health::units::count;
use registry::WriteFault;
use registry::manifest::PutError;
use registry::retag::{self, Report, Request};
use state::outcome::{InvalidCommand, LimitKind, Refusal, RemoteRefusal};

use crate::error::{Error, ErrorKind};
use crate::parse::{parse_repository, parse_tag};
use crate::phase::Services;
use crate::types::{RetagImageRequest, RetagImageResponse};

const CLIENT_HINT: &str = "pull the image with a registry client, and push it to the target";
const REPEAT_HINT: &str = "the tag is unchanged; repeat the request, which skips what was already copied";

/// For a registry account, the caller must have checked the permission to pull from the source.
#[boxed]
pub async fn retag(
    services: &Services,
    origin: Origin,
    request: RetagImageRequest,
) -> Result<RetagImageResponse, Error> {
    let RetagImageRequest { repository, reference, tag, target_repository, dry_run } = request;
    let origin = Origin { is_dry_run: origin.is_dry_run || dry_run, ..origin };
    let request = Request {
        source: parse_repository(&repository)?,
        reference: Reference::parse(&reference).map_err(|error| Error::invalid(error, "use a tag or a full digest"))?,
        target: parse_repository(if target_repository.is_empty() { &repository } else { &target_repository })?,
        tag: parse_tag(&tag)?,
    };
    // A dry run reads the local state. The management API has already tried to bring that up to date.
    if origin.is_dry_run && state::access::client_name(&origin.actor).is_none() {
        services.metadata.view(ReadConsistency::Pull, None).await?;
    }
    match services.registry.manifests().retag(&request, &origin).await {
        Ok(report) => Ok(describe(&request, &report, origin.is_dry_run)),
        Err(error) => Err(explain(&request, &error)),
    }
}

fn describe(request: &Request, report: &Report, is_dry_run: bool) -> RetagImageResponse {
    let Request { source, target, tag, .. } = request;
    let digest = report.digest.to_string();
    let previous = report.previous.map(|previous| previous.to_string());
    let is_moved = report.previous != Some(report.digest);
    let is_copied = report.manifests + report.blobs > 0 || !report.attached_tags.is_empty();
    let points = match (is_moved, is_dry_run) {
        (false, _) => "already points",
        (true, true) => "would point",
        (true, false) => "now points",
    };
    let mut summary = format!("`{target}:{tag}` {points} to {digest:.19}");
    summary.extend(previous.iter().filter(|_| is_moved).map(|previous| format!(" instead of {previous:.19}")));
    summary.push('.');
    if is_copied {
        let copied = if is_dry_run { "Would copy" } else { "Copied" };
        let manifests = count(report.manifests, "manifest");
        let blobs = count(report.blobs, "blob");
        summary += &match report.attached_tags.len() as u64 {
            0 => format!(" {copied} {manifests} and {blobs} from `{source}`."),
            tags => format!(" {copied} {manifests}, {blobs} and {} from `{source}`.", count(tags, "signature tag")),
        };
    }
    let warn = |tag: &Tag| {
        format!(
            "`{tag}` is not copied, because it would replace other signatures or attestations in `{target}`; sign or \
             attest the image there again"
        )
    };
    RetagImageResponse {
        revision: report.revision.0,
        repository: target.to_string(),
        tag: tag.to_string(),
        digest,
        previous_digest: previous,
        changed: is_moved || is_copied,
        dry_run: is_dry_run,
        manifests: report.manifests,
        blobs: report.blobs,
        attached_tags: report.attached_tags.iter().map(ToString::to_string).collect(),
        summary,
        warnings: report.conflicts.iter().map(warn).collect(),
    }
}

fn explain(request: &Request, error: &retag::Error) -> Error {
    let cause = match error {
        retag::Error::UnknownImage => Error::new(ErrorKind::NotFound, error, "check the repository's list of tags"),
        retag::Error::ReservedTag => Error::precondition(error, "promote the signed image, which copies such tags"),
        retag::Error::TooLarge { .. } | retag::Error::Confined => Error::precondition(error, CLIENT_HINT),
        retag::Error::Corrupt(_) | retag::Error::Read(_) => Error::unavailable(error, "retry, or use another region"),
        retag::Error::Refused { refusal, tag } => explain_refusal(request, refusal, tag.as_ref()),
        retag::Error::Put(PutError::Write(WriteFault::OutcomeUnknown | WriteFault::NotYetDurable { .. })) => {
            return Error::new(ErrorKind::OutcomeUnknown, error, "repeat the request, which is safe");
        }
        retag::Error::Put(PutError::Invalid(_)) => Error::precondition(error, "build and push the image again"),
        retag::Error::Put(_) | retag::Error::Unfinished => Error::unavailable(error, REPEAT_HINT),
    };
    let image = image_name(request.source.as_str(), &request.reference.to_string());
    Error { message: format!("cannot tag {image} as {}:{}: {}", request.target, request.tag, cause.message), ..cause }
}

fn explain_refusal(request: &Request, refusal: &Refusal, tag: Option<&Tag>) -> Error {
    let Request { source, target, .. } = request;
    match (refusal, tag) {
        (Refusal::Denied, Some(tag)) => {
            let hint = "ask an admin of the namespace for a grant that matches this tag";
            Error::new(ErrorKind::PermissionDenied, format!("you may not push the tag `{tag}` to `{target}`"), hint)
        }
        (Refusal::Denied, None) => {
            let message = format!("this needs `pull` on `{source}` and `push` on `{target}`");
            Error::new(ErrorKind::PermissionDenied, message, "ask an admin of the namespace for access")
        }
        (Refusal::Precondition { .. }, _) => {
            let hint = "check the tag's history before you repeat the request";
            Error::new(ErrorKind::PreconditionFailed, "a tag of the target was changed concurrently", hint)
        }
        (Refusal::Immutable { .. }, _) => Error::precondition(refusal, "choose another tag"),
        // The quota's usage may include repositories that the caller cannot see.
        (Refusal::QuotaExceeded { prefix, resource, .. }, _) => Error::precondition(
            format!("it would exceed the quota for {resource} of `{prefix}`"),
            "delete other images, or ask an operator for a larger quota",
        ),
        (Refusal::UnknownDigests { digests }, _) => Error::precondition(
            format!("it is incomplete, and lacks {}", count(digests.len() as u64, "part")),
            "push or restore the missing parts; in a cache, first pull every platform",
        ),
        (Refusal::SizeMismatch { .. }, _) => Error::precondition(refusal, "build and push the image again"),
        (Refusal::Invalid(InvalidCommand::TooMany { kind: LimitKind::TagsPerManifest, .. }), _) => {
            Error::precondition(refusal, "delete some tags of the image, then retry")
        }
        (Refusal::Remote(RemoteRefusal::Schema1 { .. }), _) => {
            Error::precondition(refusal, "build the image again with a current tool")
        }
        (Refusal::Remote(_), _) => Error::precondition(refusal, "choose a repository that accepts pushes"),
        _ => refusal.clone().into(),
    }
}
