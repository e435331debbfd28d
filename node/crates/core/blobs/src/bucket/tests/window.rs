//! Uploads that are longer than their window on the local disk.

use std::os::unix::fs::FileExt as _;

use futures_util::{StreamExt as _, stream};

use super::*;
use crate::model::UploadError;
use crate::upload::{self, AppendRequest, Uploads};

const MIB: usize = 1 << 20;
const KEY: SessionKey = SessionKey([1; 16]);

struct Fixture {
    _directory: tempfile::TempDir,
    config: Config,
    bucket: Bucket,
    uploads: Arc<Uploads>,
    bytes: Bytes,
}

impl Fixture {
    /// A session that has the first `offset` bytes of a blob of 70 MiB.
    async fn at(offset: usize) -> Fixture {
        let directory = staging();
        let mut config = Config::new(directory.path().join("blobs"), CLUSTER, directory.path().join("index"));
        config.reserve = crate::Reserve::Bytes(0);
        format_disk(&config.root, CLUSTER, false).unwrap();
        let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
        bucket.write_settings.lock().allows_unequal_parts = true;
        let mut store = Store::open(&config, runtime::Tasks::new(), ThreadPool::new("test", 8)).unwrap();
        store.backend = Arc::new(bucket.clone());
        store.bucket = Some(bucket.clone());
        let uploads = Arc::new(Uploads::open(&Arc::new(store), &config).unwrap());
        let repository = domain::RepositoryName::parse("a").unwrap();
        upload::create(&uploads, KEY, repository, None, Default::default()).await.unwrap();
        let mut bytes = vec![0; 70 * MIB];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        let fixture = Fixture { _directory: directory, config, bucket, uploads, bytes: bytes.into() };
        fixture.append(fixture.bytes.slice(..offset), None).await.unwrap();
        fixture
    }

    async fn append(&self, bytes: Bytes, length: Option<u64>) -> Result<u64, UploadError> {
        let body = stream::iter([Ok::<_, String>(bytes)]).boxed();
        upload::append(&self.uploads, KEY, AppendRequest::new(None, length, body)).await
    }

    fn restart(&mut self) {
        self.uploads = Arc::new(Uploads::open(&self.uploads.store, &self.config).unwrap());
    }

    fn file(&self) -> File {
        File::options().read(true).write(true).open(self.uploads.store.layout.upload(KEY)).unwrap()
    }

    async fn assert_commits(&self, algorithm: Algorithm) {
        assert!(!upload::read(&self.uploads, KEY).await.unwrap().unwrap().is_whole());
        let (blob, _pin) = upload::complete(&self.uploads, KEY, algorithm.digest(&self.bytes)).await.unwrap();
        let object = self.bucket.objects.get(&self.bucket.keys.large_data(blob.copy)).await.unwrap();
        assert!(object.bytes().await.unwrap() == self.bytes);
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn failed_chunk_is_undone_although_the_bucket_has_its_bytes() {
    let offset = 19 * MIB + 5;
    let fixture = Fixture::at(offset).await;
    let failed = fixture.append(vec![9; 46 * MIB].into(), Some(1 << 30)).await;
    assert!(matches!(failed, Err(UploadError::Length { .. })), "{failed:?}");
    fixture.append(fixture.bytes.slice(offset..), None).await.unwrap();
    fixture.assert_commits(Algorithm::Sha256).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn upload_survives_a_restart_without_its_first_bytes() {
    if test_support::skip::skip_if_portable("the fallback keeps the first bytes") {
        return;
    }
    let mut fixture = Fixture::at(69 * MIB).await;
    fixture.restart();
    // As on a file system that does not report holes. The hole's size depends on how far the bucket was behind.
    let hole = rustix::fs::seek(fixture.file(), rustix::fs::SeekFrom::Data(0)).unwrap();
    fixture.file().write_all_at(&vec![0; hole as usize], 0).unwrap();
    fixture.append(fixture.bytes.slice(69 * MIB..), None).await.unwrap();
    fixture.assert_commits(Algorithm::Sha256).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn unannounced_algorithm_is_computed_from_the_bucket() {
    Fixture::at(70 * MIB).await.assert_commits(Algorithm::Sha512).await;
}

#[tokio::test]
async fn corrupt_bytes_before_a_checkpoint_are_not_sent_after_a_restart() {
    let mut fixture = Fixture::at(33 * MIB).await;
    fixture.restart();
    fixture.file().write_all_at(b"corrupt", 32 * MIB as u64 - 100).unwrap();
    let completed = upload::complete(&fixture.uploads, KEY, Algorithm::Sha256.digest(&fixture.bytes[..33 * MIB])).await;
    assert!(matches!(completed, Err(UploadError::Unknown)));
}
