//! Every route of the API: its method and path, who may call it, its resource function, and its id and summary.

use admin::images::inventory::{QUERY_CHARS_MAX, SEARCH_KINDS, TAG_ORDERS};
use admin::operation::Operation;
use admin::resources::{
    audit, blocks, ci_issuers, contents, deletions, deployed, descriptions, events, export, gates, grants, groups,
    identity, inventory, namespaces, policies, pulls, rate_limits, refusals, regions, remotes, retag, robots, scan,
    signers, sites, status, trash, users, webhooks, whoami,
};
use admin::runner::Access;
use admin::supply_chain::scan::find::TERM_CHARS_MAX;
use admin::syntax::WINDOW;
use serde_json::json;

use crate::route::{Endpoint, Route};

macro_rules! routes {
    ($(
        $method:ident $(($media_type:literal))? $path:literal for $access:ident $(($operation:ident))?
            => $handler:path, $id:ident: $summary:literal;
    )*) => {
        pub(crate) fn routes() -> Vec<Route> {
            let routes = vec![$({
                let access = Access::$access $((Operation::$operation))?;
                Route::new(access, $path, stringify!($id), $summary, Endpoint::$method($($media_type,)? $handler))
            }),*];
            routes.into_iter().map(complete).collect()
        }
    };
}

