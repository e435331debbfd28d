//! The cluster's internal certificate authority (CA). Its certificates bind a key to a node of the cluster.
//!
//! They do not expire, and are verified at a fixed time, so that a clock jump cannot partition the cluster. Membership
//! is decided by the replicated state instead.

mod lineage;

use std::sync::Arc;
use std::time::Duration;

use domain::{ClusterId, Incarnation, KeyId, NodeId};
use rcgen::{
    BasicConstraints, CertificateParams, IsCa, Issuer, KeyUsagePurpose, PublicKeyData, SanType, SignatureAlgorithm,
};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use zeroize::Zeroizing;

use self::lineage::Handover;
use crate::key::{Key, KeyError, certificate_key_id, certificate_parameters, key_error};
use crate::provider;

/// The fixed time at which node certificates are verified. It is within the validity period of all of them.
pub(crate) const VERIFICATION_TIME: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_767_225_600));

/// A DNS name in every node certificate, for clients that accept any member.
pub(crate) const ANY_MEMBER: &str = "member.longshore";

/// The identity in a node certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeName {
    pub cluster: ClusterId,
    pub incarnation: Incarnation,
    pub node: NodeId,
}

impl NodeName {
    /// The TLS server name of this node. It omits the cluster id, because a CA signs for only one cluster.
    pub(crate) fn host(&self) -> String {
        format!("n{}.i{}.longshore", self.node, self.incarnation)
    }

    /// The full identity, stored as a URI subject alternative name.
    fn uri(&self) -> String {
        let NodeName { cluster, incarnation, node } = self;
        format!("longshore://{cluster}/{incarnation}/{node}")
    }

    fn from_uri(text: &str) -> Option<NodeName> {
        let mut parts = text.strip_prefix("longshore://")?.split('/');
        let cluster = ClusterId::from_hex(parts.next()?)?;
        let (incarnation, node) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let name = NodeName { cluster, incarnation: Incarnation(incarnation), node: NodeId(node) };
        // Accept only the canonical spelling.
        (name.uri() == text).then_some(name)
    }

    /// Reads the identity from a certificate without verifying it.
    pub(crate) fn from_unverified(certificate: &CertificateDer<'_>) -> Option<NodeName> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let names = parsed.subject_alternative_name().ok()??;
        let mut uris = names.value.general_names.iter().filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        });
        let name = NodeName::from_uri(uris.next()?)?;
        uris.next().is_none().then_some(name)
    }
}

fn ca_parameters(cluster: ClusterId) -> CertificateParams {
    let mut parameters = certificate_parameters(&format!("longshore {cluster}"));
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    parameters
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.point
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// A CA with its private key, which issues node certificates. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClusterCa {
    cluster: ClusterId,
    key: Key,
    certificate: TrustAnchor,
}

impl ClusterCa {
    pub fn generate(cluster: ClusterId) -> ClusterCa {
        ClusterCa::with_lineage(cluster, Key::generate(), &[])
    }

    /// A new CA whose certificate proves that it succeeds this one.
    #[must_use]
    pub fn successor(&self) -> ClusterCa {
        let key = Key::generate();
        let handovers = [vec![Handover::signed(&self.key, key.id())], self.certificate.handovers()].concat();
        ClusterCa::with_lineage(self.cluster, key, &handovers)
    }

    /// A new CA for a cluster whose keys are lost. Its certificate proves only that its creator had a state with
    /// `state_secret`.
    pub fn restored(cluster: ClusterId, state_secret: &[u8]) -> ClusterCa {
        let key = Key::generate();
        let handover = Handover::restored(state_secret, key.id());
        ClusterCa::with_lineage(cluster, key, &[handover])
    }

    fn with_lineage(cluster: ClusterId, key: Key, handovers: &[Handover]) -> ClusterCa {
        let mut parameters = ca_parameters(cluster);
        parameters.custom_extensions.extend((!handovers.is_empty()).then(|| lineage::encode(handovers)));
        let certificate = parameters.self_signed(key.pair()).expect("the certificate parameters are valid");
        let anchor = TrustAnchor::from_der(certificate.der()).expect("a new certificate parses");
        ClusterCa { cluster, key, certificate: anchor }
    }

