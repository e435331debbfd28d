//! The node's key file: its private key, its certificate, the CA certificate and the shared cluster keys.
//!
//! Only the file's owner can read it. A cluster created without mTLS (`peer.insecure`) has no such file. Keys are
//! persisted before they are used. The CA's private key stays in the file only until the replicated state holds it
//! sealed.

pub(crate) mod sealer;
mod token_secrets;

use std::collections::BTreeMap;
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use credentials::Signer;
use domain::digest::{decode_hex_bytes, encode_hex};
use domain::{ClusterId, Incarnation, KeyId, NodeId};
use parking_lot::{Mutex, RwLock};
use runtime::{clock, random};
use state::rows;
use tls::{
    ClusterCa, ClusterKey, Key, KeyError, NodeName, PeerClient, PeerCredentials, PeerServer, PeerTrust, PublicKey,
    TrustAnchor, Zeroizing,
};

use crate::secret_files::SecretFiles;

const FILE_NAME: &str = "keys";
const HEADER: &str = "longshore keys 1";
/// Sealing context of the secret that signs client tokens.
const SIGNING_CONTEXT: &str = "signing";
/// Sealing context of the CA's private key.
const CA_CONTEXT: &str = "authority";

/// Keys of a node. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Keys({:?})", _0.name)]
pub struct Keys(Arc<Inner>);

struct Inner {
    name: NodeName,
    node_key: Key,
    /// Oldest first. New secrets are sealed with the last key, which removed nodes do not have.
    cluster_keys: RwLock<Vec<ClusterKey>>,
    /// Serializes writes to the key file.
    write_lock: Mutex<()>,
    /// A CA that this node generated and that the replicated state may not hold yet.
    unpublished_ca: Option<ClusterCa>,
    /// True once the state holds the generated CA, so that the key file omits it.
    is_ca_published: AtomicBool,
    /// The nodes at the time of the join. They are trusted until the local state has caught up.
    peers: InitialPeers,
    tls_identity: RwLock<TlsIdentity>,
}

/// The node's certificate, its CA and the TLS configurations built from them.
#[derive(Clone)]
struct TlsIdentity {
    certificate: Vec<u8>,
    anchor: TrustAnchor,
    client: PeerClient,
    server: PeerServer,
}

impl TlsIdentity {
    fn new(node_key: &Key, certificate: Vec<u8>, anchor: TrustAnchor) -> Result<TlsIdentity, KeyError> {
        let identity = PeerCredentials::for_node(node_key, &certificate, &anchor);
        let client = PeerClient::new(&identity, PeerTrust::Members(vec![anchor.clone()], Vec::new()))?;
        let server = PeerServer::new(&identity, &anchor)?;
        Ok(TlsIdentity { certificate, anchor, client, server })
    }
}

/// The credentials that the cluster issues to a joining node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinCredentials {
    pub certificate: Vec<u8>,
    pub ca_certificate: Vec<u8>,
    pub cluster_keys: Vec<Vec<u8>>,
    pub peers: InitialPeers,
}

/// A node that was in the cluster when this node joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialPeer {
    /// Its concatenated key ids, as stored in its row.
    pub keys: Vec<u8>,
    /// Its peer address, as `host:port`.
    pub address: String,
}

pub type InitialPeers = BTreeMap<NodeId, InitialPeer>;

/// True if the concatenated key ids in `row` include `key`.
pub fn contains_key(row: &[u8], key: KeyId) -> bool {
    KeyId::decode_list(row).any(|known| known == key)
}

/// A node retains the first cluster key, plus recent ones that secrets may still be sealed with.
const CLUSTER_KEYS_MAX: usize = 33;

fn read_cluster_keys(raw: &[impl AsRef<[u8]>]) -> Option<Vec<ClusterKey>> {
    raw.iter().map(|raw| ClusterKey::from_bytes(raw.as_ref())).collect()
}

