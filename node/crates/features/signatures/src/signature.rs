//! Parses a layer into a signature, and checks that its signed content approves the image.

use domain::Digest;
use itertools::Itertools as _;
use serde::Deserialize;
use serde_json::Value;
use sigstore_verify::bundle::validate_bundle;
use sigstore_verify::types::bundle::KindVersion;
use sigstore_verify::types::{Bundle, DsseEnvelope, MediaType, SignatureBytes, SignatureContent, Statement};

use crate::candidate::{Annotations, Candidate, Format};
use crate::error::{BLOB_BYTES_MAX, Refusal, printable};

const STATEMENT_TYPE: &str = "application/vnd.in-toto+json";
/// The only predicate type that `cosign sign` writes. `cosign attest` writes all others.
pub const SIGNATURE_PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";
const SIMPLE_SIGNING_TYPE: &str = "cosign container image signature";
/// For one bundle. Each one costs a verification of the certificate chain.
const LOG_ENTRIES_AND_TIMESTAMPS_MAX: usize = 16;

/// A signature whose message approves the image. Who made it is not verified yet.
pub(crate) struct Signature<'a> {
    pub(crate) message: Vec<u8>,
    pub(crate) value: SignatureBytes,
    pub(crate) material: Material<'a>,
}

/// Where the certificate and the log entries of a keyless signature are.
pub(crate) enum Material<'a> {
    Bundle(Box<Bundle>),
    /// All log entries have a type that cannot be verified, such as this one.
    UnknownLogEntry(String),
    Annotations(&'a Annotations),
}

#[derive(Deserialize)]
struct SimpleSigning {
    #[serde(alias = "Critical")]
    critical: Critical,
}

#[derive(Deserialize)]
struct Critical {
    #[serde(rename = "type", alias = "Type")]
    kind: String,
    #[serde(alias = "Image")]
    image: SignedImage,
}

#[derive(Deserialize)]
struct SignedImage {
    #[serde(rename = "docker-manifest-digest", alias = "Docker-manifest-digest")]
    digest: String,
}

impl<'a> Signature<'a> {
    pub(crate) fn parse(image: &Digest, candidate: &'a Candidate, blob: &[u8]) -> Result<Signature<'a>, Refusal> {
        candidate.check_size()?;
        if blob.len() as u64 != candidate.size || candidate.blob.algorithm().digest(blob) != candidate.blob {
            return Err(Refusal::malformed("the layer does not have the size and digest that its manifest declares"));
        }
        match &candidate.format {
            Format::Bundle => Signature::from_bundle(image, blob),
            Format::SimpleSigning(annotations) => Signature::from_simple_signing(image, annotations, blob),
        }
    }

    fn from_bundle(image: &Digest, blob: &[u8]) -> Result<Signature<'a>, Refusal> {
        let (bundle, unknown) = parse_bundle(blob).map_err(Refusal::malformed)?;
        let (envelope, statement) = statement(&bundle)?;
        // Security control: signature-predicate-type
        if statement.predicate_type != SIGNATURE_PREDICATE {
            return Err(Refusal::Attestation { predicate_type: printable(&statement.predicate_type) });
        }
        check_image(image, &subjects(&statement))?;
        check_structure(&bundle)?;
        let value = envelope.signature.sig.clone();
        let message = envelope.pae();
        let lacks_log = bundle.signing_certificate().is_some() && bundle.verification_material.tlog_entries.is_empty();
        let material = match unknown {
            Some(kind) if lacks_log => Material::UnknownLogEntry(kind),
            _ => Material::Bundle(Box::new(bundle)),
        };
        Ok(Signature { message, value, material })
    }

    /// Like cosign, this ignores the repository in the payload, so that a signed image can be copied.
    fn from_simple_signing(
        image: &Digest,
        annotations: &'a Annotations,
        blob: &[u8],
    ) -> Result<Signature<'a>, Refusal> {
        let SimpleSigning { critical } = serde_json::from_slice(blob).map_err(Refusal::malformed)?;
        if critical.kind != SIMPLE_SIGNING_TYPE {
            return Err(Refusal::malformed(format!("the payload has the type `{}`", critical.kind)));
        }
        check_image(image, &[critical.image.digest])?;
        let value = annotations.signature.as_ref().and_then(|text| SignatureBytes::from_base64(text).ok());
        let value =
            value.ok_or_else(|| Refusal::malformed("the layer's signature annotation is missing or invalid"))?;
        Ok(Signature { message: blob.to_vec(), value, material: Material::Annotations(annotations) })
    }
}