// A repository's name can end in any word but `-`. So descriptions are not below `/repositories`, and the deletion of
// several tags is below `/tags/-`.
routes! {
    get "/audit" for Role(Audit) => audit::list,
        listAuditRecords: "List audit records, newest first";

    get "/blocks" for Role(ListBlocks) => blocks::list,
        listBlocks: "List blocks";
    post "/blocks" for Role(SetBlock) => blocks::create,
        createBlock: "Refuse every pull and push of an image or a layer";
    get "/blocks/{digest}" for Role(ListBlocks) => blocks::get,
        getBlock: "Show a block, and the stored images that it covers";
    delete "/blocks/{digest}" for Role(SetBlock) => blocks::delete,
        deleteBlock: "Remove a block";
    get "/repositories/{repository}/images/{reference}/derived" for Anyone => blocks::derived_images,
        listDerivedImages: "List the images that were built on an image, and where they run";

    get "/ci-issuers" for Role(ListApprovedIssuers) => ci_issuers::list,
        listCiIssuers: "List the identity providers that teams may use";
    post "/ci-issuers/approve" for Role(ApproveIssuer) => ci_issuers::approve,
        approveCiIssuer: "Let teams use an identity provider for CI identities";
    post "/ci-issuers/withdraw" for Role(ApproveIssuer) => ci_issuers::withdraw,
        withdrawCiIssuer: "Withdraw the approval of an identity provider";

    get "/repositories/{repository}/images/{reference}" for Anyone => contents::get_image,
        getImage: "Describe an image";
    file("application/json") "/repositories/{repository}/images/{reference}/manifest" for Anyone
        => contents::download_manifest,
        getManifest: "Download an image's manifest as it was pushed. Needs permission to pull";
    file("application/octet-stream") "/repositories/{repository}/images/{reference}/sbom" for Anyone
        => contents::download_sbom,
        getSbom: "Download an SBOM of an image. Needs permission to pull";

    delete "/repositories/{repository}" for Anyone => deletions::delete_repository,
        deleteRepository: "Delete a repository";
    delete "/repositories/{repository}/images/{reference}" for Anyone => deletions::delete_image,
        deleteImage: "Delete an image with its tags, platforms and signatures";
    delete "/repositories/{repository}/tags/{tag}" for Anyone => deletions::delete_tag,
        deleteTag: "Delete a tag";
    post "/repositories/{repository}/tags/-/delete" for Anyone => deletions::delete_tags,
        deleteTags: "Delete several tags";

    get "/deployed" for AccountOrOpen => deployed::reporters,
        listReporters: "List the reporters of deployed images";
    post "/deployed" for Account => deployed::report,
        reportDeployedImages: "Replace the list of images that a cluster runs. Needs `report`";
    get "/deployed/{reporter}" for AccountOrOpen => deployed::images,
        listDeployedImages: "List the images of a reporter";
    delete "/deployed/{reporter}" for Account => deployed::remove,
        deleteReporter: "Remove a reporter, and end the protection of its images";

    get "/descriptions/{repository}" for Anyone => descriptions::get,
        getDescription: "Get the description of a repository";
    put "/descriptions/{repository}" for Anyone => descriptions::put,
        putDescription: "Set or remove the description of a repository";

    get "/events" for Anyone => events::list,
        listEvents: "List events, oldest first";

    file("application/x-tar") "/export" for Role(Export) => export::download,
        exportImages: "Download the images under a prefix that the caller may pull, as an OCI layout";

    get "/gates" for Anyone => gates::list,
        listGates: "List gates";
    get "/gates/{prefix}" for Anyone => gates::get,
        getGate: "Show a gate";
    put "/gates/{prefix}" for Role(SetGate) => gates::put,
        putGate: "Create or replace a gate";
    delete "/gates/{prefix}" for Role(SetGate) => gates::delete,
        deleteGate: "Remove a gate";
    get "/repositories/{repository}/images/{reference}/gate" for Anyone => gates::verdict,
        getVerdict: "Explain what the gates say about an image";

    get "/gate-overrides" for Role(ListGateOverrides) => gates::overrides::list,
        listGateOverrides: "List overrides";
    put "/gate-overrides/{repository}/{digest}" for Role(SetGateOverride) => gates::overrides::put,
        putGateOverride: "Let one image pass every gate";
    delete "/gate-overrides/{repository}/{digest}" for Role(SetGateOverride) => gates::overrides::delete,
        deleteGateOverride: "Revoke an override";

    get "/grants" for Account => grants::list,
        listGrants: "List grants";
    get "/grants/{prefix}/{grantee}" for Account => grants::get,
        getGrant: "Show a grant";
    put "/grants/{prefix}/{grantee}" for Account => grants::put,
        putGrant: "Create or replace a grant";
    delete "/grants/{prefix}/{grantee}" for Account => grants::delete,
        deleteGrant: "Revoke a grant";

    get "/groups" for Role(ShowAccess) => groups::list,
        listGroups: "List groups";
    get "/groups/{group}" for RoleOrTeam(ShowAccess) => groups::get,
        getGroup: "Show a group. For a team group, `admin` on its namespace is enough";
    put "/groups/{group}" for RoleOrTeam(SetGroup) => groups::put,
        putGroup: "Set a group's accounts. For a team group, `admin` on its namespace is enough";
    delete "/groups/{group}" for RoleOrTeam(SetGroup) => groups::delete,
        deleteGroup: "Empty a group. For a team group, `admin` on its namespace is enough";

    get "/roles" for Role(ListRoles) => identity::roles,
        listRoles: "List role assignments";
    get "/issuers" for Role(ListSsoIssuers) => identity::issuers,
        listIssuers: "List the identity providers for single sign-on";

    get "/repositories" for Anyone => inventory::repositories,
        listRepositories: "List repositories";
    get "/repositories/{repository}" for Anyone => inventory::repository,
        getRepository: "Describe a repository";
    get "/repositories/{repository}/tags" for Anyone => inventory::tags,
        listTags: "List tags";
    get "/repositories/{repository}/tags/{tag}" for Anyone => inventory::tag,
        getTag: "Get a tag's digest, expiry and ETag";
    get "/repositories/{repository}/tags/{tag}/history" for Anyone => inventory::history,
        getTagHistory: "List a tag's changes";
    post "/repositories/{repository}/tags/{tag}/rollback" for Anyone => inventory::rollback,
        rollBackTag: "Roll a tag back";
    get "/repositories/{repository}/images" for Anyone => inventory::images,
        listImages: "List manifests, with or without tags";
    get "/search" for Anyone => inventory::search,
        search: "Search repository names, tags and digests";
    get "/usage" for Anyone => inventory::usage,
        getUsage: "Get sizes and quotas by prefix";
    get "/usage/unused" for Anyone => inventory::unused,
        listUnusedImages: "List unused images";
    get "/v1/search" for Anyone => inventory::docker_search::search,
        dockerSearch: "Answer `docker search`";

    get "/namespaces/{namespace}/members" for Account => namespaces::access::members,
        listNamespaceMembers: "List the grants that reach a namespace";
    get "/namespaces/{namespace}/groups" for Account => namespaces::access::groups,
        listNamespaceGroups: "List a namespace's team groups";
    get "/namespaces/{namespace}/robots" for Account => namespaces::access::robots,
        listNamespaceRobots: "List a namespace's team robots";
    get "/namespaces/{namespace}/issuers" for Account => namespaces::access::issuers,
        listNamespaceIssuers: "List the identity providers that a namespace may use";

    get "/namespaces/{namespace}/activity" for Account => namespaces::activity::list,
        listNamespaceActivity: "List a namespace's activity, newest first";

    get "/namespaces" for Account => namespaces::overview::list,
        listNamespaces: "List the namespaces that the caller may use or manage";
    post "/namespaces" for Role(CreateNamespace) => namespaces::changes::create,
        createNamespace: "Create a namespace, with its first admin and a quota";
    get "/namespaces/{namespace}" for Account => namespaces::overview::get,
        getNamespace: "Show a namespace";
    delete "/namespaces/{namespace}" for Role(RemoveNamespace) => namespaces::changes::remove,
        deleteNamespace: "Start to remove a namespace with its images, accounts and settings";

    get "/namespaces/{namespace}/policy" for Account => namespaces::policy::get,
        getTeamPolicy: "Show the policy of a team";
    put "/namespaces/{namespace}/policy" for Account => namespaces::policy::put,
        putTeamPolicy: "Create or replace the policy of a team";
    delete "/namespaces/{namespace}/policy" for Account => namespaces::policy::delete,
        deleteTeamPolicy: "Remove the policy of a team";

    get "/namespaces/{namespace}/gate" for Account => gates::get_of_team,
        getTeamGate: "Show the gate of a team";
    put "/namespaces/{namespace}/gate" for Account => gates::put_of_team,
        putTeamGate: "Create or replace the gate of a team";
    delete "/namespaces/{namespace}/gate" for Account => gates::delete_of_team,
        deleteTeamGate: "Remove the gate of a team";

    get "/namespaces/{namespace}/webhooks" for Account => namespaces::webhooks::list,
        listNamespaceWebhooks: "List a namespace's webhooks";

    get "/policies" for Role(ShowPolicies) => policies::list,
        listPolicies: "List policies";
    get "/policies/{prefix}" for RoleOrTeam(ShowPolicies) => policies::get,
        getPolicy: "Show the policy of a prefix";
    put "/policies/{prefix}" for RoleOrTeam(SetPolicy) => policies::put,
        putPolicy: "Create or replace a policy";
    delete "/policies/{prefix}" for RoleOrTeam(SetPolicy) => policies::delete,
        deletePolicy: "Remove a policy";

    get "/limits" for Role(ListRateLimits) => rate_limits::list,
        listRateLimits: "List rate limits";
    get "/limits/{subject}" for Role(ListRateLimits) => rate_limits::get,
        getRateLimit: "Show a rate limit";
    put "/limits/{subject}" for Role(SetRateLimit) => rate_limits::put,
        putRateLimit: "Create or replace a rate limit";
    delete "/limits/{subject}" for Role(SetRateLimit) => rate_limits::delete,
        deleteRateLimit: "Remove a rate limit";

    get "/pulls" for RoleOrTeam(ListPulls) => pulls::list,
        listPulls: "List who pulled what, in all regions, newest first";

    get "/refusals" for Account => refusals::list_own,
        listOwnRefusals: "List your refused pushes and pulls, newest first";
    get "/namespaces/{namespace}/refusals" for Account => refusals::list_in_namespace,
        listNamespaceRefusals: "List the refused pushes and pulls of a namespace";

    get "/regions" for AccountOrOpen => regions::list,
        listRegions: "List the regions";
    get "/regions/{region}" for AccountOrOpen => regions::get,
        getRegion: "Show a region";
    get "/regions/{region}/at-risk" for RoleOrOpen(ClusterStatus) => regions::at_risk,
        getAtRisk: "Show what would be lost with a region";
    put "/regions/{region}/cordon" for Role(Cordon) => regions::set_cordoned,
        setCordon: "Cordon or uncordon a region";
    put "/regions/{region}/pause" for Role(Pause) => regions::set_paused,
        setPause: "Pause or resume replication to a region";
    put "/regions/{region}/members/{member}/cordon" for Role(Cordon) => regions::set_member_cordoned,
        setMemberCordon: "Cordon or uncordon one member of a region";
    put "/regions/{region}/members/{member}/pause" for Role(Pause) => regions::set_member_paused,
        setMemberPause: "Pause or resume replication to one member of a region";

    get "/exports" for Role(ClusterStatus) => remotes::exports::list,
        listExports: "List running and recent exports";

    get "/imports" for Role(ShowImports) => remotes::imports::list,
        listImports: "List imports";
    get "/imports/{import}" for Role(ShowImports) => remotes::imports::get,
        getImport: "Show an import's progress and problems";
    put "/imports/{import}" for Role(StartImport) => remotes::imports::put,
        putImport: "Start an import, or replace its settings";
    delete "/imports/{import}" for Role(ChangeImport) => remotes::imports::cancel,
        cancelImport: "Remove an import, and keep its images";
    post "/imports/{import}/plan" for Role(PlanImport) => remotes::imports::plan,
        planImport: "Report what an import would copy";
    post "/imports/{import}/sync" for Role(ChangeImport) => remotes::imports::sync,
        syncImport: "Start another pass";
    post "/imports/{import}/verify" for Role(ChangeImport) => remotes::imports::verify,
        verifyImport: "Start a comparison with the source";
    post "/imports/{import}/cutover" for Role(ChangeImport) => remotes::imports::cutover,
        cutoverImport: "Accept pushes, with the source as fallback";
    post "/imports/{import}/finish" for Role(ChangeImport) => remotes::imports::finish,
        finishImport: "Start the last pass, then detach the source";
    post "/imports/{import}/pause" for Role(ChangeImport) => remotes::imports::pause,
        pauseImport: "Pause an import";
    post "/imports/{import}/resume" for Role(ChangeImport) => remotes::imports::resume,
        resumeImport: "Resume an import";

    get "/mirrors" for Role(ShowMirrors) => remotes::mirrors::list,
        listMirrors: "List mirrors";
    get "/mirrors/{mirror}" for Role(ShowMirrors) => remotes::mirrors::get,
        getMirror: "Show a mirror's lag and failed images";
    put "/mirrors/{mirror}" for Role(AddMirror) => remotes::mirrors::put,
        putMirror: "Create or replace a mirror";
    delete "/mirrors/{mirror}" for Role(ChangeMirror) => remotes::mirrors::delete,
        deleteMirror: "Remove a mirror";
    post "/mirrors/{mirror}/sync" for Role(ChangeMirror) => remotes::mirrors::sync,
        syncMirror: "Start a comparison of every tag with the target";
    post "/mirrors/{mirror}/pause" for Role(ChangeMirror) => remotes::mirrors::pause,
        pauseMirror: "Pause a mirror";
    post "/mirrors/{mirror}/resume" for Role(ChangeMirror) => remotes::mirrors::resume,
        resumeMirror: "Resume a mirror";

    get "/upstreams" for Role(ShowUpstreams) => remotes::upstreams::list,
        listUpstreams: "List upstreams";
    get "/upstreams/{upstream}" for Role(ShowUpstreams) => remotes::upstreams::get,
        getUpstream: "Show an upstream";
    put "/upstreams/{upstream}" for Role(AddUpstream) => remotes::upstreams::put,
        putUpstream: "Create or replace an upstream";
    delete "/upstreams/{upstream}" for Role(RemoveUpstream) => remotes::upstreams::delete,
        deleteUpstream: "Stop caching a registry";
    post "/upstreams/{upstream}/warm" for Role(WarmUpstream) => remotes::upstreams::warm,
        warmUpstream: "Download an image into the cache";

    post "/repositories/{repository}/images/{reference}/retag" for Anyone => retag::retag,
        retagImage: "Give an image another tag, or promote it to another repository";

    get "/robots" for Account => robots::list,
        listRobots: "List robots";
    get "/robots/{robot}" for Account => robots::get,
        getRobot: "Show a robot";
    put "/robots/{robot}" for Account => robots::put,
        putRobot: "Create or update a robot";
    delete "/robots/{robot}" for Account => robots::delete,
        deleteRobot: "Delete a robot and its grants";
    post "/robots/{robot}/renew" for Account => robots::renew,
        renewRobot: "Replace a robot's secret and lifetime";

    get "/scan/database" for Role(ShowScanDatabase) => scan::database::get,
        getScanDatabase: "Show the advisory database";
    put "/scan/database" for Role(SetScanDatabase) => scan::database::put,
        putScanDatabase: "Choose the advisory database";
    delete "/scan/database" for Role(SetScanDatabase) => scan::database::delete,
        deleteScanDatabase: "Stop using an advisory database";
    post "/scan/database/accept" for Role(SetScanDatabase) => scan::database::accept,
        acceptScanDatabase: "Accept a database that lacks advisories of the active one";

    get "/scan/exceptions" for Anyone => scan::exceptions::list,
        listScanExceptions: "List exceptions to findings";
    post "/scan/exceptions" for Role(SetScanExceptions) => scan::exceptions::add,
        addScanException: "Create or replace an exception";
    post "/scan/exceptions/remove" for Role(SetScanExceptions) => scan::exceptions::remove,
        removeScanException: "Remove an exception";
    post "/scan/exceptions/import" for Role(ImportScanExceptions) => scan::exceptions::import,
        importScanExceptions: "Create exceptions from OpenVEX";

    get "/scan/findings" for Anyone => scan::find::get,
        findImages: "Find the images with an advisory or a package";

    post "/scan/jobs/claim" for Account => scan::jobs::claim,
        claimScanJobs: "Claim scan jobs. Needs `scan`";
    post "/scan/jobs/extend" for Account => scan::jobs::extend,
        extendScanJob: "Extend the lease of a scan job. Needs `scan`";
    upload "/scan/jobs/results" for Account => scan::jobs::submit,
        submitScanResults: "Submit the results of scan jobs as gzip-compressed JSON of up to 16 MiB. Needs `scan`";
    file("application/gzip") "/scan/documents" for Account => scan::jobs::download,
        getScanDocument: "Download a package set, an SBOM, findings or an advisory database. Needs `scan`";
    post "/scan/database/check" for Account => scan::jobs::check,
        checkScanDatabase: "Accept or reject a new advisory database. Needs `scan`";

    get "/repositories/{repository}/images/{reference}/scan" for Anyone => scan::report::get,
        getScan: "Get an image's scan status and findings";
    file("application/vnd.cyclonedx+json") "/repositories/{repository}/images/{reference}/scan/sbom" for Anyone
        => scan::report::download_sbom,
        getScanSbom: "Download the SBOM that the scanner generated. Needs permission to pull";

    get "/scan/status" for Role(ScanStatus) => scan::status::get,
        getScanStatus: "Show the scan queue and the workers";
    post "/scan/retry" for Role(RetryScans) => scan::status::retry,
        retryScans: "Scan images again";

    get "/signers" for Role(ListSigners) => signers::list,
        listSigners: "List signers";
    get "/signers/{signer}" for Role(ListSigners) => signers::get,
        getSigner: "Show a signer";
    put "/signers/{signer}" for Role(SetSigner) => signers::put,
        putSigner: "Create or replace a signer";
    delete "/signers/{signer}" for Role(SetSigner) => signers::delete,
        deleteSigner: "Remove a signer";

    get "/sites" for Role(ListSites) => sites::list,
        listSites: "List edge sites with their lag";
    delete "/sites/{account}/{site}" for Role(RemoveSite) => sites::delete,
        deleteSite: "Remove a retired edge site from the list";

    get "/status" for AccountOrOpen => status::get,
        getStatus: "Show the health of the cluster";

    get "/trash" for Anyone => trash::list,
        listTrash: "List deleted images, tags and repositories";
    post "/trash/{repository}/restore" for Anyone => trash::restore,
        restoreTrash: "Restore an image or a repository";
    post "/trash/{repository}/purge" for Anyone => trash::purge,
        purgeTrash: "Permanently remove content from the trash";
    get "/trash/{repository}/operations/{revision}" for Anyone => trash::operation,
        getTrashOperation: "Follow a deletion, restore or purge that continues in the background";

    get "/users" for Role(ShowAccess) => users::list,
        listUsers: "List users";
    get "/users/{user}" for Account => users::get,
        getUser: "Show a user";
    put "/users/{user}" for Role(SetPrincipal) => users::put,
        putUser: "Create or update a user";
    delete "/users/{user}" for Role(RemovePrincipal) => users::delete,
        deleteUser: "Delete a user with their robots and grants";
    post "/whoami/password" for Account => users::change_password,
        changePassword: "Change the caller's password";

    get "/webhooks" for Role(ShowWebhooks) => webhooks::list,
        listWebhooks: "List webhooks";
    get "/webhooks/{webhook}" for Account => webhooks::get,
        getWebhook: "Show a webhook";
    get "/webhooks/{webhook}/deliveries" for Account => webhooks::deliveries,
        listDeliveries: "List the last 100 attempts";
    put "/webhooks/{webhook}" for Account => webhooks::put,
        putWebhook: "Create or replace a webhook";
    delete "/webhooks/{webhook}" for Account => webhooks::delete,
        deleteWebhook: "Delete a webhook";
    post "/webhooks/{webhook}/test" for Account => webhooks::test,
        testWebhook: "Send a test request";
    post "/webhooks/{webhook}/redeliver" for Account => webhooks::redeliver,
        redeliverEvents: "Send events again";
    post "/webhooks/{webhook}/replay" for Account => webhooks::replay,
        replayEvents: "Restart delivery at a revision";
    post "/webhooks/{webhook}/discard" for Account => webhooks::discard,
        discardEvents: "Clear dead-lettered events and gaps";
    post "/webhooks/{webhook}/pause" for Account => webhooks::pause,
        pauseWebhook: "Pause delivery";
    post "/webhooks/{webhook}/resume" for Account => webhooks::resume,
        resumeWebhook: "Resume delivery";
    post "/webhooks/{webhook}/rotate-secret" for Account => webhooks::rotate,
        rotateWebhookSecret: "Replace the signing secret";

    get "/whoami" for Anyone => whoami::get,
        whoami: "Show who the caller is";
}

/// Adds the limits that a protobuf message cannot express, as (field, schema keyword, value).
fn complete(mut route: Route) -> Route {
    let query = ("q", "maxLength", json!(QUERY_CHARS_MAX));
    let limits = match route.id {
        "dockerSearch" => return route.unversioned(),
        "listRepositories" => vec![query],
        "listTags" => vec![query, ("sort", "enum", json!(TAG_ORDERS))],
        "search" => vec![query, ("kind", "enum", json!(SEARCH_KINDS))],
        "getUsage" => vec![("sort", "enum", json!(["name", "size"]))],
        "listUnusedImages" => vec![("window", "pattern", json!(WINDOW.pattern))],
        "listPulls" => vec![("since", "pattern", json!(WINDOW.pattern))],
        "findImages" => vec![
            ("advisory", "maxLength", json!(TERM_CHARS_MAX)),
            ("package", "maxLength", json!(TERM_CHARS_MAX)),
            ("used", "pattern", json!(WINDOW.pattern)),
        ],
        _ => Vec::new(),
    };
    for (field, keyword, value) in limits {
        if let Some(schema) = route.input["properties"][field].as_object_mut() {
            schema.remove("default");
            schema.insert(keyword.to_owned(), value);
        }
    }
    route
}
