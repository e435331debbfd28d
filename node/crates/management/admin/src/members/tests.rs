//! Tests of how a request selects a region or a member.

use domain::{MemberId, RegionId};

use super::*;
use crate::error::ErrorKind;
use crate::replica_scan::tests::fixture_with_blobs;

fn reference(region: &str, name: &str) -> MemberRef {
    MemberRef { region: region.to_owned(), name: name.to_owned() }
}

#[test]
fn incomplete_or_ambiguous_member_never_selects_the_region() {
    for (region, member) in [("", reference("paris", "")), ("", reference("", "a")), ("paris", reference("paris", "a"))]
    {
        let error = Selector::parse(region, Some(&member)).unwrap_err();
        assert_eq!(error.kind, ErrorKind::InvalidArgument);
    }
}

#[test]
fn flag_applies_to_the_member_or_to_all_siblings() {
    let mut fixture = fixture_with_blobs(0);
    fixture.join("paris", "paris-2");
    let view = fixture.view().unwrap();
    let cordon = |region: &str, member: Option<&MemberRef>| {
        Selector::parse(region, member).unwrap().resolve(&view).unwrap().set_flag(MemberFlag::Cordoned, true)
    };
    let sibling = reference("paris", "paris-2");
    assert!(matches!(cordon("", Some(&sibling)), Command::SetCordoned { member: MemberId(2), cordoned: true }));
    assert!(matches!(cordon("paris", None), Command::SetRegionFlag { region: RegionId(1), .. }));
}

#[test]
fn member_of_another_region_is_refused() {
    let mut fixture = fixture_with_blobs(0);
    fixture.join("paris", "paris-2");
    fixture.join("tokyo", "tokyo");
    let selector = Selector::parse("", Some(&reference("paris", "tokyo"))).unwrap();
    let error = selector.resolve(&fixture.view().unwrap()).unwrap_err();
    assert_eq!(error.message, "region paris has no member `tokyo`");
    assert_eq!(error.hint(), "choose one of paris, paris-2");
}

#[test]
fn member_name_in_place_of_a_region_is_refused_with_the_right_arguments() {
    let mut fixture = fixture_with_blobs(0);
    fixture.join("paris", "paris-2");
    let view = fixture.view().unwrap();
    let hint = |name: &str| Selector::parse(name, None).unwrap().resolve(&view).unwrap_err().hint().to_owned();
    assert!(hint("paris-2").ends_with("`paris --member paris-2`"));
    assert_eq!(hint("oslo"), Error::unknown_region("oslo").hint());
}