    /// Loads a CA from its certificate (DER) and key (PKCS#8).
    pub fn open(cluster: ClusterId, certificate: &[u8], key: &[u8]) -> Result<ClusterCa, KeyError> {
        let (key, anchor) = (Key::from_der(key)?, TrustAnchor::from_der(certificate)?);
        if anchor.key_id() != key.id() {
            return Err(key_error("the CA's key does not match its certificate"));
        }
        Ok(ClusterCa { cluster, key, certificate: anchor })
    }

    /// The private key (PKCS#8). Seal it before storing it.
    pub fn secret(&self) -> Zeroizing<Vec<u8>> {
        self.key.secret()
    }

    /// The CA certificate.
    pub fn anchor(&self) -> &TrustAnchor {
        &self.certificate
    }

    /// Issues a node certificate. The caller must have verified possession of the private key.
    pub fn sign(&self, name: &NodeName, public_key: &PublicKey) -> Result<Vec<u8>, KeyError> {
        let text = |text: String| text.try_into().map_err(key_error);
        let mut parameters = certificate_parameters(&name.host());
        parameters.subject_alt_names = vec![
            SanType::DnsName(text(name.host())?),
            SanType::DnsName(text(ANY_MEMBER.to_owned())?),
            SanType::URI(text(name.uri())?),
        ];
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let issuing = ca_parameters(self.cluster);
        let issuer = Issuer::from_params(&issuing, self.key.pair());
        let signed = parameters.signed_by(public_key, &issuer).map_err(key_error)?;
        Ok(signed.der().to_vec())
    }
}

/// The public key of a node or an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    id: KeyId,
    point: Vec<u8>,
}

impl PublicKey {
    pub fn from_key(key: &Key) -> PublicKey {
        PublicKey { id: key.id(), point: key.pair().der_bytes().to_vec() }
    }

    /// A certificate's public key, or None if it does not have the length of a P-256 key.
    pub(crate) fn from_certificate(certificate: &CertificateDer<'_>) -> Option<PublicKey> {
        /// The length of an uncompressed P-256 point.
        const POINT_BYTES: usize = 65;
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let point = parsed.public_key().subject_public_key.data.to_vec();
        (point.len() == POINT_BYTES).then_some(PublicKey { id: certificate_key_id(certificate)?, point })
    }

    pub fn id(&self) -> KeyId {
        self.id
    }
}

/// A CA certificate, against which node certificates are verified. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("TrustAnchor({key})")]
pub struct TrustAnchor {
    der: CertificateDer<'static>,
    key: KeyId,
    pub(crate) roots: Arc<RootCertStore>,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl TrustAnchor {
    pub fn from_der(der: &[u8]) -> Result<TrustAnchor, KeyError> {
        let der = CertificateDer::from(der.to_vec());
        let key = certificate_key_id(&der).ok_or_else(|| key_error("not an X.509 certificate"))?;
        let mut roots = RootCertStore::empty();
        roots.add(der.clone()).map_err(key_error)?;
        let roots = Arc::new(roots);
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build().map_err(key_error)?;
        Ok(TrustAnchor { der, key, roots, verifier })
    }

    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// The fingerprint of the CA's key, which a joining node knows in advance.
    pub fn key_id(&self) -> KeyId {
        self.key
    }

    /// Whether this CA replaced `earlier`, directly or indirectly.
    pub fn succeeds(&self, earlier: &TrustAnchor) -> bool {
        lineage::predecessors(&self.handovers(), self.key).any(|key| key == earlier.key)
    }

    /// Whether this CA or a predecessor was created by [`ClusterCa::restored`] with this secret.
    pub(crate) fn is_restored_from(&self, state_secret: &[u8]) -> bool {
        lineage::is_restored_from(&self.handovers(), self.key, state_secret)
    }

    fn handovers(&self) -> Vec<Handover> {
        lineage::decode(&self.der).unwrap_or_default()
    }

    pub(crate) fn certificate(&self) -> CertificateDer<'static> {
        self.der.clone()
    }

