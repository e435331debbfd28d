//! One profile for each registry product, built from its source code, its documentation and public reports.
//!
//! No real product was contacted. A field that a profile does not set has no source, and takes distribution's value.
//! `owner/name#1` is an issue or a pull request on GitHub.

use super::profile::{
    CatalogRoute, Challenge, Chunks, Downloads, Profile, ReferrersRoute, Refusal, TokenRealm, VendorApi,
};

const MIB: usize = 1024 * 1024;
const DENIED: Refusal = Refusal::new(403, "DENIED");
const UNSUPPORTED: Refusal = Refusal::new(405, "UNSUPPORTED");
const INSUFFICIENT_SCOPE: Refusal = Refusal::unauthorized(Challenge::InsufficientScope);

/// Source: distribution's "Token Authentication Specification".
const REALM: TokenRealm = TokenRealm {
    path: "/token",
    has_own_origin: false,
    token_field: "token",
    unknown_scope: None,
    hidden_repository: None,
};

/// distribution 3 with token authentication.
pub const DISTRIBUTION: Profile = Profile {
    name: "distribution",
    namespace: "",
    components_min: None,
    has_accounts: true,
    realm: Some(REALM),
    accepts_basic: false,
    invalid_credential: Refusal::unauthorized(Challenge::Bearer),
    forbidden: INSUFFICIENT_SCOPE,
    unknown_project: None,
    tag_list_actions: "pull",
    delete_actions: "delete",
    catalog: CatalogRoute::Scoped,
    vendor_api: None,
    referrers: ReferrersRoute::Absent,
    unknown_subject: None,
    resolves_referrers_tag_to_subject: false,
    pull_limit: None,
    reports_digest_on_get: true,
    blob_head: None,
    downloads: Downloads::Direct,
    chunks: Chunks::Any,
    tag_deletion: None,
    manifest_deletion: None,
    tagged_manifest_deletion: None,
};

/// "The API reference" is `content/reference/api/registry/latest.yaml` in docker/docs.
pub const DOCKER_HUB: Profile = Profile {
    name: "Docker Hub",
    // The API reference, "Pulling Images": tokens come from auth.docker.io.
    realm: Some(TokenRealm { has_own_origin: true, ..REALM }),
    // docker/hub-feedback#2094: the realm issues a token without what it does not grant, such as the catalog.
    catalog: CatalogRoute::Forbidden,
    unknown_project: Some(INSUFFICIENT_SCOPE),
    // awslabs/soci-snapshotter#1828.
    referrers: ReferrersRoute::Api,
    // "Docker Hub pull usage and limits": a GET counts, and a HEAD is free.
    pull_limit: Some(100),
    // The API reference, `GetBlob`.
    downloads: Downloads::Storage(307),
    // The API reference, `DeleteImageManifest`.
    tag_deletion: Some(UNSUPPORTED),
    tagged_manifest_deletion: Some(DENIED),
    ..DISTRIBUTION
};

/// Paths are below `src` in goharbor/harbor at c50c7ddd.
pub const HARBOR: Profile = Profile {
    name: "Harbor",
    // server/middleware/artifactinfo/artifact_info.go, `projectNameFromRepo`.
    components_min: Some((2, Refusal::new(400, "BAD_REQUEST"))),
    // server/middleware/v2auth/auth.go, `tokenSvcURL`.
    realm: Some(TokenRealm { path: "/service/token", ..REALM }),
    // The same file, `getChallenge`: the catalog, and any request that has a credential, get a Basic challenge.
    accepts_basic: true,
    invalid_credential: Refusal::unauthorized(Challenge::Basic),
    forbidden: Refusal::unauthorized(Challenge::Basic),
    // The same file, `check`.
    unknown_project: Some(Refusal::unauthorized(Challenge::Empty)),
    // server/middleware/v2auth/access.go, `scopeStr`; goharbor/harbor#13573.
    catalog: CatalogRoute::BasicOnly,
    // server/v2.0/handler/project.go, `ListProjects`.
    vendor_api: Some(VendorApi::Harbor),
    // server/registry/route.go, `RegisterRoutes`, which also applies pull policies to GET and HEAD.
    referrers: ReferrersRoute::Api,
    // server/registry/manifest.go, `deleteManifest`.
    tag_deletion: Some(Refusal::new(400, "UNSUPPORTED")),
    ..DISTRIBUTION
};

