//! The admin operation that retags or promotes an image, and the wording of its results and errors.

use boxed::boxed;
use consensus::Origin;
use domain::{Reference, Tag};
use health::images::image_name;
use health::units::count;
use registry::WriteFault;
use registry::manifest::PutError;
use registry::retag::{self, Report, Request};
use state::Resource;
use state::outcome::{GateCause, InvalidCommand, LimitKind, Refusal, RemoteRefusal};
use state::rows::Actions;

use crate::Write;
use crate::error::{Error, ErrorKind};
use crate::parse::{parse_repository, parse_tag};
use crate::policies::preview;
use crate::runner::{CliCommand, Context, Mutation, Operation, Plan, WarningCode, non_empty};
use crate::types::{RetagImageRequest, RetagImageResponse};

const CLIENT_HINT: &str = "pull the image with a registry client, and push it to the target";
const REPEAT_HINT: &str = "the tag is unchanged; repeat the request, which skips what was already copied";

fn parse(request: &RetagImageRequest) -> Result<Request, Error> {
    let RetagImageRequest { repository, reference, tag, target_repository, dry_run: _ } = request;
    Ok(Request {
        source: parse_repository(repository)?,
        reference: Reference::parse(reference).map_err(|error| Error::invalid(error, "use a tag or a full digest"))?,
        target: parse_repository(non_empty(target_repository).unwrap_or(repository))?,
        tag: parse_tag(tag)?,
    })
}

/// `apply` checks the permissions again, and also the tag globs of the grants.
#[boxed]
impl Mutation<RetagImageResponse> for RetagImageRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        let Request { source, target, .. } = &parse(self)?;
        caller.visible_repository(source.as_str())?;
        // An account's role allows no pulls or pushes, so it must not move content to where others can pull it.
        if (source == target || caller.viewer().is_operator()) && caller.may(Operation::RetagImage) {
            return Ok(());
        }
        let hint = "ask an admin of the namespace for a grant";
        // Security control: promotion-source-permission
        if !caller.viewer().permissions(source).actions.pull {
            return Err(caller.denied(format!("this needs the `pull` permission on `{source}`"), hint));
        }
        if !caller.viewer().permissions(target).actions.push {
            return Err(caller.denied(format!("this needs the `push` permission on `{target}`"), hint));
        }
        Ok(())
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        parse(self).ok().map(|request| Resource::Tag(request.target, request.tag))
    }

    async fn plan(&self, context: &Context) -> Result<Plan<RetagImageResponse>, Error> {
        let request = parse(self)?;
        let refreshed = fetch_for_gates(context, &request).await?;
        let context = refreshed.as_ref().unwrap_or(context);
        context.existing_repository(&self.repository)?;
        let command = CliCommand::new("tags copy").arg(image_name(&self.repository, &self.reference));
        let plan = Plan::with_sentence(String::new(), command.arg(format!("{}:{}", request.target, request.tag)));
        Ok(plan.deleting(&preview::of_retag(context, request).await?).returning(RetagImageResponse::default()))
    }

    async fn commit(&self, write: &Write, plan: &mut Plan<RetagImageResponse>) -> Result<u64, Error> {
        let request = parse(self)?;
        let origin = write.origin();
        // Security control: promotion-uses-grants
        let uses_role = origin.uses_role && request.source == request.target;
        let report = write.services().registry.manifests().retag(&request, &Origin { uses_role, ..origin }).await;
        let report = report.map_err(|error| match explain(write, &request, &error) {
            // A retry would undo the push that the request lost against.
            error if write.should_retry(&error) => Error { kind: ErrorKind::FailedPrecondition, ..error },
            error => write.explain_denial(&request.target, Actions::PUSH, error),
        })?;
        let response = describe(&request, &report, write.is_dry_run());
        let change = &mut plan.change;
        change.changed = response.changed;
        change.created = report.previous.is_none();
        change.summary.subject.clone_from(&response.summary);
        change.warn(WarningCode::NoEffect, &response.warnings);
        change.result =
            RetagImageResponse { warnings: change.warnings.iter().map(ToString::to_string).collect(), ..response };
        Ok(report.revision.0)
    }
}

/// Has a cache or a cut-over fetch what gates need of the source image. Returns a context that includes it.
async fn fetch_for_gates(context: &Context, request: &Request) -> Result<Option<Context>, Error> {
    let services = context.services();
    let is_gated = services.gates.covers(&request.source) || services.gates.covers(&request.target);
    let source = services.cache.sources().resolve(&request.source)?;
    let Some(source) = source.filter(|_| is_gated) else { return Ok(None) };
    // A stored tag is not refreshed, because the caller may have tested the image that it names.
    let stored = match &request.reference {
        Reference::Tag(tag) => context.view().tag(&request.source, tag)?.map(|row| Reference::Digest(row.digest)),
        Reference::Digest(_) => None,
    };
    let manifest = services.cache.resolve(&request.source, stored.as_ref().unwrap_or(&request.reference)).await?;
    services.cache.prepare_promotion(&source, manifest.digest).await?;
    context.refreshed().map(Some)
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

fn explain(context: &Context, request: &Request, error: &retag::Error) -> Error {
    let cause = match error {
        retag::Error::UnknownImage => Error::not_found(error, "check the repository's list of tags"),
        retag::Error::ReservedTag => Error::precondition(error, "promote the signed image, which copies such tags"),
        retag::Error::TooLarge { .. } | retag::Error::Confined => Error::precondition(error, CLIENT_HINT),
        retag::Error::Corrupt(_) | retag::Error::Read(_) => Error::unavailable(error, "retry, or use another region"),
        retag::Error::Refused { refusal, tag } => explain_refusal(context, request, refusal, tag.as_ref()),
        retag::Error::Put(PutError::Write(WriteFault::OutcomeUnknown | WriteFault::NotYetDurable { .. })) => {
            return Error::new(ErrorKind::OutcomeUnknown, error, "repeat the request, which is safe");
        }
        retag::Error::Put(PutError::Invalid(_)) => Error::precondition(error, "build and push the image again"),
        retag::Error::Put(cause) => Error::unavailable(cause, REPEAT_HINT).or_without_cli(cause.without_cli()),
        retag::Error::Unfinished => Error::unavailable(error, REPEAT_HINT),
    };
    let image = image_name(request.source.as_str(), &request.reference.to_string());
    let describe = |cause: &str| format!("cannot tag {image} as {}:{}: {cause}", request.target, request.tag);
    let without_cli = cause.message_without_cli.as_deref().map(describe);
    Error { message: describe(&cause.message), ..cause }.or_without_cli(without_cli)
}

fn explain_refusal(context: &Context, request: &Request, refusal: &Refusal, tag: Option<&Tag>) -> Error {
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
        (Refusal::Gated(denial), _) if matches!(denial.reasons.first(), Some((_, GateCause::Unsigned { .. }))) => {
            Error::precondition(denial.causes(), format!("sign the image in `{source}`, then retry"))
        }
        // The quota's usage may include repositories that the caller cannot see.
        (Refusal::QuotaExceeded { prefix, resource, .. }, _) => {
            let advice = context.visibility().quota_advice(context.view(), refusal);
            Error::precondition(format!("it would exceed the quota for {resource} of `{prefix}`"), advice)
        }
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
