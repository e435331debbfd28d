//! The requests and responses of the admin operations. They are the protobuf messages, some under clearer names.
//!
//! Requests implement `Deserialize`, with defaults for absent fields, and responses implement `Serialize`. Fields keep
//! their protobuf names. Bytes are base64 strings, and enumerations are numbers.

pub use policy::omitted::{Keep, drop_if};
pub use proto::admin::*;
pub use proto::admin::{
    AcmeAuthority as AcmeServer, AppointRequest as BindOidcRequest, AppointResponse as BindOidcResponse,
    Appointment as OidcBinding, Believed as TrustAnchors, Break as IntegrityProblem,
    CallOffLeaveRequest as CancelLeaveRequest, CallOffLeaveResponse as CancelLeaveResponse, DnsTexts as DnsTxtRecords,
    DnsWay as DnsCandidate, DnsWhy as DnsRouting, GivenCert as ProvidedCert, Invitation as PendingToken,
    InviteRequest as CreateTokenRequest, InviteResponse as CreateTokenResponse,
    KeepAuditRequest as SetAuditRetentionRequest, KeepAuditResponse as SetAuditRetentionResponse,
    LastCopy as SoleReplica, LookAroundRequest as HealthProbeRequest, LookAroundResponse as HealthProbeResponse,
    Place as Coordinates, Places as PlacementRegions, QuotaInForce as EffectiveQuota,
    RegionCompared as RegionComparison, RegionSurvey as RegionPreview, RenewSecretsRequest as RotateSecretsRequest,
    RenewSecretsResponse as RotateSecretsResponse, SurveyPolicyRequest as PreviewPolicyRequest,
    SurveyPolicyResponse as PreviewPolicyResponse, SurveyRetentionRequest as PreviewRetentionRequest,
    SurveyRetentionResponse as PreviewRetentionResponse, TagMove as TagChange, UninviteRequest as RevokeTokenRequest,
    UninviteResponse as RevokeTokenResponse,
};

/// Plain values of the state machine that appear in inputs and results. None of them can read the state.
pub mod values {
    pub use state::Resource;
    pub use state::access::{client_name, is_anonymous_grantee};
    pub use state::outcome::GateCause;
    pub use state::rows::{Actions, Gate, GateRow, RemoteKind};
    pub use state::view::{GateExemption, GateResult, Verdict};
}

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
