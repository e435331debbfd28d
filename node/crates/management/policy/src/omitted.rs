//! The settings that a command may omit, by the name of their option. A change keeps their stored values.
//!
//! A request lists those names in its field `keep`. Without any, it describes the whole resource.

use proto::admin::{
    AcmeAuthority, AddSsoIssuerRequest, AddWebhook, GateSettings, ImportSettings, MirrorSettings, RateLimit,
    RemoteConnection, ScanDatabaseSettings, SetGrantRequest, SignerTrust, SsoIssuer, UpstreamSettings, WebhookSettings,
};

/// A message whose fields are settings.
pub trait Keep {
    const NAMES: &[&str];

    /// Takes the settings with these names from `stored`.
    fn keep(&mut self, stored: &Self, names: &[String]);
}

pub fn contains(names: &[String], name: &str) -> bool {
    names.iter().any(|listed| listed == name)
}

/// Takes settings off a list of those to keep, if the change makes their stored values meaningless.
pub fn drop_if(is_outdated: bool, names: &mut Vec<String>, dropped: &[&str]) {
    names.retain(|name| !is_outdated || !dropped.contains(&name.as_str()));
}

/// Each entry lists all fields of a message, so that a new field cannot be forgotten.
macro_rules! settings {
    ($($message:ident { $($name:literal => $($field:ident),+;)* } $(except $($other:ident),+)?;)*) => {$(
        impl Keep for $message {
            const NAMES: &[&str] = &[$($name),*];

            fn keep(&mut self, stored: &Self, names: &[String]) {
                let $message { $($($field,)+)* $($($other: _,)+)? } = stored;
                $(if contains(names, $name) {
                    $(self.$field.clone_from($field);)+
                })*
            }
        }
    )*};
}

settings! {
    RemoteConnection {
        "username" => username, password;
        "credential-helper" => credential_helper;
        "ca-file" => ca_bundle;
        "realm" => realm;
        "allow-network" => allow_networks;
        "allow-port" => allow_ports;
        "allow-http" => plain;
    } except url, skip_check;

    UpstreamSettings {
        "via" => via;
        "include" => allow;
        "exclude" => deny;
        "ttl" => ttl_ms;
        "negative-ttl" => negative_ttl_ms;
        "timeout" => timeout_ms;
        "gone" => gone;
        "size" => size_bytes;
        "unused" => unused_ms;
        "unverified-ranges" => unverified_ranges;
        "reserve" => reserve;
    } except prefix;

    ImportSettings {
        "base" => bases;
        "restore" => restore;
        "prefix" => prefix;
        "map" => map;
        "include" => include;
        "exclude" => exclude;
        "tags" => tags;
        "no-tags" => no_tags;
        "repository" => repositories;
        "gitlab-api" => gitlab_api;
        "gitlab-path" => gitlab_path;
        "every" => every_ms;
        "follow" => follow;
        "site" => site;
        "bandwidth" => bandwidth;
        "bandwidth-hours" => bandwidth_hours;
        "prune" => prune;
        "prune-max" => prune_max_percent;
        "overwrite" => overwrite;
        "link-existing" => link_existing;
        "via" => via;
        "concurrency" => concurrency;
    };

    MirrorSettings {
        "prune" => deletes;
        "strip-prefix" => strip_prefix;
        "via" => via;
    } except prefix;

    AddWebhook {
        "header" => headers;
        "ca-file" => authorities;
    } except url, settings, replace, for_team, keep;

    WebhookSettings {
        "format" => format;
        "kind" => kinds;
        "prefix" => prefix;
        "tags" => tags;
        "region" => region;
        "skip-backfill" => skip_backfill;
        "timeout" => timeout_ms;
        "threshold" => threshold;
        "backoff" => backoff_ms;
    };

    GateSettings {
        "tags" => tags;
        "signed-by" => signed_by;
        "deny" => deny;
        "fixable" => fixable;
        "allow-artifacts" => allow_artifacts;
        "allow-unscanned" => allow_unscanned;
        "pulls" => pulls;
        "observe" => observe;
    };

    SignerTrust {
        "key-file" => key;
        "issuer" => issuer;
        "identity" => identity;
        "trusted-root" => trusted_root;
    };

    ScanDatabaseSettings {
        "java" => java;
        "max-age" => max_age_ms;
    } except artifact;

    RateLimit {
        "requests" => requests_per_hour;
        "burst" => burst;
        "manifest-pushes" => manifest_pushes_per_hour;
        "bandwidth" => bytes_per_second;
        "observe" => observe;
    } except subject;

    SetGrantRequest {
        "tags" => tags;
    } except prefix, grantee, actions, keep;

    AddSsoIssuerRequest {
        "client-secret-file" => client_secret;
        "ca-file" => ca_pem;
    } except issuer, allow_anyone, replace, keep;

    SsoIssuer {
        "issuer" => url;
        "client-id" => client_id;
        "claim" => required_claims;
        "map-group" => group_mappings;
        "username-claim" => username_claim;
        "groups-claim" => groups_claim;
        "scope" => scopes;
        "exact-scopes" => exact_scopes;
        "label" => label;
        "login-ttl" => login_ttl_ms;
        "robot-grace" => robot_grace_ms;
    } except name, has_client_secret, has_private_ca, users, recent_logins;

    AcmeAuthority {
        "contact" => contact;
        "ca-file" => authorities;
    } except directory, awaits_delegation;
}
