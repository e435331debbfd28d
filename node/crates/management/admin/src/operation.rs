//! The admin operations, and the role that each requires. The gRPC service and the management API both check this
//! table. For a registry account, the state machine checks the role again when it applies the command.

use domain::Role;

/// Defines [`Operation`] from lines of the form `Role: Operation, Operation;`.
macro_rules! operations {
    ($($role:ident: $($name:ident),+;)+) => {
        /// An admin operation that requires a role. It has the name of its gRPC method.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation {
            $($($name,)+)+
        }

        impl Operation {
            /// `None` for any other name. The caller must then deny the request.
            pub fn from_method(method: &str) -> Option<Operation> {
                match method {
                    $($(stringify!($name) => Some(Operation::$name),)+)+
                    _ => None,
                }
            }

            /// The lowest role that permits the operation.
            pub fn role(self) -> Role {
                match self {
                    $($(Operation::$name)|+ => Role::$role,)+
                }
            }
        }
    };
}

operations! {
    // The runner also checks the role of the change itself.
    View: DryRun, RunChange, Batch;
    // Status and diagnostics.
    View: NodeStatus, ClusterStatus, Diagnose, Comparison, ListUnapplied;
    Operate: DebugInfo, Reload, Sync, Verify;
    // Regions and consensus.
    Operate: Cordon, Pause, CallOffLeave, TransferLeader, SetConsensus;
    Own: Leave, MergeRegion;
    // Backups.
    Own: Backup, ConfirmRestore;
    // Policies and garbage collection.
    View: ShowPolicies, ListForeignSettings, SurveyPolicy, SurveyRetention, PreviewChange, ReportPulls, Removals;
    Operate: SetPolicy, CheckSetting, RunGc;
    // Inventory.
    View: ListRepositories, ShowRepository, ListTags, ListImages, ShowImage, Search, ShowUsage, ListUnused;
    View: ExpandDigest;
    Operate: SetDescription;
    // Scan results and exceptions. An SBOM needs the role of an export, like everything inside an image.
    View: ShowScan, FindImages, ListScanExceptions;
    Operate: ReadScanSbom, SetScanExceptions, ImportScanExceptions;
    // Images, tags and uploads.
    View: ImageStatus, Locate, TagHistory, PreviewRollback;
    Operate: RollbackTag, RetagImage, ListUploads, CancelUploads;
    // Exports. This role can already give an account permission to pull everything.
    Operate: Export;
    // Deletions and the trash.
    View: ListTrash, ShowTrashOperation;
    Operate: DeleteRepository, DeleteImage, DeleteTags, RestoreTrash, PurgeTrash;
    // Upstreams, imports and mirrors.
    View: ShowUpstreams, ShowImports, ShowMirrors;
    Operate: AddUpstream, RemoveUpstream, WarmUpstream, StartImport, PlanImport, ChangeImport, AddMirror, ChangeMirror;
    // The advisory database and the scan queue.
    View: ShowScanDatabase, ScanStatus;
    Operate: SetScanDatabase, RetryScans;
    // Namespaces.
    View: ListNamespaces, ShowNamespace;
    Operate: CreateNamespace, RemoveNamespace;
    // Edge sites.
    View: ListSites;
    Operate: RemoveSite;
    // Signers and gates.
    View: ListSigners, ListGates, ListGateOverrides, CheckGate;
    Operate: SetSigner, SetGate, SetGateOverride;
    // Blocks and deployed images.
    View: ListBlocks, ListDerivedImages, ListReporters, ListDeployments;
    Operate: SetBlock, ReportDeployments, RemoveReporter;
    // Operators and tokens.
    View: ShowTrust;
    Own: Invite, Uninvite, Appoint, RemoveOperator, RenewSecrets;
    // Registry accounts.
    View: ShowAccess, ListRoles, ListSsoIssuers, ListRateLimits;
    Operate: SetPrincipal, RemovePrincipal, SetGroup, SetGrant, SetRateLimit;
    Operate: SetUserDisabled;
    Own: RequireLogin, SetRole, ChangeSso;
    // The issuers of teams' CI identities.
    View: ListApprovedIssuers;
    Operate: ApproveIssuer;
    // The audit log, events and webhooks.
    View: Audit, Events, ShowWebhooks;
    Operate: ChangeWebhook;
    Own: KeepAudit, SetEvents;
    // The pull log and refusals.
    View: ListPulls, ReadPullLog, ListRefusals;
    // DNS and the TLS certificate.
    View: ShowDns, LookAround, ShowCert;
    Operate: SetDns;
    Own: SetCert;
}
