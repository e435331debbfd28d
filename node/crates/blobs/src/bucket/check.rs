//! What a store of others can do, found out by trying it. Source: what thirteen servers were seen to do, docs/stores.md.

use std::io::{self, Write as _};
use std::time::Duration;

use bytes::Bytes;
use domain::{CopyId, Digest};
use futures_util::TryStreamExt as _;
use futures_util::future::join_all;
use object_store::{Error, ObjectStore as _, PutMode, PutPayload};
use runtime::clock;

use super::{Bucket, BucketConfig, fault};
use crate::disk::{Source as _, prefix_number};

/// What is sent in parts: two of them. Unit: bytes.
const LARGE_BYTES: usize = 17 * 1024 * 1024 + 5;
/// Who tries to make one object at once.
const RACERS: usize = 8;
const ROUNDS: u32 = 10;
const ONCE: &str = "create once";
/// How long those who come at once wait for their answers: without them the cluster decides, so a birth does not wait a minute for it.
const RACE_MAX: Duration = Duration::from_secs(10);
/// What is put has this digest, which nothing has.
pub(super) const TRIED: Digest = Digest::Sha256([0; 32]);

/// Something that a store can do, or cannot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capability {
    /// What was tried.
    pub name: &'static str,
    /// What came of it; an error says what was wrong.
    pub found: Result<String, String>,
    /// Without it nothing can be kept there.
    pub is_required: bool,
}

/// Tries a bucket, below its prefix, and leaves nothing there. Blocks, on whatever thread.
pub fn check_bucket(config: &BucketConfig) -> io::Result<Vec<Capability>> {
    super::alone(config, |bucket| Ok(check(bucket)))
}

/// Whether an object can be made that nobody else makes at the same time.
pub(super) fn makes_once(capabilities: &[Capability]) -> bool {
    capabilities.iter().any(|capability| capability.name == ONCE && capability.found.is_ok())
}

/// What is wrong with a store that cannot be used.
pub(super) fn refusal(capabilities: &[Capability]) -> Option<String> {
    let missing = capabilities.iter().filter(|capability| capability.is_required);
    let missing = missing.filter_map(|capability| Some((capability.name, capability.found.as_ref().err()?)));
    let missing: Vec<String> = missing.map(|(name, why)| format!("{name}: {why}")).collect();
    (!missing.is_empty()).then(|| missing.join("; "))
}

pub(super) fn check(bucket: &Bucket) -> Vec<Capability> {
    let trial = Trial { bucket, digest: TRIED, copy: runtime::random::copy_id() };
    let first = Capability { name: "put, get, ranges", found: trial.small().map_err(words), is_required: true };
    if first.found.is_err() {
        // Whoever cannot be reached, or lets nobody in, says the same to everything.
        return vec![first];
    }
    let mut found = vec![
        first,
        Capability { name: "listing", found: trial.listed().map_err(words), is_required: true },
        Capability { name: "delete, again too", found: trial.deleted().map_err(words), is_required: true },
        Capability { name: "parts", found: trial.parts().map_err(words), is_required: true },
        Capability { name: ONCE, found: trial.created_once().map_err(words), is_required: false },
    ];
    let speed = trial.round_trips().map_err(words);
    found.push(Capability { name: "round trip", found: speed, is_required: false });
    found
}

fn words(error: io::Error) -> String {
    error.to_string()
}

/// Objects that nobody else has.
struct Trial<'a> {
    bucket: &'a Bucket,
    digest: Digest,
    copy: CopyId,
}

fn differs(what: &str) -> io::Error {
    io::Error::other(what.to_owned())
}

