//! The requests and responses of the admin operations. They are the protobuf messages, some under clearer names.
//!
//! Requests implement `Deserialize`, with defaults for absent fields, and responses implement `Serialize`. Fields keep
//! their protobuf names. Bytes are base64 strings, and enumerations are numbers.

pub use proto::admin::{
    AcmeAuthority as AcmeServer, Actions, AddSsoIssuerRequest, AddWebhook, AppointRequest as BindOidcRequest,
    AppointResponse as BindOidcResponse, Appointment as OidcBinding, AuditDetail, AuditRecord, AuditRequest,
    AuditResponse, BackupPart, BackupRequest, Believed as TrustAnchors, Break as IntegrityProblem,
    CallOffLeaveRequest as CancelLeaveRequest, CallOffLeaveResponse as CancelLeaveResponse, CancelUploadsRequest,
    CancelUploadsResponse, ChangeSsoRequest, ChangeSsoResponse, ChangeWebhookRequest, ChangeWebhookResponse,
    CheckJoinRequest, CheckResult, CheckSettingRequest, CheckSettingResponse, ClusterStatusRequest,
    ClusterStatusResponse, ComparisonRequest, ComparisonResponse, ConfirmRestoreRequest, ConfirmRestoreResponse,
    ContentSize, CordonRequest, CordonResponse, DebugInfoRequest, DebugInfoResponse, DeleteImageRequest,
    DeleteRepositoryRequest, DeleteTagsRequest, DiagnoseRequest, DiagnoseResponse, DnsKey, DnsMapping, DnsName,
    DnsNewKey, DnsRegion, DnsRoundTrip, DnsRoundTrips, DnsTexts as DnsTxtRecords, DnsWay as DnsCandidate,
    DnsWhy as DnsRouting, EnrolRequest, EnrolResponse, EventKinds, EventsRequest, EventsResponse, ExpiringRepository,
    ExpiringTag, Finding, GivenCert as ProvidedCert, Globs, Grant, Groups, HelloRequest, HelloResponse,
    ImageAnnotation, ImageInRegion, ImageManifest, ImageRegion, ImageStatusRequest, ImageStatusResponse, ImageSummary,
    InitRequest, InitResponse, Invitation as PendingToken, InviteRequest as CreateTokenRequest,
    InviteResponse as CreateTokenResponse, JoinPeer, JoinRequest, JoinResponse,
    KeepAuditRequest as SetAuditRetentionRequest, KeepAuditResponse as SetAuditRetentionResponse,
    LastCopy as SoleReplica, LeaveRequest, LeaveResponse, Link, LinkSsoUserRequest, ListImagesRequest,
    ListImagesResponse, ListRepositoriesRequest, ListRepositoriesResponse, ListRolesRequest, ListRolesResponse,
    ListSsoIssuersRequest, ListSsoIssuersResponse, ListTagsRequest, ListTagsResponse, ListTrashRequest,
    ListTrashResponse, ListUnusedRequest, ListUnusedResponse, ListUploadsRequest, ListUploadsResponse, LocateRequest,
    LocateResponse, LookAroundRequest as HealthProbeRequest, LookAroundResponse as HealthProbeResponse, MemberStatus,
    NodeStatusRequest, NodeStatusResponse, Operator, PauseRequest, PauseResponse, Phase, Place as Coordinates,
    Places as PlacementRegions, Policy, PrefixUsage, Principal, ProbeJoinRequest, ProbeJoinResponse, Problem,
    PullTotals, PullsOnDay, PurgeTrashRequest, PushInfo, Quota, QuotaInForce as EffectiveQuota, QuotaUsage,
    RedeliverEvents, RegionCompared as RegionComparison, RegionState, RegionStatus, RegionSurvey as RegionPreview,
    ReloadRequest, ReloadResponse, RemovalsRequest, RemovalsResponse, RemoveOperatorRequest, RemoveOperatorResponse,
    RemovePrincipalRequest, RemovePrincipalResponse, Removed, RemovedKind, RenewSecretsRequest as RotateSecretsRequest,
    RenewSecretsResponse as RotateSecretsResponse, RequireLoginRequest, RequireLoginResponse, RestoreTrashRequest,
    Retention, RoleAssignment, RollbackTagRequest, RollbackTagResponse, RunGcRequest, RunGcResponse, Scrub,
    SearchRequest, SearchResponse, SearchResult, SetCertRequest, SetCertResponse, SetConsensusRequest,
    SetConsensusResponse, SetDnsRequest, SetDnsResponse, SetEventsRequest, SetEventsResponse, SetGrantRequest,
    SetGrantResponse, SetGroupRequest, SetGroupResponse, SetPolicyRequest, SetPolicyResponse, SetPrincipalRequest,
    SetPrincipalResponse, SetRoleRequest, SetRoleResponse, ShowAccessRequest, ShowAccessResponse, ShowCertRequest,
    ShowCertResponse, ShowDnsRequest, ShowDnsResponse, ShowImageRequest, ShowImageResponse, ShowPoliciesRequest,
    ShowPoliciesResponse, ShowRepositoryRequest, ShowRepositoryResponse, ShowTrashOperationRequest, ShowTrustRequest,
    ShowTrustResponse, ShowUsageRequest, ShowUsageResponse, ShowWebhooksRequest, ShowWebhooksResponse, SsoClaim,
    SsoGroupMapping, SsoIssuer, SurveyPolicyRequest as PreviewPolicyRequest,
    SurveyPolicyResponse as PreviewPolicyResponse, SurveyRetentionRequest as PreviewRetentionRequest,
    SurveyRetentionResponse as PreviewRetentionResponse, SyncRequest, SyncResponse, TagHistoryRequest,
    TagHistoryResponse, TagMove as TagChange, TransferLeaderRequest, TransferLeaderResponse, TrashOperation,
    UnconfirmedStore, UninviteRequest as RevokeTokenRequest, UninviteResponse as RevokeTokenResponse, Upload, Usage,
    VerifyRequest, VerifyResponse, Webhook, WebhookAttempt, WebhookEgress, WebhookSettings, change_sso_request,
    change_webhook_request, check_setting_request, events_request, set_cert_request, set_dns_request,
};
pub use proto::admin::{
    AddMirrorRequest, AddUpstreamRequest, ChangeImportRequest, ChangeMirrorRequest, ChangeRemoteResponse,
    CutoverImport, ExportRun, FinishImport, ImportSettings, ImportStatus, MirrorSettings, MirrorStatus,
    PlanImportResponse, PreviewChangeRequest, PreviewChangeResponse, RemoteConnection, RemoteOverview, RemoteProblem,
    RemoteSummary, RemoveUpstreamRequest, ReportPullsRequest, ReportPullsResponse, ShowImportsRequest,
    ShowImportsResponse, ShowMirrorsRequest, ShowMirrorsResponse, ShowUpstreamsRequest, ShowUpstreamsResponse,
    StartImportRequest, UpstreamSettings, UpstreamStatus, WarmUpstreamRequest, WarmUpstreamResponse,
    change_import_request, change_mirror_request,
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cursor_survives_json() {
        let response = json!(VerifyResponse { next: vec![0, 255].into(), ..VerifyResponse::default() });
        assert_eq!(response["next"], "AP8=");
        let request: VerifyRequest = serde_json::from_value(json!({ "after": response["next"] })).unwrap();
        assert_eq!(request, VerifyRequest { after: vec![0, 255].into(), ..VerifyRequest::default() });
    }

    #[test]
    fn misspelled_field_is_rejected() {
        assert!(serde_json::from_value::<LeaveRequest>(json!({ "region": "tokyo", "dryrun": true })).is_err());
    }
}
