//! The protobuf methods that an operator's key calls on the peer port, and an account on the registry's port.
//!
//! The `node` crate has the other methods, which need an operator's key.

mod batch;
mod changes;
mod scoped;

use std::sync::Arc;

use boxed::boxed;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use prost::Message;
use tonic::Code;

use crate::accounts::{rate_limits, roles, sso};
use crate::activity::events;
use crate::images::{deployments, image, short_digest, tags, trash};
use crate::omitted::Partial;
use crate::phase::{Phase, PhaseCell};
use crate::policies::{policy, preview, retention};
use crate::registries::export::Options;
use crate::registries::{remotes, sites};
use crate::resources::namespaces::{NamespaceName, overview};
use crate::resources::{self, inventory};
use crate::runner::{Access, Consent, Intent};
use crate::supply_chain::{blocks, derived, gates, scan, signers};
use crate::{Context, Error, ErrorKind, Operation, types};

/// What `cluster-cli` expects of a change.
const CLI_INTENT: Intent =
    Intent { always_commit: true, skip_preview: true, skip_password_warning: true, fall_back_to_team_policy: true };

const RUN_CHANGE: &str = "RunChange";
const BATCH: &str = "Batch";

/// Takes an encoded request, and returns the encoded response.
type Query = fn(Context, Bytes) -> BoxFuture<'static, Result<Vec<u8>, Error>>;

macro_rules! access {
    (Role $method:ident) => {
        Access::Role(Operation::$method)
    };
    (RoleOrTeam $method:ident) => {
        Access::RoleOrTeam(Operation::$method)
    };
    ($other:ident $method:ident) => {
        Access::$other
    };
}

/// Each line has a method and its request, the [`Access`] that an account needs, and the query. Unless that access is a
/// role, the query must limit its response to what the caller may see.
macro_rules! queries {
    (|$context:ident, $request:ident| $($method:ident($input:ident) for $access:ident => $query:expr;)*) => {
        #[allow(unused_variables, reason = "some requests have no fields")]
        fn find_query(method: &str) -> Option<(Access, Query)> {
            match method {
                $(stringify!($method) => {
                    let query: Query = |$context, bytes| Box::pin(async move {
                        let $request: types::$input = decode(bytes)?;
                        let response: Result<_, Error> = $query;
                        Ok(response?.encode_to_vec())
                    });
                    Some((access!($access $method), query))
                })*
                _ => None,
            }
        }
    };
}

