//! Generates an OCI image that any client can pull and unpack. It has one file of random bytes, and no program.

use bytes::Bytes;
use domain::digest::Algorithm;
use serde_json::{Value, json};

use crate::commands::bench::requests::MANIFEST_MEDIA_TYPE;

pub(super) struct Image {
    pub(super) manifest: Bytes,
    /// The configuration and the layer.
    pub(super) blobs: [Blob; 2],
}

pub(super) struct Blob {
    pub(super) digest: String,
    pub(super) bytes: Bytes,
}

impl Image {
    /// The same arguments give the same image, so a repeated demo stores nothing new.
    pub(super) fn generate(name: &str, file_bytes: usize) -> Image {
        let layer = Blob::new(layer(name, file_bytes));
        let config = json!({
            "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
            "os": "linux",
            "config": { "Labels": { "org.opencontainers.image.title": name } },
            "rootfs": { "type": "layers", "diff_ids": [layer.digest] },
            "history": [{ "created_by": "cluster-cli dev --demo" }],
        });
        let config = Blob::new(config.to_string().into_bytes());
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_MEDIA_TYPE,
            "config": config.descriptor("application/vnd.oci.image.config.v1+json"),
            "layers": [layer.descriptor("application/vnd.oci.image.layer.v1.tar")],
        });
        Image { manifest: manifest.to_string().into(), blobs: [config, layer] }
    }

    pub(super) fn size(&self) -> u64 {
        self.blobs.iter().map(|blob| blob.bytes.len() as u64).sum()
    }
}

impl Blob {
    fn new(bytes: Vec<u8>) -> Blob {
        Blob { digest: Algorithm::Sha256.digest(&bytes).to_string(), bytes: bytes.into() }
    }

    fn descriptor(&self, media_type: &str) -> Value {
        json!({ "mediaType": media_type, "digest": self.digest, "size": self.bytes.len() })
    }
}

fn layer(seed: &str, file_bytes: usize) -> Vec<u8> {
    let mut content = vec![0; file_bytes];
    blake3::Hasher::new().update(seed.as_bytes()).finalize_xof().fill(&mut content);
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(file_bytes as u64);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    let mut archive = tar::Builder::new(Vec::new());
    let appended = archive.append_data(&mut header, "demo.bin", content.as_slice());
    appended.and_then(|()| archive.into_inner()).expect("writing to memory cannot fail")
}
