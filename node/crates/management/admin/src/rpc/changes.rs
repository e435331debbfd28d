//! The methods that make a change. Each hands its request to the runner.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;

use crate::images::trash::Scope;
use crate::omitted::Partial;
use crate::{Change, Context, Error, types};

/// Takes an encoded request. Returns the encoded response without its field `change`, and that field.
type Method = fn(Context, Bytes) -> BoxFuture<'static, Result<(Vec<u8>, types::ChangeReport), Error>>;

/// Each line has a method and its request, when that is a dry run, the runner's input if it is not the request itself,
/// and the response. The first line names the variables that they can use.
macro_rules! changes {
    (
        |$request:ident, $revision:ident, $warnings:ident, $result:ident|
        $($method:ident($input:ident) $(, dry if $dry_run:expr)? $(, as $converted:expr)? => $response:expr;)*
    ) => {
        #[allow(unused_variables, clippy::let_unit_value, reason = "each response uses only some of the variables")]
        pub(super) fn find(method: &str) -> Option<Method> {
            match method {
                $(stringify!($method) => Some(|context, bytes| Box::pin(async move {
                    let $request: types::$input = super::decode(bytes)?;
                    $(let context = if $dry_run { context.with_dry_run(true) } else { context };)?
                    $(let $request = $converted;)?
                    let ($revision, $warnings, $result, report) = split(context.run(&$request).await?);
                    Ok(($response.encode_to_vec(), report))
                })),)*
                _ => None,
            }
        }
    };
}

fn split<T>(change: Change<T>) -> (u64, Vec<String>, T, types::ChangeReport) {
    let report = types::ChangeReport { change: Some(change.to_message()) };
    let warnings = change.warnings.into_iter().map(|warning| warning.text).collect();
    (change.revision.unwrap_or(0), warnings, change.result, report)
}

changes! {
    |request, revision, warnings, result|
    Cordon(CordonRequest) => types::CordonResponse { revision };
    Pause(PauseRequest) => types::PauseResponse { revision };
    SetPolicy(SetPolicyRequest) => types::SetPolicyResponse { revision };
    SetDescription(SetDescriptionRequest) => types::SetDescriptionResponse { revision };
    SetScanExceptions(SetScanExceptionsRequest) => types::SetScanExceptionsResponse { revision, warnings };
    ImportScanExceptions(ImportScanExceptionsRequest), dry if request.dry_run
        => types::ImportScanExceptionsResponse { revision, warnings, ..result };
    RollbackTag(RollbackTagRequest) => result;
    PreviewRollback(RollbackTagRequest), dry if true => result;
    RetagImage(RetagImageRequest), dry if request.dry_run => result;
    DeleteRepository(DeleteRepositoryRequest), dry if request.dry_run,
        as Scope::Repository.of(request.repository).forced(request.force) => result;
    DeleteImage(DeleteImageRequest), dry if request.dry_run,
        as Scope::Image(request.reference).of(request.repository).forced(request.force) => result;
    DeleteTags(DeleteTagsRequest), dry if request.dry_run,
        as Scope::Tags(request.tags).of(request.repository).forced(request.force) => result;
    RestoreTrash(RestoreTrashRequest), dry if request.dry_run,
        as Scope::Restore { reference: request.reference, since: request.since, earlier: request.earlier }
            .of(request.repository) => result;
    PurgeTrash(PurgeTrashRequest), dry if request.dry_run,
        as Scope::Purge(request.reference).of(request.repository).forced(request.force) => result;
    RequireLogin(RequireLoginRequest) => types::RequireLoginResponse { revision, warnings, ..result };
    SetPrincipal(SetPrincipalRequest) => types::SetPrincipalResponse { revision, ..result };
    SetUserDisabled(SetUserDisabledRequest) => types::SetUserDisabledResponse { revision };
    RemovePrincipal(RemovePrincipalRequest) => types::RemovePrincipalResponse { revision };
    SetGrant(SetGrantRequest), as Partial(request) => types::SetGrantResponse { revision, warnings };
    SetGroup(SetGroupRequest) => types::SetGroupResponse { revision, warnings };
    SetRole(SetRoleRequest) => types::SetRoleResponse { revision };
    ApproveIssuer(ApproveIssuerRequest) => types::ApproveIssuerResponse { revision, warnings };
    SetRateLimit(SetRateLimitRequest), as Partial(request)
        => types::SetRateLimitResponse { revision, warnings, ..result };
    SetSigner(SetSignerRequest), dry if request.dry_run, as Partial(request)
        => types::SetSignerResponse { revision, warnings, ..result };
    SetGate(SetGateRequest), dry if request.dry_run, as Partial(request)
        => types::SetGateResponse { revision, warnings, ..result };
    SetGateOverride(SetGateOverrideRequest) => types::SetGateOverrideResponse { revision, warnings };
    SetBlock(SetBlockRequest), dry if request.dry_run => types::SetBlockResponse { revision, warnings, ..result };
    ReportDeployments(ReportDeploymentsRequest), dry if request.dry_run
        => types::ReportDeploymentsResponse { revision, warnings, ..result };
    RemoveReporter(RemoveReporterRequest) => types::RemoveReporterResponse { revision, ..result };
    SetScanDatabase(SetScanDatabaseRequest), as Partial(request)
        => types::SetScanDatabaseResponse { revision, warnings };
    RetryScans(RetryScansRequest) => types::RetryScansResponse { revision, ..result };
    CreateNamespace(CreateNamespaceRequest) => types::ChangeNamespaceResponse { revision };
    RemoveNamespace(RemoveNamespaceRequest) => types::ChangeNamespaceResponse { revision };
    RemoveSite(RemoveSiteRequest) => types::RemoveSiteResponse { revision, ..result };
    ChangeWebhook(ChangeWebhookRequest), as Partial(request)
        => types::ChangeWebhookResponse { revision, ..result };
    AddUpstream(AddUpstreamRequest), as Partial(request)
        => types::ChangeRemoteResponse { revision, warnings };
    RemoveUpstream(RemoveUpstreamRequest) => types::ChangeRemoteResponse { revision, warnings };
    WarmUpstream(WarmUpstreamRequest) => result;
    StartImport(StartImportRequest), as Partial(request)
        => types::ChangeRemoteResponse { revision, warnings };
    ChangeImport(ChangeImportRequest) => types::ChangeRemoteResponse { revision, warnings };
    AddMirror(AddMirrorRequest), as Partial(request)
        => types::ChangeRemoteResponse { revision, warnings };
    ChangeMirror(ChangeMirrorRequest) => types::ChangeRemoteResponse { revision, warnings };
}
