//! The same logins through a mock of each identity provider, with the flags that the manual gives for it.

use serde_json::{Value, json};
use tests::issuer::profile::{AUTH0, DEX, ENTRA_ID, GOOGLE, KEYCLOAK, PROVIDERS, Profile, documented_flags};
use tests::issuer::{Issuer, directory_groups};

use super::{Setup, assert_refused, renew, secret, text};
use crate::access::roles::{cookie, form, owner, send, whoami};

fn flags_for(profile: &Profile) -> String {
    documented_flags("single-sign-on.md", profile.name)
}

/// The groups that the manual's flags name, and `others` more.
fn usual_groups(others: usize) -> Vec<String> {
    [vec!["staff".to_owned(), "engineering".to_owned()], directory_groups(others)].concat()
}

impl Setup {
    /// Adds a new issuer, which later logins go through. Returns the warnings of `sso create`.
    async fn switch_to(&mut self, profile: &'static Profile, flags: &str) -> String {
        let (issuer, ca) = Issuer::start_as(self.cluster.directory(), profile).await;
        self.name = format!("{}x", self.name);
        let command = format!(
            "sso create {} --issuer {} --client-id longshore --ca-file {} --client-secret-file {} {flags}",
            self.name,
            issuer.url,
            ca.display(),
            self.cluster.directory().join("client-secret").display()
        );
        self.issuer = issuer;
        self.approve_member(&usual_groups(0), "example.com");
        let (code, warnings) = owner(&self.cluster).exit_code_and_errors(&command).await;
        assert_eq!(code, Some(0), "{command}: {warnings}");
        warnings
    }

    fn user_name(&self) -> String {
        format!("{}@example.com", self.name)
    }

    fn approve_member(&self, groups: &[String], domain: &str) {
        self.issuer.approve_as(Some(json!({
            "sub": self.name, "preferred_username": self.user_name(), "email": self.user_name(),
            "email_verified": true, "hd": domain, "groups": groups,
        })));
    }

    async fn groups_of(&self, credentials: &Value) -> Value {
        whoami(&self.cluster, 0, &secret(credentials)).await["groups"].clone()
    }

    async fn renewal_error(&self, credentials: &Value) -> Value {
        renew(&self.cluster, credentials).await["error"].clone()
    }
}

async fn check_logins(setup: &Setup, profile: &Profile) {
    let provider = profile.name;
    let mapped = if profile.has_groups() { json!(["dev"]) } else { json!([]) };
    setup.approve_member(&["engineering".to_owned()], "other.example");
    assert_refused(&setup.log_in(&[]).await, "does not allow you");

    setup.approve_member(&usual_groups(1000), "example.com");
    let user = whoami(&setup.cluster, 0, &cookie(&setup.log_in(&[]).await)).await;
    assert_eq!(json!([user["name"], user["groups"]]), json!([setup.user_name(), mapped]), "{provider}");
    let first = setup.helper_login().await;
    let second = renew(&setup.cluster, &first).await;
    assert_eq!(setup.groups_of(&second).await, mapped, "{provider}");

    setup.approve_member(&["staff".to_owned()], "example.com");
    let third = renew(&setup.cluster, &second).await;
    assert_eq!(setup.groups_of(&third).await, json!([]), "{provider}");
    setup.issuer.require_interaction();
    assert_eq!(setup.renewal_error(&third).await, "invalid_grant", "{provider} wants the user to log in again");
}

async fn check_revocation(setup: &Setup, provider: &str) {
    let credentials = setup.helper_login().await;
    setup.issuer.approve_as(None);
    assert_eq!(setup.renewal_error(&credentials).await, "invalid_grant", "{provider} has disabled the user");
    assert_eq!(setup.get("/v2/", &secret(&credentials)).await.status, 200, "{provider}");
    send(&setup.cluster, 0, form("/console/sso/revoke", &[("token", text(&credentials, "refresh_token"))])).await;
    assert_eq!(setup.get("/v2/", &secret(&credentials)).await.status, 401, "{provider}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn every_provider_works_with_the_flags_in_the_manual() {
    let mut setup = Setup::new(1, "").await;
    for profile in PROVIDERS {
        let warnings = setup.switch_to(profile, &flags_for(profile)).await;
        assert!(!warnings.contains("warning"), "{}: {warnings}", profile.name);
        check_logins(&setup, profile).await;
        check_revocation(&setup, profile.name).await;
    }
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn wrong_settings_for_a_provider_are_explained() {
    let mut setup = Setup::new(1, "").await;
    for profile in [&GOOGLE, &AUTH0] {
        let warnings = setup.switch_to(profile, "--allow-anyone").await;
        assert!(warnings.contains("--username-claim email"), "{warnings}");
        assert_refused(&setup.log_in(&[]).await, "--username-claim email");
    }
    setup.switch_to(&KEYCLOAK, "--allow-anyone --map-group engineering=dev").await;
    assert_refused(&setup.log_in(&[]).await, "--exact-scopes");
    setup.switch_to(&DEX, &flags_for(&DEX)).await;
    setup.approve_member(&usual_groups(2000), "example.com");
    assert_refused(&setup.log_in(&[]).await, "larger than 256 KiB");
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn groups_overage_refuses_the_login_and_revokes_nothing() {
    let mut setup = Setup::new(1, "").await;
    for admission in ["--claim groups=staff", "--allow-anyone"] {
        // With such a scope, a renewal also has to repeat it.
        let flags = format!("{admission} --map-group engineering=dev --scope api://longshore/registry");
        setup.switch_to(&ENTRA_ID, &flags).await;
        let credentials = setup.helper_login().await;
        setup.approve_member(&usual_groups(199), "example.com");
        assert_refused(&setup.log_in(&[]).await, "too many groups");
        let refusal = renew(&setup.cluster, &credentials).await;
        assert!(text(&refusal, "error_description").contains("too many groups"), "{refusal}");
        assert_eq!(setup.groups_of(&credentials).await, json!(["dev"]));
        setup.approve_member(&usual_groups(198), "example.com");
        assert_eq!(setup.groups_of(&renew(&setup.cluster, &refusal).await).await, json!(["dev"]));
    }
    setup.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn dex_renews_only_the_newest_helper_login() {
    let mut setup = Setup::new(1, "").await;
    setup.switch_to(&DEX, &flags_for(&DEX)).await;
    let first = setup.helper_login().await;
    let second = setup.helper_login().await;
    assert_eq!(setup.log_in(&[]).await.status, 303);
    assert_eq!(setup.renewal_error(&first).await, "invalid_grant");
    assert_eq!(setup.renewal_error(&second).await, Value::Null, "a console login takes no refresh token");
    setup.cluster.finish().await;
}