queries! {
    |context, request|

    DryRun(DryRunRequest) for Anyone => dry_run(context, request).await;
    CheckSetting(CheckSettingRequest) for RoleOrTeam =>
        crate::check_setting::check(context.with_intent(CLI_INTENT), request).await;

    ListRepositories(ListRepositoriesRequest) for Anyone =>
        inventory::repositories(&current(context).await?, request).await;
    ShowRepository(ShowRepositoryRequest) for Anyone => inventory::repository(&current(context).await?, request).await;
    ListTags(ListTagsRequest) for Anyone => inventory::tags(&current(context).await?, request).await;
    ListImages(ListImagesRequest) for Anyone => inventory::images(&current(context).await?, request).await;
    ListDerivedImages(ListDerivedImagesRequest) for Anyone => derived::list(&current(context).await?, request).await;
    ShowImage(ShowImageRequest) for Anyone => scoped::image(&current(context).await?, request).await;
    Search(SearchRequest) for Anyone => inventory::search(&current(context).await?, request).await;
    ExpandDigest(ExpandDigestRequest) for Anyone => short_digest::serve(&context, request).await;
    ShowUsage(ShowUsageRequest) for Anyone => inventory::usage(&current(context).await?, request).await;
    ListUnused(ListUnusedRequest) for Anyone => inventory::unused(&current(context).await?, request).await;
    ImageStatus(ImageStatusRequest) for Anyone => image::status(&context, request).await;
    TagHistory(TagHistoryRequest) for Anyone =>
        if_visible(&context, &request.repository, tags::history(&context, request.clone())).await;
    ListTrash(ListTrashRequest) for Anyone => resources::trash::list(&current(context).await?, request).await;
    ShowTrashOperation(ShowTrashOperationRequest) for Anyone =>
        if_visible(&context, &request.repository, trash::show_operation(&context, request.clone())).await;

    ShowScan(ShowScanRequest) for Anyone => resources::scan::report::get(&current(context).await?, request).await;
    ReadScanSbom(ReadScanSbomRequest) for Anyone => scoped::sbom_part(&current(context).await?, request).await;
    FindImages(FindImagesRequest) for Anyone => resources::scan::find::get(&current(context).await?, request).await;
    ListScanExceptions(ListScanExceptionsRequest) for Anyone =>
        resources::scan::exceptions::list(&current(context).await?, request).await;
    ShowScanDatabase(ShowScanDatabaseRequest) for Role => scan::database::show(context.services()).await;
    ScanStatus(ScanStatusRequest) for Role => scan::status::show(context.services()).await;
    CheckGate(CheckGateRequest) for Anyone => resources::gates::verdict(&current(context).await?, request).await;
    ListGates(ListGatesRequest) for Anyone => gates::settings::list(&current(context).await?, request).await;
    ListGateOverrides(ListGateOverridesRequest) for Role => gates::overrides::list(context.services(), request).await;
    ListBlocks(ListBlocksRequest) for Role => current(context).await?.blocking(|it| blocks::list(it, request)).await;
    ListReporters(ListReportersRequest) for AccountOrOpen =>
        current(context).await?.blocking(|it| deployments::reporters(it, request)).await;
    ListDeployments(ListDeploymentsRequest) for AccountOrOpen =>
        current(context).await?.blocking(|it| deployments::list(it, request)).await;
    ListSigners(ListSignersRequest) for Role => signers::list(context.services(), request).await;

    ShowPolicies(ShowPoliciesRequest) for Account => scoped::policies(&context, request).await;
    PreviewChange(PreviewChangeRequest) for Account => preview_change(context, request).await;
    ListForeignSettings(ListForeignSettingsRequest) for RoleOrTeam =>
        crate::check_setting::list_foreign(&current(context).await?, request).await;
    SurveyPolicy(SurveyPolicyRequest) for Role => policy::dry_run(context.services(), request).await;
    SurveyRetention(SurveyRetentionRequest) for Role => retention::dry_run(context.services(), request).await;
    Removals(RemovalsRequest) for Role => retention::removals(context.services(), request).await;

    ShowAccess(ShowAccessRequest) for Account => context.blocking(|caller| scoped::accounts(caller, request)).await;
    ListApprovedIssuers(ListApprovedIssuersRequest) for RoleOrTeam => Ok(scoped::issuers(&context));
    ListUnapplied(ListUnappliedRequest) for AccountOrOpen =>
        crate::revocation::list_unapplied(context.services(), request).await;
    ListRoles(ListRolesRequest) for Role => roles::show(context.services());
    ListRateLimits(ListRateLimitsRequest) for Role => rate_limits::list(context.services(), request);
    ListSsoIssuers(ListSsoIssuersRequest) for Role => sso::show(context.services());

    Audit(AuditRequest) for RoleOrTeam => scoped::audit_page(&context, request).await;
    ListPulls(ListPullsRequest) for RoleOrTeam => resources::pulls::list(&current(context).await?, request).await;
    ListRefusals(ListRefusalsRequest) for Role => resources::refusals::list(&current(context).await?, request).await;
    Events(EventsRequest) for Anyone => scoped::event_page(&context, request).await;
    ShowWebhooks(ShowWebhooksRequest) for RoleOrTeam => current(context).await?.blocking(events::show).await;

    ShowUpstreams(ShowUpstreamsRequest) for Role => remotes::upstreams(context.services(), request).await;
    ShowImports(ShowImportsRequest) for Role => remotes::imports(context.services(), request).await;
    PlanImport(StartImportRequest) for Role => survey_import(&context, request).await;
    ShowMirrors(ShowMirrorsRequest) for Role => remotes::mirrors(context.services(), request).await;
    ListNamespaces(ListNamespacesRequest) for Account => overview::page(&current(context).await?, request).await;
    ShowNamespace(ShowNamespaceRequest) for Account =>
        overview::get(&current(context).await?, NamespaceName { namespace: request.namespace }).await;
    ListSites(ListSitesRequest) for Role => sites::list(context.services(), request).await;
}