/// Paths are in quay/quay.
pub const QUAY: Profile = Profile {
    name: "Quay",
    // endpoints/v2/v2auth.py, `_authorize_or_downscope_request`; openshift/oc-mirror#168.
    realm: Some(TokenRealm { path: "/v2/auth", unknown_scope: Some(Refusal::new(400, "INVALID_REQUEST")), ..REALM }),
    // auth/registry_jwt_auth.py, `get_auth_headers`: a challenge gives no reason.
    forbidden: Refusal::unauthorized(Challenge::Bearer),
    unknown_project: Some(Refusal::unauthorized(Challenge::Bearer)),
    // endpoints/v2/manifest.py, `delete_manifest_by_tag` and `delete_manifest_by_digest`.
    delete_actions: "pull,push",
    // endpoints/v2/catalog.py.
    catalog: CatalogRoute::AnyToken,
    // endpoints/v2/referrers.py, `list_manifest_referrers`.
    referrers: ReferrersRoute::Api,
    unknown_subject: Some(Refusal::new(400, "MANIFEST_INVALID")),
    // endpoints/v2/blob.py, `download_blob`.
    downloads: Downloads::Storage(302),
    ..DISTRIBUTION
};

/// Paths are in gitlabhq/gitlabhq. The account is no administrator.
pub const GITLAB: Profile = Profile {
    name: "GitLab",
    // doc/api/container_registry.md, "Obtain token from GitLab".
    realm: Some(TokenRealm { path: "/jwt/auth", has_own_origin: true, ..REALM }),
    // app/services/auth/container_registry_authentication_service.rb, `process_repository_access`.
    unknown_project: Some(INSUFFICIENT_SCOPE),
    // doc/api/container_registry.md, "Listing all container repositories" and "List registry repositories".
    catalog: CatalogRoute::Forbidden,
    vendor_api: Some(VendorApi::GitLab),
    // oras-project/oras-go#1396.
    referrers: ReferrersRoute::Absent,
    resolves_referrers_tag_to_subject: true,
    // doc/api/container_registry.md, "Delete image tags by reference".
    tag_deletion: None,
    ..DISTRIBUTION
};

pub const GHCR: Profile = Profile {
    name: "GHCR",
    // mccutchen/go-httpbin#223 and gleanwork/mcp-server#318: the realm and the registry deny with 403.
    realm: Some(TokenRealm { hidden_repository: Some(DENIED), ..REALM }),
    unknown_project: Some(DENIED),
    // goharbor/harbor, src/pkg/reg/adapter/githubcr/adapter.go.
    catalog: CatalogRoute::Absent,
    // artifacthub/hub#4785.
    referrers: ReferrersRoute::RateLimitedWebPage,
    // containerd/stargz-snapshotter#167.
    downloads: Downloads::Storage(307),
    // oras-project/rust-oci-client#35.
    chunks: Chunks::AtMost(4 * MIB),
    // fluxcd/pkg#328.
    tag_deletion: Some(UNSUPPORTED),
    manifest_deletion: Some(UNSUPPORTED),
    ..DISTRIBUTION
};

