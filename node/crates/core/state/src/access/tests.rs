//! Tests of effective permissions.

use super::*;

const PULL: Actions = Actions::PULL;
const PUSH: Actions = Actions { pull: true, ..Actions::PUSH };

fn access(grants: &[(&str, &str, Actions, &[&str])]) -> AccessControl {
    let ada = Principal {
        name: "ada".to_owned(),
        groups: ["dev".to_owned()].into(),
        expires_ms: Some(100),
        ..Principal::default()
    };
    let mut access = AccessControl { is_login_required: true, ..AccessControl::default() };
    access.set_account("ada", Some(ada));
    for (prefix, grantee, actions, tags) in grants {
        let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
        access.set_grant(prefix, grantee, Some(Grant { actions: *actions, tags }));
    }
    access
}

#[test]
fn permissions_are_union_of_grants_on_path_prefixes() {
    let access = access(&[
        ("team", "@dev", PULL, &[]),
        ("team/app", "ada", PUSH, &["v*"]),
        ("open", "*", PULL, &[]),
        ("team", "eve", PUSH, &[]),
    ]);
    let permissions = |name, repository| access.permissions(name, &RepositoryName::parse(repository).unwrap());
    assert_eq!(permissions(Some("ada"), "team/other").actions, PULL);
    assert_eq!(permissions(Some("ada"), "team").actions, PULL);
    assert_eq!(permissions(Some("ada"), "team2").actions, Actions::default(), "`team` does not cover `team2`");
    let granted = permissions(Some("ada"), "team/app/web");
    assert_eq!((granted.actions, granted.push_tags), (PUSH, TagFilter(vec![vec!["v*".to_owned()]])));
    assert_eq!(permissions(None, "open/app").actions, PULL);
    assert_eq!(permissions(Some("ada"), "open/app").actions, PULL, "grants to `*` also apply to ada");
    assert_eq!(permissions(None, "team").actions, Actions::default());
    assert_eq!(permissions(Some("nobody"), "team").actions, Actions::default());
    assert_eq!(access.readable_prefixes(Some("ada")), ["open", "team", "team/app"].map(str::to_owned).into());
    assert_eq!(access.readable_prefixes(None), ["open".to_owned()].into());
    assert_eq!(access.next_expiry_ms(), Some(100));
    let expired = AccessControl { now_ms: ClusterTime(100.into()), ..access };
    assert_eq!(expired.next_expiry_ms(), None);
    assert_eq!(expired.permissions(Some("ada"), &RepositoryName::parse("team").unwrap()).actions, Actions::default());
}

#[test]
fn grant_without_globs_covers_all_tags() {
    let access = access(&[("", "@dev", PUSH, &["rc-*"]), ("team", "ada", PUSH, &[])]);
    let permissions =
        |repository| access.permissions(Some("ada"), &RepositoryName::parse(repository).unwrap()).push_tags;
    assert_eq!(
        (permissions("other"), permissions("team/app")),
        (TagFilter(vec![vec!["rc-*".to_owned()]]), TagFilter::default())
    );
}

#[test]
fn user_robot_is_limited_to_owner_permissions() {
    let mut access = access(&[
        ("team", "ada", PUSH, &["v*"]),
        ("", "ada+ci", PULL, &[]),
        ("team/app", "ada+ci", Actions::ALL, &["*-rc"]),
        ("other", "ada+ci", PULL, &[]),
        ("open", "*", PULL, &[]),
    ]);
    let robot = Principal { name: "ada+ci".to_owned(), ..access.principals["ada"].clone() };
    access.set_account("ada+ci", Some(Principal { groups: BTreeSet::new(), expires_ms: None, ..robot }));
    let permissions = |access: &AccessControl, repository| {
        access.permissions(Some("ada+ci"), &RepositoryName::parse(repository).unwrap())
    };
    let granted = permissions(&access, "team/app");
    assert_eq!((granted.actions, granted.push_tags.into_patterns()), (PUSH, vec!["*-rc&v*".to_owned()]));
    assert_eq!(permissions(&access, "other").actions, Actions::NONE, "the owner has no access");
    assert_eq!(permissions(&access, "open/app").actions, PULL);
    assert_eq!(access.readable_prefixes(Some("ada+ci")), ["open", "team", "team/app"].map(str::to_owned).into());
    access.set_grant("team", "ada", None);
    assert_eq!(permissions(&access, "team/app").actions, Actions::NONE, "the owner's grant was revoked");
    access.set_now_ms(100);
    assert!(access.principal("ada+ci").is_none(), "the owner has expired");
}

#[test]
fn grantees_and_actors_are_parsed() {
    for text in ["ada", "@dev", "*", "ci-7@example.com"] {
        assert!(is_grantee(text), "{text}");
    }
    for text in ["", "@", "@@dev", "a b", "**", "user:ada"] {
        assert!(!is_grantee(text), "{text}");
    }
    assert_eq!(client_name(&client_actor("ada")), Some("ada"));
    assert_eq!(
        [display_actor("user:ada"), display_actor("user:"), display_actor("system")],
        ["ada", "anonymous", "system"]
    );
}
