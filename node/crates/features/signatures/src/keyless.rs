//! Verifies keyless signatures: a certificate names the signer, and a transparency log proves the time of signing.

use domain::Digest;
use domain::digest::decode_hex_bytes;
use domain::text::strip_bom;
use serde::Deserialize;
use serde_json::json;
use sigstore_verify::trust_root::{SIGSTORE_PRODUCTION_TRUSTED_ROOT, TrustedRoot};
use sigstore_verify::types::{
    Artifact, ArtifactDigest, Bundle, CanonicalizedBody, DerCertificate, DigestBytes, HashAlgorithm, LogKeyId,
    MediaType,
};
use sigstore_verify::{VerificationPolicy, Verifier};

use crate::candidate::Annotations;
use crate::error::{IDENTITY_BYTES_MAX, Refusal, SignerError, TRUSTED_ROOT_BYTES_MAX, check_length, printable};
use crate::identity::{IdentityGlob, is_one_word};
use crate::key::refuse_private_key;
use crate::provider;
use crate::signature::{Material, Signature};

pub(crate) struct Keyless {
    issuer: String,
    identity: IdentityGlob,
    verifier: Verifier,
    policy: VerificationPolicy,
}

impl Keyless {
    pub(crate) fn parse(issuer: &str, identity: &str, trusted_root: Option<&str>) -> Result<Keyless, SignerError> {
        check_length("issuer", issuer, IDENTITY_BYTES_MAX)?;
        let address = issuer.strip_prefix("https://").or(issuer.strip_prefix("http://"));
        if !address.is_some_and(is_one_word) || issuer.contains('*') {
            return Err(SignerError::InvalidIssuer);
        }
        let identity = IdentityGlob::parse(identity)?;
        let root = parse_trusted_root(trusted_root.unwrap_or(SIGSTORE_PRODUCTION_TRUSTED_ROOT))?;
        let verifier = Verifier::new(&root)
            .map_err(|_| SignerError::InvalidTrustedRoot("has an invalid key, certificate or validity period"))?;
        // A private Sigstore may run without these logs. Only the operator's root can say so, never a signature.
        let mut policy = VerificationPolicy::any_identity();
        if root.ctlogs.is_empty() {
            policy = policy.skip_sct();
        }
        if root.tlogs.is_empty() {
            policy = policy.skip_tlog_unsafe();
        }
        Ok(Keyless { issuer: issuer.to_owned(), identity, verifier, policy })
    }

    pub(crate) fn verify(&self, image: &Digest, signature: Signature) -> Result<(), Refusal> {
        let (artifact, bundle) = match signature.material {
            Material::Bundle(bundle) => (to_artifact(image)?, *bundle),
            Material::UnknownLogEntry(kind) => {
                let reason = format!("log entries of type `{kind}` are not supported; sign with Rekor v1 or a key");
                return Err(Refusal::Untrusted(printable(reason)));
            }
            Material::Annotations(annotations) => (Artifact::from_blob(&signature.message), to_bundle(annotations)?),
        };
        if bundle.signing_certificate().is_none() {
            return Err(Refusal::NoCertificate);
        }
        let verified =
            provider::with_message(&signature.message, || self.verifier.verify(artifact, &bundle, &self.policy));
        let verified = verified.map_err(|error| Refusal::Untrusted(printable(error)))?;
        let issuer = verified.issuer().unwrap_or("none");
        // Security control: signature-issuer
        if issuer != self.issuer {
            return Err(Refusal::OtherIssuer { issuer: printable(issuer) });
        }
        let identity = verified.identity().map_or("none", |identity| identity.as_str());
        // Security control: signature-identity
        if !self.identity.matches(identity) {
            return Err(Refusal::OtherIdentity { identity: printable(identity) });
        }
        Ok(())
    }
}

fn parse_trusted_root(json: &str) -> Result<TrustedRoot, SignerError> {
    refuse_private_key(json)?;
    check_length("trusted root", json, TRUSTED_ROOT_BYTES_MAX)?;
    let root = TrustedRoot::from_json(strip_bom(json))
        .map_err(|_| SignerError::InvalidTrustedRoot("is not in Sigstore's JSON format"))?;
    if root.certificate_authorities.is_empty() {
        return Err(SignerError::InvalidTrustedRoot("lists no certificate authority"));
    }
    if root.tlogs.is_empty() && root.timestamp_authorities.is_empty() {
        return Err(SignerError::InvalidTrustedRoot("lists neither a transparency log nor a timestamp authority"));
    }
    Ok(root)
}

fn to_artifact(image: &Digest) -> Result<Artifact<'static>, Refusal> {
    let algorithm = match image {
        Digest::Sha256(_) => HashAlgorithm::Sha2256,
        Digest::Sha512(_) => HashAlgorithm::Sha2512,
    };
    let digest = ArtifactDigest::new(algorithm, DigestBytes::new(image.raw().to_vec()));
    digest.map(Artifact::from_digest).map_err(Refusal::malformed)
}

/// Rekor's promise to include an entry, as cosign 2 stores it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Promise {
    signed_entry_timestamp: String,
    payload: LogEntry,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LogEntry {
    body: CanonicalizedBody,
    integrated_time: u64,
    log_index: u64,
    #[serde(rename = "logID")]
    log_id: String,
}

#[derive(Deserialize)]
struct Timestamp {
    #[serde(rename = "SignedRFC3161Timestamp")]
    token: String,
}

/// Converts the annotations of cosign 2 to the only format that `sigstore-verify` reads.
fn to_bundle(annotations: &Annotations) -> Result<Bundle, Refusal> {
    let certificate = annotations.certificate.as_ref().filter(|pem| !pem.is_empty()).ok_or(Refusal::NoCertificate)?;
    let certificate = DerCertificate::from_pem(certificate).map_err(Refusal::malformed)?;
    let mut entries = Vec::new();
    if let Some(promise) = &annotations.log_entry {
        let Promise { signed_entry_timestamp, payload } = serde_json::from_str(promise).map_err(Refusal::malformed)?;
        let log_id = decode_hex_bytes(&payload.log_id).ok_or_else(|| Refusal::malformed("the log ID is not hex"))?;
        entries.push(json!({
            "logIndex": payload.log_index.to_string(),
            "logId": { "keyId": LogKeyId::new(log_id) },
            "kindVersion": { "kind": "hashedrekord", "version": "0.0.1" },
            "integratedTime": payload.integrated_time.to_string(),
            "inclusionPromise": { "signedEntryTimestamp": signed_entry_timestamp },
            "canonicalizedBody": payload.body,
        }));
    }
    let mut timestamps = Vec::new();
    if let Some(timestamp) = &annotations.timestamp {
        let Timestamp { token } = serde_json::from_str(timestamp).map_err(Refusal::malformed)?;
        timestamps.push(json!({ "signedTimestamp": token }));
    }
    let bundle = json!({
        // Version 0.1 needs a promise, and no proof of inclusion.
        "mediaType": if entries.is_empty() { MediaType::Bundle0_2 } else { MediaType::Bundle0_1 },
        "verificationMaterial": {
            "x509CertificateChain": { "certificates": [{ "rawBytes": certificate }] },
            "tlogEntries": entries,
            "timestampVerificationData": { "rfc3161Timestamps": timestamps },
        },
        "messageSignature": { "signature": annotations.signature },
    });
    Bundle::from_json(&bundle.to_string()).map_err(Refusal::malformed)
}