pub fn is_change(method: &str) -> bool {
    [RUN_CHANGE, BATCH].contains(&method) || changes::find(method).is_some()
}

pub fn has_method(method: &str) -> bool {
    is_change(method) || find_query(method).is_some()
}

/// Serves a method with one request and one response. For an operator's key, the listener has checked the role.
#[boxed]
pub async fn call(context: Context, method: &str, request: Bytes) -> Result<Bytes, Error> {
    if method == RUN_CHANGE {
        return run_change(context, decode(request)?).await;
    }
    if method == BATCH {
        return Ok(batch::serve(context, decode(request)?).await?.encode_to_vec().into());
    }
    if let Some(change) = changes::find(method) {
        let may_have_risks = method == "PreviewRollback" || proto::rpc::may_have_risks(method, &request);
        let (response, report) = change(context.with_intent(CLI_INTENT), request).await?;
        debug_assert!(
            may_have_risks || report.change.iter().all(|change| change.risks.is_empty()),
            "`may_have_risks` must list {method}, or the CLI does not ask"
        );
        // Concatenated protobuf messages decode as one.
        return Ok([response, report.encode_to_vec()].concat().into());
    }
    let Some((access, query)) = find_query(method) else {
        let unknown = || Error::not_found(proto::rpc::UNKNOWN_METHOD, "ask an operator to upgrade the registry");
        let role = Operation::from_method(method).ok_or_else(unknown)?.role();
        let hint = format!("ask an owner to run `cluster-cli operator invite NAME --role {role}`");
        return Err(context.denied(format!("this needs an operator's key with the role `{role}`"), &hint));
    };
    if !context.viewer().is_operator() {
        // Security control: rpc-query-access
        access.check(&context)?;
    }
    Ok(query(context, request).await?.into())
}

/// Serves `ClusterStatus` to an account, which has no use for the keys of the nodes.
#[boxed]
pub async fn cluster_status(context: Context) -> Result<Bytes, Error> {
    // Security control: rpc-status-role
    context.authorize(Operation::ClusterStatus)?;
    let report = context.backend().monitor.local_status.lock().clone();
    let local = report.ok_or_else(|| Error::unavailable("this node is starting or stopping", "retry"))?();
    let phase = PhaseCell::default();
    phase.set(Phase::Member(Arc::clone(context.services())));
    let status = crate::cluster::status::cluster_status(&phase, &local).await?;
    Ok(types::ClusterStatusResponse { believed: None, ..status }.encode_to_vec().into())
}

/// Serves `Export` to an account. As in gRPC, each part follows a zero byte and its length.
#[boxed]
pub async fn export(context: Context, request: Bytes) -> Result<BoxStream<'static, Result<Vec<u8>, Error>>, Error> {
    let options = Options::read(stream::iter([decode(request)]).boxed()).await?;
    let parts = resources::export::start(&context, options).await?;
    let frame = |part: types::ExportPart| {
        let message = part.encode_to_vec();
        [&[0][..], &(message.len() as u32).to_be_bytes()[..], &message[..]].concat()
    };
    Ok(parts.map_ok(frame).boxed())
}