    /// Returns a certificate's node identity if this CA issued it.
    pub fn verify_node(&self, certificate: &[u8]) -> Option<NodeName> {
        let certificate = CertificateDer::from(certificate);
        // Security control: node-certificate-issuer
        self.verifier.verify_client_cert(&certificate, &[], VERIFICATION_TIME).ok()?;
        NodeName::from_unverified(&certificate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: NodeName = NodeName { cluster: ClusterId([7; 16]), incarnation: Incarnation(3), node: NodeId(12) };

    #[test]
    fn lineage_leads_forward_for_a_bounded_number_of_rotations() {
        let first = ClusterCa::generate(ClusterId([7; 16]));
        let last = (0..lineage::HANDOVERS_MAX).fold(first.clone(), |ca, _| ca.successor());
        assert!(last.anchor().succeeds(first.anchor()) && !first.anchor().succeeds(last.anchor()));
        assert!(!last.successor().anchor().succeeds(first.anchor()));
        assert!(!first.successor().anchor().succeeds(first.successor().anchor()), "siblings are unrelated");
    }

    #[test]
    fn copied_lineage_proves_nothing_for_another_key() {
        let restored = ClusterCa::restored(ClusterId([7; 16]), b"secret");
        for genuine in [restored.successor(), restored.clone()] {
            assert!(genuine.anchor().is_restored_from(b"secret") && !genuine.anchor().is_restored_from(b"other"));
            let forged = ClusterCa::with_lineage(genuine.cluster, Key::generate(), &genuine.anchor().handovers());
            assert!(!forged.anchor().succeeds(restored.anchor()) && !forged.anchor().is_restored_from(b"secret"));
        }
    }

    #[test]
    fn only_certificates_issued_by_ca_identify_a_node() {
        let (ca, other) = (ClusterCa::generate(NAME.cluster), ClusterCa::generate(NAME.cluster));
        let key = Key::generate();
        let signed = ca.sign(&NAME, &PublicKey::from_key(&key)).expect("signed");
        assert_eq!(ca.anchor().verify_node(&signed), Some(NAME));
        assert_eq!(certificate_key_id(&CertificateDer::from(signed.clone())), Some(key.id()));
        assert_eq!(other.anchor().verify_node(&signed), None, "another CA with the same name");
        assert_eq!(ca.anchor().verify_node(&key.bare_certificate()), None, "a self-signed certificate");
        assert_eq!(ca.anchor().verify_node(ca.anchor().der()), None, "the CA's own certificate");
        for at in (0..signed.len()).step_by(7) {
            let mut corrupt = signed.clone();
            corrupt[at] ^= 1;
            assert_eq!(ca.anchor().verify_node(&corrupt), None, "byte {at}");
        }
    }

    #[test]
    fn ca_reloads_from_key_and_certificate() {
        let ca = ClusterCa::generate(NAME.cluster);
        let (certificate, secret) = (ca.anchor().der().to_vec(), ca.secret());
        let reloaded = ClusterCa::open(NAME.cluster, &certificate, &secret).expect("the CA loads");
        let signed = reloaded.sign(&NAME, &PublicKey::from_key(&Key::generate())).expect("signed");
        assert_eq!(ca.anchor().verify_node(&signed), Some(NAME));
        let other = ClusterCa::generate(NAME.cluster);
        assert!(ClusterCa::open(NAME.cluster, &certificate, &other.secret()).is_err());
    }

    #[test]
    fn node_uri_must_be_canonical() {
        assert_eq!(NodeName::from_uri(&NAME.uri()), Some(NAME));
        let uri = NAME.uri();
        for other in [format!("{uri}/"), uri.replace("/12", "/012"), uri.replace("/12", "/+12"), uri.to_uppercase()] {
            assert_eq!(NodeName::from_uri(&other), None, "{other}");
        }
    }
}