pub const ECR: Profile = Profile {
    name: "ECR",
    // NVIDIA/enroot#59.
    realm: None,
    accepts_basic: true,
    // aws-actions/amazon-ecr-login#4: not even a push creates a repository.
    unknown_project: Some(Refusal::new(404, "NAME_UNKNOWN")),
    // aws/aws-cli#6580 shows this form for an expired password. The profile also uses it for a missing permission.
    forbidden: DENIED,
    // goharbor/harbor lists ECR through the catalog: src/pkg/reg/adapter/awsecr/adapter.go.
    catalog: CatalogRoute::Scoped,
    // ChangemakerStudios/Docker.Registry.DotNet#34.
    reports_digest_on_get: false,
    // awsdocs/amazon-ecr-user-guide#24: layers come from S3.
    downloads: Downloads::Storage(307),
    // dotnet/sdk-container-builds#424; openai/tart#273.
    chunks: Chunks::AtLeast(5 * MIB),
    // aws/containers-roadmap#1229. It is marked as shipped, but tsuru/tsuru#2914 reports no DELETE in 2026.
    tag_deletion: Some(Refusal::new(404, "")),
    manifest_deletion: Some(Refusal::new(404, "")),
    // The "Registry Compatibility Matrix" of Stella Ops.
    referrers: ReferrersRoute::Api,
    ..DISTRIBUTION
};

/// As an anonymous client sees it.
pub const ECR_PUBLIC: Profile = Profile {
    name: "ECR Public",
    // dependabot/dependabot-core#4212.
    has_accounts: false,
    realm: Some(TokenRealm { path: "/token/", ..REALM }),
    // aws/containers-roadmap#2835.
    invalid_credential: Refusal::new(400, "DENIED"),
    // ecosyste-ms/packages#336: repositories are listed by the API of the gallery.
    catalog: CatalogRoute::Absent,
    // aws/containers-roadmap#2671; distribution/distribution#4383.
    blob_head: Some(Refusal::unauthorized(Challenge::Bearer)),
    ..DISTRIBUTION
};

/// Paths are in Azure/acr.
pub const ACR: Profile = Profile {
    name: "ACR",
    // Token-BasicAuth.md.
    realm: Some(TokenRealm { path: "/oauth2/token", token_field: "access_token", ..REALM }),
    // AAD-OAuth.md, "Catalog listing".
    accepts_basic: true,
    catalog: CatalogRoute::Scoped,
    // goharbor/harbor#16947; Azure/acr#676.
    tag_list_actions: "metadata_read",
    // The "Registry Compatibility Matrix" of Stella Ops.
    referrers: ReferrersRoute::Api,
    // "Dedicated data endpoints in Azure Container Registry".
    downloads: Downloads::Storage(307),
    // goharbor/harbor, src/pkg/reg/adapter/azurecr/adapter.go, `DeleteTag`.
    tag_deletion: None,
    ..DISTRIBUTION
};

/// Artifact Registry. What the profile calls a project, Google calls a repository.
pub const GOOGLE: Profile = Profile {
    name: "Google",
    // docker/build-push-action#171: names have the form PROJECT-ID/REPOSITORY/IMAGE.
    namespace: "example-project/",
    components_min: Some((3, Refusal::new(400, "NAME_INVALID"))),
    // argoproj/argo-cd#26260, for an anonymous caller. The profile refuses the account in the same way.
    realm: Some(TokenRealm { path: "/v2/token", hidden_repository: Some(DENIED), ..REALM }),
    unknown_project: Some(DENIED),
    // The "Registry Compatibility Matrix" of Stella Ops.
    referrers: ReferrersRoute::Api,
    // sonatype/nexus-public#1061; ahmetb/serverless-registry-proxy#8.
    downloads: Downloads::SignedPath,
    // "Support for the Docker Registry API", as quoted in dotnet/sdk-container-builds#287.
    chunks: Chunks::Refused,
    // genuinetools/reg#136; enix/kube-image-keeper#636.
    tagged_manifest_deletion: Some(Refusal::new(400, "GOOGLE_MANIFEST_DANGLING_TAG")),
    ..DISTRIBUTION
};

/// With the repository path method.
pub const ARTIFACTORY: Profile = Profile {
    name: "Artifactory",
    // regclient/regclient#792 and #820. google/go-containerregistry#1464 shows the names in the catalog.
    namespace: "docker-local/",
    catalog: CatalogRoute::InNamespace,
    ..DISTRIBUTION
};
