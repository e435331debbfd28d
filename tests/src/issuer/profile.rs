//! How the mock issuer imitates each identity provider. No real provider runs in the tests.

use serde_json::{Map, Value, json};

/// The HTTP status and `error` of a token endpoint's refusal.
pub(super) type Refusal = (u16, &'static str);

#[derive(Debug)]
pub struct Profile {
    /// As in the manual's table of providers.
    pub name: &'static str,
    /// Follows the host in the issuer's URL.
    pub(super) path: &'static str,
    /// Empty lists are left out of the discovery document.
    pub(super) scopes_supported: &'static [&'static str],
    pub(super) claims_supported: &'static [&'static str],
    /// The client gets `invalid_scope` for these.
    pub(super) unassigned_scopes: &'static [&'static str],
    /// The callback has the parameter `iss` (RFC 9207).
    pub(super) names_itself: bool,
    pub(super) absent_claims: &'static [&'static str],
    pub(super) userinfo_only_claims: &'static [&'static str],
    /// The claims that list a user's groups, each as its path of nested names.
    pub(super) group_claims: &'static [&'static [&'static str]],
    /// Without this scope, there are no group claims.
    pub(super) groups_scope: &'static str,
    /// With more groups, `_claim_names` replaces the claim `groups`.
    pub(super) groups_max: usize,
    /// A refresh token takes `access_type=offline`, and not the scope `offline_access`.
    pub(super) needs_access_type: bool,
    pub(super) refresh_tokens: RefreshTokens,
    /// After a login with an `api://` scope, only that scope is reported as granted, and a renewal must repeat it.
    pub(super) has_api_scopes: bool,
    /// For a refresh token that is unknown, or whose user is disabled.
    pub(super) ended: Refusal,
    /// For a renewal that needs the user, for example for a second factor.
    pub(super) needs_user: Refusal,
    /// The status of `authorization_pending` in the device flow.
    pub(super) pending_status: u16,
    pub(super) verification_field: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RefreshTokens {
    /// A renewal returns no new one.
    Persistent,
    /// Each works once.
    Rotating,
    /// Each works once, and a new login ends the previous one.
    OnePerUser,
}

/// Follows the specifications, and announces as little as they allow.
pub const STANDARD: Profile = Profile {
    name: "Standard",
    path: "",
    scopes_supported: &[],
    claims_supported: &[],
    unassigned_scopes: &[],
    names_itself: false,
    absent_claims: &[],
    userinfo_only_claims: &["groups"],
    group_claims: &[&["groups"]],
    groups_scope: "openid",
    groups_max: usize::MAX,
    needs_access_type: false,
    refresh_tokens: RefreshTokens::Rotating,
    has_api_scopes: false,
    ended: (400, "invalid_grant"),
    needs_user: (400, "invalid_grant"),
    pending_status: 400,
    verification_field: "verification_uri",
};

pub const ENTRA_ID: Profile = Profile {
    name: "Entra ID",
    // Source of the next four: the discovery document of a tenant.
    path: "/tenant/v2.0",
    scopes_supported: &["openid", "profile", "email", "offline_access"],
    claims_supported: &["sub", "preferred_username", "name", "tid", "email"],
    absent_claims: &["email_verified"],
    // Source of the next three: Microsoft's "ID token claims reference", with "Groups overage claim".
    userinfo_only_claims: &[],
    group_claims: &[&["groups"], &["roles"]],
    groups_max: 200,
    // Source: open-webui/open-webui#22356. Which scopes it then reports as granted is assumed, as the harder case.
    has_api_scopes: true,
    // Source: FormidableLabs/react-native-app-auth#309.
    needs_user: (400, "interaction_required"),
    ..STANDARD
};

pub const GOOGLE: Profile = Profile {
    name: "Google",
    // Source of the next four: its discovery document, which has no `offline_access`.
    scopes_supported: &["openid", "email", "profile"],
    claims_supported: &["sub", "email", "email_verified", "name", "picture"],
    names_itself: true,
    needs_access_type: true,
    // Source: juspay/superposition#1066, and the same document, which lists no claim for groups.
    absent_claims: &["preferred_username"],
    group_claims: &[],
    // Assumed, so that a login without rotation is also tested with `access_type`.
    refresh_tokens: RefreshTokens::Persistent,
    // Source of the rest: Google's guide to OAuth 2.0 for limited-input devices.
    pending_status: 428,
    verification_field: "verification_url",
    ..STANDARD
};

pub const KEYCLOAK: Profile = Profile {
    name: "Keycloak",
    path: "/realms/staff",
    // It lists the scopes of the whole realm. Source: `OIDCWellKnownProvider`, and oauth2-proxy/oauth2-proxy#1448.
    scopes_supported: &["openid", "profile", "email", "roles", "groups", "offline_access"],
    unassigned_scopes: &["groups"],
    // The mapper that the manual asks for.
    group_claims: &[&["groups"]],
    ..STANDARD
};

/// Source: dexidp/dex at ab64ed77.
pub const DEX: Profile = Profile {
    name: "Dex",
    path: "/dex",
    // `server/discovery/discovery.go`.
    scopes_supported: &["openid", "email", "groups", "profile", "offline_access"],
    claims_supported: &["sub", "email", "email_verified", "name", "preferred_username", "groups"],
    groups_scope: "groups",
    userinfo_only_claims: &[],
    // `connector/ldap/ldap.go`: `preferredUsernameAttr` has no default.
    absent_claims: &["preferred_username"],
    // `server/tokens/refresh_store.go`, and dexidp/dex#973.
    refresh_tokens: RefreshTokens::OnePerUser,
    // `server/grants/refresh.go`.
    ended: (400, "invalid_request"),
    needs_user: (400, "invalid_request"),
    ..STANDARD
};

/// The org authorization server.
pub const OKTA: Profile = Profile {
    name: "Okta",
    // Source of the next four: Okta's "OpenID Connect & OAuth 2.0 API", under discovery, "Scopes" and "Claims".
    scopes_supported: &["openid", "email", "profile", "address", "phone", "offline_access", "groups"],
    claims_supported: &["sub", "name", "nickname", "preferred_username", "email", "email_verified"],
    groups_scope: "groups",
    userinfo_only_claims: &["preferred_username", "email_verified", "groups"],
    // Source: its guide "Refresh access tokens", for web applications.
    refresh_tokens: RefreshTokens::Persistent,
    ..STANDARD
};

pub const AUTH0: Profile = Profile {
    name: "Auth0",
    // Source of the next four: the discovery document of a tenant.
    path: "/",
    scopes_supported: &["openid", "profile", "offline_access", "name", "nickname", "email", "email_verified"],
    claims_supported: &["sub", "email", "email_verified", "name", "nickname"],
    absent_claims: &["preferred_username"],
    // Source: "Create Custom Claims", which reserves the names `groups` and `roles`.
    group_claims: &[&["https://example.com/groups"]],
    // Source: auth0/auth0-react#519.
    ended: (403, "invalid_grant"),
    // Source: auth0/docs#3943, and the error codes of Auth0.swift.
    needs_user: (403, "mfa_required"),
    ..STANDARD
};

pub const PROVIDERS: [&Profile; 6] = [&ENTRA_ID, &GOOGLE, &KEYCLOAK, &DEX, &OKTA, &AUTH0];

impl Profile {
    pub fn has_groups(&self) -> bool {
        !self.group_claims.is_empty()
    }

    /// What the userinfo endpoint says about a user, whose groups are in `user["groups"]`.
    pub(super) fn userinfo(&self, user: &Value, scope: &str) -> Map<String, Value> {
        let mut claims = user.as_object().expect("claims").clone();
        claims.retain(|name, _| !self.absent_claims.contains(&name.as_str()));
        let Some(groups) = claims.remove("groups").filter(|_| has_scope(scope, self.groups_scope)) else {
            return claims;
        };
        for path in self.group_claims {
            let nested = path[1..].iter().rev().fold(groups.clone(), |inner, name| json!({ *name: inner }));
            claims.insert(path[0].to_owned(), nested);
        }
        if groups.as_array().is_some_and(|groups| groups.len() > self.groups_max) {
            claims.remove("groups");
            claims.insert("_claim_names".to_owned(), json!({ "groups": "src1" }));
            claims.insert("_claim_sources".to_owned(), json!({ "src1": { "endpoint": "https://graph.invalid/" } }));
        }
        claims
    }

    pub(super) fn id_token_claims(&self, user: &Value, scope: &str) -> Map<String, Value> {
        let mut claims = self.userinfo(user, scope);
        claims.retain(|name, _| !self.userinfo_only_claims.contains(&name.as_str()));
        claims
    }
}

pub(super) fn has_scope(scopes: &str, scope: &str) -> bool {
    scopes.split(' ').any(|item| item == scope)
}

/// The issuers of workloads by their name in the manual, each with the claims of a job of `project`.
pub fn workloads(project: &str) -> [(&'static str, Value); 3] {
    [
        // Source: GitHub's "OpenID Connect reference".
        (
            "GitHub Actions",
            json!({
                "sub": format!("repo:example/{project}:ref:refs/heads/main"), "aud": "registry.example.com",
                "repository": format!("example/{project}"), "ref": "refs/heads/main",
            }),
        ),
        // Source: the example payload in GitLab's documentation of ID tokens.
        (
            "GitLab",
            json!({
                "sub": format!("project_path:example/{project}:ref_type:branch:ref:main"),
                "aud": "registry.example.com", "project_path": format!("example/{project}"),
                "ref": "main", "ref_type": "branch", "ref_protected": "true",
            }),
        ),
        // Source: KEP-1205, and the projected token in SovereignCloudStack/standards#34.
        (
            "Kubernetes",
            json!({
                "sub": format!("system:serviceaccount:ci:{project}"), "aud": ["registry.example.com"],
                "kubernetes.io": { "namespace": "ci", "serviceaccount": { "name": project } },
            }),
        ),
    ]
}

/// The flags in the third column of a provider's row, on a page of the manual such as `single-sign-on.md`.
pub fn documented_flags(page: &str, provider: &str) -> String {
    let path = crate::binaries::repository().join("docs/operating").join(page);
    let text = std::fs::read_to_string(path).expect("a page of the manual");
    let row = text.lines().find(|line| line.starts_with(&format!("| {provider} |"))).expect("a row for the provider");
    row.split('|').nth(3).expect("a column with flags").trim().trim_matches('`').to_owned()
}