/// Leaves out log entries of unknown types, which a key signer does not need. Also returns one such type.
fn parse_bundle(blob: &[u8]) -> Result<(Bundle, Option<String>), serde_json::Error> {
    let error = match serde_json::from_slice(blob) {
        Ok(bundle) => return Ok((bundle, None)),
        Err(error) => error,
    };
    let mut json: Value = serde_json::from_slice(blob)?;
    let Some(Value::Array(entries)) = json.pointer_mut("/verificationMaterial/tlogEntries") else { return Err(error) };
    let unknown = entries.iter().find_map(unknown_type).ok_or(error)?;
    entries.retain(|entry| unknown_type(entry).is_none());
    Ok((Bundle::deserialize(&json)?, Some(unknown)))
}

fn unknown_type(entry: &Value) -> Option<String> {
    let kind = entry.get("kindVersion").filter(|kind| KindVersion::deserialize(*kind).is_err())?;
    let field = |name: &str| kind[name].as_str().filter(|text| !text.is_empty());
    Some(format!("{} {}", field("kind")?, field("version")?))
}

fn statement(bundle: &Bundle) -> Result<(&DsseEnvelope, Statement), Refusal> {
    match &bundle.content {
        SignatureContent::DsseEnvelope(envelope) if envelope.payload_type == STATEMENT_TYPE => {
            Ok((envelope, serde_json::from_slice(envelope.payload.as_bytes()).map_err(Refusal::malformed)?))
        }
        _ => Err(Refusal::malformed("the bundle has no in-toto statement")),
    }
}

/// A key signer reads no log entry, but must not accept a bundle that cosign cannot load.
fn check_structure(bundle: &Bundle) -> Result<(), Refusal> {
    if bundle.media_type != MediaType::Bundle0_3 {
        return Err(Refusal::malformed("the bundle's media type does not name version 0.3"));
    }
    let entries = &bundle.verification_material.tlog_entries;
    let timestamps = &bundle.verification_material.timestamp_verification_data.rfc3161_timestamps;
    if entries.len() + timestamps.len() > LOG_ENTRIES_AND_TIMESTAMPS_MAX {
        let detail = format!("the bundle has more than {LOG_ENTRIES_AND_TIMESTAMPS_MAX} log entries and timestamps");
        return Err(Refusal::malformed(detail));
    }
    if entries.iter().any(|entry| entry.log_id.key_id.is_empty() || entry.canonicalized_body.is_empty()) {
        return Err(Refusal::malformed("a log entry is incomplete"));
    }
    if !entries.iter().map(|entry| (entry.log_id.key_id.as_bytes(), entry.log_index.get())).all_unique() {
        return Err(Refusal::malformed("a log entry is repeated"));
    }
    if entries.is_empty() { Ok(()) } else { validate_bundle(bundle).map_err(Refusal::malformed) }
}

fn subjects(statement: &Statement) -> Vec<String> {
    let digests = || statement.subject.iter().map(|subject| &subject.digest);
    let sha256 = digests().filter_map(|digest| Some(format!("sha256:{}", digest.sha256?.to_hex())));
    let sha512 = digests().filter_map(|digest| Some(format!("sha512:{}", digest.sha512?.to_hex())));
    sha256.chain(sha512).collect()
}

fn check_image(image: &Digest, signed: &[String]) -> Result<(), Refusal> {
    // Security control: signature-names-image
    if signed.contains(&image.to_string()) {
        return Ok(());
    }
    Err(match signed.first() {
        Some(other) => Refusal::OtherImage { signed: printable(other) },
        None => Refusal::malformed("the statement names no image"),
    })
}

/// The predicate type inside a bundle, which tells a signature from an attestation. Nothing is verified.
pub fn predicate_type(bundle: &[u8]) -> Option<String> {
    if bundle.len() as u64 > BLOB_BYTES_MAX {
        return None;
    }
    let (bundle, _) = parse_bundle(bundle).ok()?;
    Some(statement(&bundle).ok()?.1.predicate_type)
}