/// Formats a key file line in memory that is zeroed on drop.
fn secret_line(name: &str, secret: &[u8]) -> Zeroizing<String> {
    Zeroizing::new([name, " = ", &Zeroizing::new(encode_hex(secret)), "\n"].concat())
}

fn cluster_key_line((number, key): (usize, &ClusterKey)) -> Zeroizing<String> {
    let number = if number == 0 { String::new() } else { format!("-{number}") };
    secret_line(&format!("cluster_key{number}"), key.secret())
}

fn invalid_data(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

impl Keys {
    fn new(
        name: NodeName,
        node_key: Key,
        certificate: Vec<u8>,
        anchor: TrustAnchor,
        cluster_keys: Vec<ClusterKey>,
        unpublished_ca: Option<ClusterCa>,
        peers: InitialPeers,
    ) -> Result<Keys, KeyError> {
        let tls_identity = RwLock::new(TlsIdentity::new(&node_key, certificate, anchor)?);
        let cluster_keys = RwLock::new(cluster_keys);
        let (write_lock, is_ca_published) = (Mutex::default(), AtomicBool::new(false));
        let inner =
            Inner { name, node_key, cluster_keys, write_lock, unpublished_ca, is_ca_published, peers, tls_identity };
        Ok(Keys(Arc::new(inner)))
    }

    fn tls_identity(&self) -> TlsIdentity {
        self.0.tls_identity.read().clone()
    }

    /// Generates the CA and keys for the first node of a cluster.
    pub fn for_new_cluster(name: NodeName) -> Result<Keys, KeyError> {
        Keys::with_ca(name, ClusterCa::generate(name.cluster), vec![ClusterKey::generate()])
    }

    /// Keys of a node that is restored from a backup. `cluster_keys` is empty if the backup holds none.
    pub fn from_backup(name: NodeName, row: &rows::CaRow, cluster_keys: Vec<ClusterKey>) -> Result<Keys, KeyError> {
        if cluster_keys.is_empty() {
            let ca = ClusterCa::restored(name.cluster, &row.sealed_key);
            return Keys::with_ca(name, ca, vec![ClusterKey::generate()]);
        }
        let secret = cluster_keys.iter().find_map(|key| key.open(CA_CONTEXT, &row.sealed_key));
        let secret = secret.ok_or("the keys in the backup do not match its metadata")?;
        Keys::with_ca(name, ClusterCa::open(name.cluster, &row.certificate, &secret)?.successor(), cluster_keys)
    }

    fn with_ca(name: NodeName, ca: ClusterCa, cluster_keys: Vec<ClusterKey>) -> Result<Keys, KeyError> {
        let node_key = Key::generate();
        let certificate = ca.sign(&name, &PublicKey::from_key(&node_key))?;
        let anchor = ca.anchor().clone();
        Keys::new(name, node_key, certificate, anchor, cluster_keys, Some(ca), InitialPeers::new())
    }

    /// Builds the keys of a joining node from the credentials issued to it.
    pub fn from_join(name: NodeName, node_key: Key, credentials: &JoinCredentials) -> Result<Keys, KeyError> {
        let JoinCredentials { certificate, ca_certificate: ca, cluster_keys, peers } = credentials;
        let anchor = TrustAnchor::from_der(ca)?;
        let cluster_keys = read_cluster_keys(cluster_keys).ok_or("invalid cluster key")?;
        Keys::new(name, node_key, certificate.clone(), anchor, cluster_keys, None, peers.clone())
    }

    /// Returns the same keys with a new certificate for `name`, for example in a new incarnation.
    pub fn reissue(&self, name: NodeName, ca: &rows::CaRow) -> Result<Keys, KeyError> {
        let Inner { node_key, peers, .. } = &*self.0;
        let ca = self.unseal_ca(ca)?;
        let certificate = ca.sign(&name, &PublicKey::from_key(node_key))?;
        let (anchor, peers) = (ca.anchor().clone(), peers.clone());
        Keys::new(name, node_key.clone(), certificate, anchor, self.cluster_keys(), None, peers)
    }

    /// Reissues the node's certificate under a new CA. Persists it, then uses it for new connections. Blocking.
    pub fn renew_certificate(&self, files: &SecretFiles, ca: &rows::CaRow) -> io::Result<()> {
        let _guard = self.0.write_lock.lock();
        let renewed = self.reissue(self.0.name, ca).map_err(invalid_data)?;
        renewed.write(files)?;
        *self.0.tls_identity.write() = renewed.tls_identity();
        Ok(())
    }

    pub fn cluster_keys(&self) -> Vec<ClusterKey> {
        self.0.cluster_keys.read().clone()
    }

    /// Exports the cluster keys for peers and encrypted backups.
    pub fn export_cluster_keys(&self) -> Vec<Vec<u8>> {
        self.cluster_keys().iter().map(|key| key.secret().to_vec()).collect()
    }

    /// Adds and persists the cluster keys that this node does not have yet. Blocking.
    pub fn import_cluster_keys(&self, files: &SecretFiles, shared: &[Vec<u8>]) -> io::Result<()> {
        let _guard = self.0.write_lock.lock();
        let mut known = self.cluster_keys();
        let given = read_cluster_keys(shared).ok_or_else(|| invalid_data("invalid cluster key"))?;
        let is_new = |key: &ClusterKey| known.iter().all(|other| other.secret() != key.secret());
        let new: Vec<ClusterKey> = given.into_iter().filter(is_new).collect();
        if new.is_empty() {
            return Ok(());
        }
        known.extend(new);
        // Keep the first key, which signs upload ids. No secret is still sealed with the oldest of the others.
        let surplus = known.len().saturating_sub(CLUSTER_KEYS_MAX);
        known.drain(1..=surplus);
        let unpublished_ca = self.0.unpublished_ca.as_ref().filter(|_| !self.0.is_ca_published.load(Ordering::Relaxed));
        files.write(FILE_NAME, &self.encode(unpublished_ca, &known))?;
        *self.0.cluster_keys.write() = known;
        Ok(())
    }

    fn seal(&self, context: &str, secret: &[u8]) -> Vec<u8> {
        let newest = self.cluster_keys().pop();
        newest.expect("a cluster always has at least one key").seal(context, secret)
    }

    fn unseal(&self, context: &str, sealed: &[u8]) -> Option<impl Deref<Target = Vec<u8>> + use<>> {
        self.cluster_keys().iter().rev().find_map(|key| key.open(context, sealed))
    }

    /// True if this node has the cluster key that the CA key is sealed with.
    pub fn can_unseal_ca(&self, row: &rows::CaRow) -> bool {
        self.unseal(CA_CONTEXT, &row.sealed_key).is_some()
    }

    /// Generates the next CA, with its key sealed for the state. Needed because a removed node knows the current CA
    /// key.
    pub fn generate_next_ca(&self, current: Option<&rows::CaRow>) -> rows::CaRow {
        let current = current.and_then(|row| self.unseal_ca(row).ok());
        let ca = current.map_or_else(|| ClusterCa::generate(self.0.name.cluster), |current| current.successor());
        // Security control: ca-key-encrypted
        let sealed_key = self.seal(CA_CONTEXT, &ca.secret());
        rows::CaRow { certificate: ca.anchor().der().to_vec(), sealed_key }
    }

    /// Reads the key file, or returns `None` if there is none. Blocking.
    pub fn read(files: &SecretFiles) -> io::Result<Option<Keys>> {
        files.read(FILE_NAME)?.map(|text| Keys::decode(&Zeroizing::new(text)).map_err(invalid_data)).transpose()
    }

    /// Writes the file durably. Blocking.
    pub fn write(&self, files: &SecretFiles) -> io::Result<()> {
        files.write(FILE_NAME, &self.encode(self.0.unpublished_ca.as_ref(), &self.cluster_keys()))
    }

    /// Rewrites the file without the CA key, once the replicated state holds it. Blocking.
    pub fn mark_ca_published(&self, files: &SecretFiles) -> io::Result<()> {
        let _guard = self.0.write_lock.lock();
        self.0.is_ca_published.store(true, Ordering::Relaxed);
        files.write(FILE_NAME, &self.encode(None, &self.cluster_keys()))
    }

    /// Encodes the file. The parts are joined in one allocation, so that no secret is left in freed memory.
    fn encode(&self, unpublished_ca: Option<&ClusterCa>, cluster_keys: &[ClusterKey]) -> Zeroizing<String> {
        let Inner { name, node_key, peers, .. } = &*self.0;
        let TlsIdentity { certificate, anchor, .. } = self.tls_identity();
        let NodeName { cluster, incarnation, node } = name;
        let (certificate, ca) = (encode_hex(&certificate), encode_hex(anchor.der()));
        let mut parts = vec![
            format!("{HEADER}\ncluster = {cluster}\nincarnation = {incarnation}\nnode = {node}\n").into(),
            secret_line("key", &node_key.secret()),
            format!("certificate = {certificate}\nauthority = {ca}\n").into(),
        ];
        parts.extend(cluster_keys.iter().enumerate().map(cluster_key_line));
        parts.extend(unpublished_ca.map(|ca| secret_line("founded", &ca.secret())));
        for (node, InitialPeer { keys, address }) in peers {
            parts.push(format!("member-{node} = {}@{address}\n", encode_hex(keys)).into());
        }
        let body = Zeroizing::new(parts.iter().map(|part| part.as_str()).collect::<Vec<_>>().concat());
        let checksum = blake3::hash(body.as_bytes());
        Zeroizing::new([body.as_str(), "checksum = ", &checksum.to_hex(), "\n"].concat())
    }

    fn decode(text: &str) -> Result<Keys, KeyError> {
        let invalid = || KeyError::from("the key file is corrupt or has an unsupported format");
        let (body, checksum) = text.split_once("checksum = ").ok_or_else(invalid)?;
        if blake3::hash(body.as_bytes()).to_hex().as_str() != checksum.trim_end() || !body.starts_with(HEADER) {
            return Err(invalid());
        }
        let fields: BTreeMap<&str, &str> = body.lines().filter_map(|line| line.split_once(" = ")).collect();
        let field = |name: &str| fields.get(name).copied().ok_or_else(invalid);
        let bytes = |name: &str| decode_hex_bytes(field(name)?).map(Zeroizing::new).ok_or_else(invalid);
        let name = NodeName {
            cluster: ClusterId::from_hex(field("cluster")?).ok_or_else(invalid)?,
            incarnation: Incarnation(field("incarnation")?.parse().map_err(|_| invalid())?),
            node: NodeId(field("node")?.parse().map_err(|_| invalid())?),
        };
        let ca = bytes("authority")?;
        let unpublished_ca = match fields.get("founded") {
            Some(_) => Some(ClusterCa::open(name.cluster, &ca, &bytes("founded")?)?),
            None => None,
        };
        let later = (1..CLUSTER_KEYS_MAX).map_while(|number| bytes(&format!("cluster_key-{number}")).ok());
        let cluster_keys: Vec<_> = std::iter::once(bytes("cluster_key")?).chain(later).collect();
        let cluster_keys = read_cluster_keys(&cluster_keys).ok_or_else(invalid)?;
        let node_key = Key::from_der(&bytes("key")?)?;
        let read_peer = |(name, text): (&&str, &&str)| {
            let (keys, address) = text.split_once('@')?;
            let peer = InitialPeer { keys: decode_hex_bytes(keys)?, address: address.to_owned() };
            Some((NodeId(name.strip_prefix("member-")?.parse().ok()?), peer))
        };
        let peers = fields.iter().filter_map(read_peer).collect();
        let (certificate, anchor) = (bytes("certificate")?.to_vec(), TrustAnchor::from_der(&ca)?);
        Keys::new(name, node_key, certificate, anchor, cluster_keys, unpublished_ca, peers)
    }

    /// The node that owns these keys.
    pub fn name(&self) -> NodeName {
        self.0.name
    }

    /// Id of the node's own key.
    pub fn id(&self) -> KeyId {
        self.0.node_key.id()
    }

    /// The cluster's CA certificate.
    pub fn anchor(&self) -> TrustAnchor {
        self.tls_identity().anchor
    }

    /// The nodes at the time this node joined.
    pub fn initial_peers(&self) -> &InitialPeers {
        &self.0.peers
    }

    /// The TLS configuration for outgoing peer connections.
    pub fn client(&self) -> PeerClient {
        self.tls_identity().client
    }

    /// The TLS configuration for incoming peer connections.
    pub fn server(&self) -> PeerServer {
        self.tls_identity().server
    }

    /// Generates a secret for signing client tokens, sealed for the state. The tokens of `previous` stay valid.
    pub fn generate_signing_secret(&self, previous: Option<&[u8]>) -> Vec<u8> {
        let previous = previous.and_then(|sealed| self.unseal(SIGNING_CONTEXT, sealed));
        let previous = previous.as_deref().map_or(&[][..], Vec::as_slice);
        self.seal(SIGNING_CONTEXT, &token_secrets::rotate(previous, random::bytes(), clock::wall_ms()))
    }

    /// Builds the client token signer from the sealed secret in the state.
    pub(crate) fn token_signer(&self, sealed: &[u8]) -> Option<Signer> {
        token_secrets::signer(&self.unseal(SIGNING_CONTEXT, sealed)?, clock::wall_ms())
    }

    /// A signer for `purpose` that is identical on all nodes.
    pub fn signer(&self, purpose: &str) -> Signer {
        let first = self.cluster_keys().swap_remove(0);
        Signer::new(first.secret(), purpose)
    }

    /// The certificate and sealed key of a CA that this node generated and may still have to publish.
    pub fn unpublished_ca(&self) -> Option<rows::CaRow> {
        let unpublished_ca = self.0.unpublished_ca.as_ref()?;
        let sealed_key = self.seal(CA_CONTEXT, &unpublished_ca.secret());
        Some(rows::CaRow { certificate: unpublished_ca.anchor().der().to_vec(), sealed_key })
    }

    fn unseal_ca(&self, row: &rows::CaRow) -> Result<ClusterCa, KeyError> {
        let opened = self.unseal(CA_CONTEXT, &row.sealed_key);
        let secret = opened.ok_or("the CA key is sealed with a cluster key that this node does not have")?;
        ClusterCa::open(self.0.name.cluster, &row.certificate, &secret)
    }

    /// Issues a certificate and the cluster keys to a joining node.
    pub fn issue_credentials(
        &self,
        row: &rows::CaRow,
        node: NodeId,
        holder: &PublicKey,
        peers: InitialPeers,
    ) -> Result<JoinCredentials, KeyError> {
        let ca = self.unseal_ca(row)?;
        let certificate = ca.sign(&NodeName { node, ..self.0.name }, holder)?;
        let cluster_keys = self.export_cluster_keys();
        Ok(JoinCredentials { certificate, ca_certificate: row.certificate.clone(), cluster_keys, peers })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    const FIRST_NODE: NodeName = NodeName { cluster: ClusterId([7; 16]), incarnation: Incarnation(1), node: NodeId(1) };

    fn files(dir: &tempfile::TempDir) -> SecretFiles {
        SecretFiles { dir: dir.path().to_owned(), seal_keys: crate::secret_files::SealKeys::default() }
    }

    #[test]
    fn key_file_is_private_and_survives_join_and_rotation() {
        let dir = tempfile::tempdir().expect("a folder");
        assert!(Keys::read(&files(&dir)).expect("a missing file is not an error").is_none());
        let keys = Keys::for_new_cluster(FIRST_NODE).expect("made");
        keys.write(&files(&dir)).expect("written");
        let file = dir.path().join(FILE_NAME);
        let mode = std::fs::metadata(&file).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let again = Keys::read(&files(&dir)).expect("read").expect("there");
        assert_eq!((again.name(), again.id()), (FIRST_NODE, keys.id()));
        let row = again.unpublished_ca().expect("the CA key is retained until it is published");
        again.mark_ca_published(&files(&dir)).expect("written");
        again.import_cluster_keys(&files(&dir), &[vec![8; 32]]).expect("written");
        let published = Keys::read(&files(&dir)).expect("read").expect("there");
        assert!(published.unpublished_ca().is_none());
        // The published CA is enough to issue certificates.
        let peer = InitialPeer { keys: published.id().as_bytes().to_vec(), address: "127.0.0.1:7000".to_owned() };
        let peers = InitialPeers::from([(NodeId(1), peer)]);
        let (joining, two) = (Key::generate(), NodeName { node: NodeId(2), ..FIRST_NODE });
        let credentials = published
            .issue_credentials(&row, NodeId(2), &PublicKey::from_key(&joining), peers.clone())
            .expect("signed");
        let joined = Keys::from_join(two, joining, &credentials).expect("keys");
        assert_eq!(published.anchor().verify_node(&credentials.certificate), Some(two));
        let other = tempfile::tempdir().expect("a folder");
        joined.write(&files(&other)).expect("written");
        let restarted = Keys::read(&files(&other)).expect("read").expect("there");
        assert_eq!((joined.initial_peers(), restarted.initial_peers()), (&peers, &peers));
        let later = NodeName { incarnation: Incarnation(9), ..two };
        assert_eq!(joined.reissue(later, &row).expect("signed").name(), later);
        // A new CA certifies the same node key, and the certificate survives a restart.
        let newer = published.generate_next_ca(None);
        published.renew_certificate(&files(&dir), &newer).expect("renewed");
        let restarted = Keys::read(&files(&dir)).expect("read").expect("there");
        for keys in [&published, &restarted] {
            assert_eq!((keys.anchor().der(), keys.id()), (newer.certificate.as_slice(), again.id()));
        }
        // Secrets are sealed with the newest cluster key, which peers must import first.
        let newest = [published.export_cluster_keys(), vec![vec![9; 32]]].concat();
        published.import_cluster_keys(&files(&dir), &newest).expect("written");
        let sealed = published.generate_next_ca(None);
        assert!(!joined.can_unseal_ca(&sealed) && published.can_unseal_ca(&row));
        joined.import_cluster_keys(&files(&other), &published.export_cluster_keys()).expect("written");
        for keys in [&joined, &Keys::read(&files(&other)).expect("read").expect("there")] {
            assert!(keys.can_unseal_ca(&sealed) && keys.can_unseal_ca(&row));
        }
        let unrelated = Keys::for_new_cluster(FIRST_NODE).expect("made");
        assert!(
            unrelated.issue_credentials(&row, NodeId(3), &PublicKey::from_key(&Key::generate()), peers).is_err(),
            "a different cluster key must not unseal the CA"
        );
        let text = std::fs::read_to_string(&file).expect("read").replace("node = 1", "node = 2");
        std::fs::write(&file, text).expect("written");
        assert!(Keys::read(&files(&dir)).is_err());
    }

    #[test]
    fn sealed_secrets_contain_no_plaintext() {
        let keys = Keys::for_new_cluster(FIRST_NODE).expect("made");
        let (first, later) =
            (keys.unpublished_ca().expect("the first node generates a CA"), keys.generate_next_ca(None));
        for (context, sealed) in [
            (CA_CONTEXT, first.sealed_key),
            (CA_CONTEXT, later.sealed_key),
            (SIGNING_CONTEXT, keys.generate_signing_secret(None)),
        ] {
            let secret = keys.unseal(context, &sealed).expect("the secret unseals").to_vec();
            assert!(!sealed.windows(16).any(|part| secret.windows(16).any(|window| window == part)), "{context}");
        }
    }
}