fn decode<T: Message + Default>(request: Bytes) -> Result<T, Error> {
    T::decode(request).map_err(|error| Error::invalid(error, ""))
}

/// The context once the state is as current as a pull requires. The API has already caught up for an account.
async fn current(context: Context) -> Result<Context, Error> {
    if context.viewer().is_operator() { context.caught_up().await } else { Ok(context) }
}

/// Runs a query that opens its own view. That may be newer than a revocation, so this checks before and after.
async fn if_visible<T>(
    context: &Context,
    repository: &str,
    query: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    context.visible_repository(repository)?;
    let result = query.await;
    context.refreshed()?.visible_repository(repository).and(result)
}

async fn survey_import(
    context: &Context,
    request: types::StartImportRequest,
) -> Result<types::PlanImportResponse, Error> {
    remotes::imports::survey(context, Partial(request).completed(&context.caught_up().await?)?).await
}

async fn preview_change(
    context: Context,
    mut request: types::PreviewChangeRequest,
) -> Result<types::PreviewChangeResponse, Error> {
    if let Some(add) = request.add_upstream.take() {
        context.authorize(Operation::PreviewChange)?;
        request.add_upstream = Some(Partial(add).completed(&context.caught_up().await?)?);
    }
    preview::current(&context, request).await
}

async fn dry_run(context: Context, request: types::DryRunRequest) -> Result<types::ChangeReport, Error> {
    let unknown = || Error::invalid(format!("the method `{:.100}` has no dry run", request.method), "");
    let change = changes::find(&request.method).ok_or_else(unknown)?;
    Ok(change(context.with_dry_run(true), request.request).await?.1)
}

/// Without enough consent, this responds with the plan. A dry run completes it, and fails if the change would fail.
async fn run_change(context: Context, request: types::RunChangeRequest) -> Result<Bytes, Error> {
    let types::RunChangeRequest { method, request, accepted } = request;
    let unknown = || Error::invalid(format!("the method `{method:.100}` makes no change"), "");
    let change = changes::find(&method).ok_or_else(unknown)?;
    if context.viewer().is_operator() {
        // The listener has checked only the role of this method.
        context.authorize(Operation::from_method(&method).ok_or_else(unknown)?)?;
    }
    let consent = Arc::new(Consent::to(accepted));
    let context = context.with_consent(Arc::clone(&consent));
    let result = call(context.clone(), &method, request.clone()).await;
    if result.is_ok() || consent.is_sufficient() {
        return result;
    }
    let risks = consent.planned();
    let (_, report) = change(context.with_intent(CLI_INTENT).with_dry_run(true), request).await?;
    let plan = types::Change { needs_consent: true, risks, ..report.change.unwrap_or_default() };
    Ok(types::ChangeReport { change: Some(plan) }.encode_to_vec().into())
}

/// The gRPC code, which determines the CLI's exit code.
pub fn status_code(kind: ErrorKind) -> Code {
    match kind {
        ErrorKind::InvalidArgument | ErrorKind::UnknownTarget | ErrorKind::Rejected => Code::InvalidArgument,
        ErrorKind::MethodNotAllowed | ErrorKind::UnsupportedMediaType => Code::InvalidArgument,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::OutOfRange | ErrorKind::TooLarge => Code::OutOfRange,
        ErrorKind::FailedPrecondition | ErrorKind::PreconditionFailed => Code::FailedPrecondition,
        ErrorKind::Unauthenticated => Code::Unauthenticated,
        ErrorKind::PermissionDenied | ErrorKind::CrossSiteRequest => Code::PermissionDenied,
        ErrorKind::ResourceExhausted => Code::ResourceExhausted,
        ErrorKind::Unavailable | ErrorKind::Blocked => Code::Unavailable,
        ErrorKind::OutcomeUnknown => Code::DeadlineExceeded,
        ErrorKind::Aborted => Code::Aborted,
        ErrorKind::Internal => Code::Internal,
    }
}