impl Trial<'_> {
    fn key(&self) -> object_store::path::Path {
        self.bucket.names.blob(&self.digest, self.copy)
    }

    fn small(&self) -> io::Result<String> {
        let key = self.key();
        self.bucket.put(&key, Bytes::from_static(b"what was put"))?;
        let object = super::Object::new(self.bucket.clone(), key.clone());
        let mut middle = [0; 3];
        object.read_exact_at(&mut middle, 5)?;
        if &middle != b"was" {
            return Err(differs("a range of an object has other bytes than it"));
        }
        self.bucket.put(&key, Bytes::from_static(b"another"))?;
        match self.bucket.size_of(&key)? {
            Some(7) => Ok("at once, and as it was put".to_owned()),
            _ => Err(differs("an object is not what was put last")),
        }
    }

    fn listed(&self) -> io::Result<String> {
        // Not the whole store: it may have millions.
        let below = self.bucket.names.prefix(self.digest.algorithm(), prefix_number(&self.digest));
        let found: Vec<_> = self.bucket.wait(self.bucket.objects.list(Some(&below)).try_collect()).map_err(fault)?;
        if found.iter().any(|found| found.location == self.key() && found.size == 7) {
            Ok("at once".to_owned())
        } else {
            Err(differs("an object that was put is not listed"))
        }
    }

    fn deleted(&self) -> io::Result<String> {
        self.bucket.remove(&self.key())?;
        self.bucket.remove(&self.key())?;
        match self.bucket.size_of(&self.key())? {
            None => Ok("gone at once".to_owned()),
            Some(_) => Err(differs("an object is there after it was deleted")),
        }
    }

    fn parts(&self) -> io::Result<String> {
        let (key, mut file) = (self.bucket.names.large_bytes(self.copy), tempfile()?);
        let bytes: Vec<u8> = (0..LARGE_BYTES).map(|at| (at / 11) as u8).collect();
        file.write_all(&bytes)?;
        let began = clock::now();
        self.bucket.put_large(&file, self.copy, LARGE_BYTES as u64)?;
        let sent = began.elapsed();
        let (object, mut read) = (super::Object::new(self.bucket.clone(), key.clone()), vec![0; LARGE_BYTES]);
        let began = clock::now();
        let got = object.read_exact_at(&mut read, 0);
        let got =
            got.and_then(|()| if read == bytes { Ok(()) } else { Err(differs("parts were put together wrongly")) });
        let fetched = began.elapsed();
        self.bucket.remove(&key)?;
        got?;
        Ok(format!("sent at {}, fetched at {}", rate(sent), rate(fetched)))
    }

    fn created_once(&self) -> io::Result<String> {
        let key = self.key();
        let races = (0..RACERS).map(|_| {
            let race = self.bucket.objects.put_opts(&key, PutPayload::from_static(b"mine"), PutMode::Create.into());
            tokio::time::timeout(RACE_MAX, race)
        });
        let came = self.bucket.wait(async { Ok::<_, Error>(join_all(races).await) }).map_err(fault)?;
        self.bucket.remove(&key)?;
        let late = |_| differs("one of those that came at once got no answer; the cluster decides whose a store is");
        let came = came.into_iter().collect::<Result<Vec<_>, _>>().map_err(late)?;
        match came.iter().filter(|came| came.is_ok()).count() {
            1 => Ok(format!("one of {RACERS} that came at once")),
            0 => Err(differs("not known to this server; the cluster decides whose a store is")),
            won => Err(differs(&format!(
                "{won} of {RACERS} were told that they did; the cluster decides whose a store is"
            ))),
        }
    }

    fn round_trips(&self) -> io::Result<String> {
        let (key, began) = (self.key(), clock::now());
        for _ in 0..ROUNDS {
            self.bucket.put(&key, Bytes::from_static(b"x"))?;
        }
        let put = began.elapsed() / ROUNDS;
        let began = clock::now();
        for _ in 0..ROUNDS {
            self.bucket.size_of(&key)?;
        }
        let looked = began.elapsed() / ROUNDS;
        self.bucket.remove(&key)?;
        Ok(format!("{:.1} ms to put a byte, {:.1} ms to look", ms(put), ms(looked)))
    }
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

fn rate(time: Duration) -> String {
    format!("{:.0} MB/s", LARGE_BYTES as f64 / 1e6 / time.as_secs_f64().max(1e-6))
}

/// A file without a name.
fn tempfile() -> io::Result<std::fs::File> {
    let path = std::env::temp_dir().join(format!("longshore-check-{}", runtime::random::copy_id()));
    let file = std::fs::File::options().read(true).write(true).create_new(true).open(&path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}
