//! Tests that an immutable tag protects the signatures of its image.

use super::*;
use crate::outcome::Refusal;

fn immutable_image() -> Fixture {
    let mut fixture = signed_image();
    fixture.set(SetPolicy { immutable_tags: Some(vec!["v*".to_owned()]), ..policy("") });
    fixture
}

fn referrer(number: u8, image: u8, artifact_type: &str) -> PutManifest {
    PutManifest {
        subject: subject(image),
        artifact_type: Some(artifact_type.to_owned()),
        ..put("r", number, &[3], &[])
    }
}

#[test]
fn signature_tag_cannot_be_deleted_or_replaced() {
    let mut fixture = immutable_image();
    let name = signature_tag();
    for command in [
        Command::DeleteTag { repository: repo("r"), tag: tag(&name), precondition: None },
        Command::Trash(TrashChange::DeleteTags { repository: repo("r"), tags: vec![tag(&name)] }),
        image(TrashAction::Delete, &name),
        delete_manifest(130),
        Command::PutManifest(Box::new(put("r", 131, &[3], &[&name]))),
    ] {
        assert_eq!(fixture.run_refused(command), Refusal::Immutable { tag: "v1".into(), prefix: String::new() });
    }
}

#[test]
fn another_signature_can_be_appended() {
    let mut fixture = immutable_image();
    fixture.put_ok(put("r", 131, &[4, 3], &[&signature_tag()]));
    assert_eq!(fixture.target_of(&signature_tag()), Some(131));
}

#[test]
fn signatures_that_share_a_layer_cannot_be_dropped() {
    let mut fixture = immutable_image();
    let signed_by = |number, signers: &[&str]| {
        let layer = |signer| serde_json::json!({ "digest": digest(4).to_string(), "annotations": { "sig": signer } });
        let body = serde_json::json!({ "layers": Vec::from_iter(signers.iter().map(layer)) }).to_string();
        PutManifest { body: body.into(), ..put("r", number, &[4], &[&signature_tag()]) }
    };
    fixture.put_ok(signed_by(131, &["a"]));
    fixture.put_ok(signed_by(132, &["b", "a"]));
    for fewer in [signed_by(131, &["a"]), signed_by(133, &["a", "c"]), put("r", 134, &[4], &[&signature_tag()])] {
        assert!(matches!(fixture.put_refused(fewer), Refusal::Immutable { .. }));
    }
}

#[test]
fn signing_referrer_keeps_its_media_type() {
    let mut fixture = immutable_image();
    let signature = referrer(140, 110, "application/vnd.cncf.notary.signature");
    fixture.put_ok(signature.clone());
    let retyped = PutManifest { media_type: domain::media_type::DOCKER_MANIFEST.to_owned(), ..signature };
    assert!(matches!(fixture.put_refused(retyped), Refusal::Immutable { .. }));
}

#[test]
fn signing_referrers_of_the_index_and_its_platforms_cannot_be_deleted() {
    let mut fixture = immutable_image();
    for (number, image, kind) in [
        (140, 110, "application/vnd.dev.sigstore.bundle.v0.3+json"),
        (141, 101, "application/vnd.cncf.notary.signature"),
        (142, 102, "application/vnd.dev.cosign.artifact.sig.v1+json"),
    ] {
        fixture.put_ok(referrer(number, image, kind));
        let reference = Reference::Digest(digest(number));
        let by_operator =
            TrashChange::Image { action: TrashAction::Delete, repository: repo("r"), reference, since: None };
        for command in [delete_manifest(number), Command::Trash(by_operator)] {
            assert!(matches!(fixture.run_refused(command), Refusal::Immutable { .. }), "{kind}");
        }
    }
}

#[test]
fn other_referrers_can_be_deleted() {
    let mut fixture = immutable_image();
    fixture.put_ok(referrer(140, 110, "application/sarif+json"));
    fixture.run_ok(delete_manifest(140));
    assert_eq!(fixture.live_manifests(), SIGNED);
}
