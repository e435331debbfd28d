//! The object store of regions whose blobs lie in buckets: one server in a namespace of its own, and a proxy that can misbehave before each
//! region's bucket.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tests::bucket::proxy::{Proxy, Seen};
use tests::bucket::{Server, program};
use tests::cluster::NAMES;

use super::ledger::Ledger;
use super::space::{Space, client_address, harness_address};
use crate::nemesis::Kind;
use crate::scenario::Scenario;

/// Its number among the namespaces: no region's.
const NUMBER: u8 = 99;
const PORT: u16 = 9000;

/// A store, and the ways to it.
#[derive(Debug)]
pub(crate) struct Store {
    /// The server behind all buckets.
    server: Arc<Mutex<Server>>,
    /// Before the buckets, in the order of the regions.
    pub(crate) proxies: Vec<Proxy>,
    folder: PathBuf,
    /// The first two regions have one bucket.
    pub(crate) is_shared: bool,
    /// Machines are lost: what they were sending stays in their buckets, and nobody knows of it.
    is_left: bool,
    _space: Space,
}

impl Store {
    /// Starts a server that keeps everything in `folder`, with a bucket for each region.
    pub(super) fn open(ledger: &Ledger, folder: &Path, scenario: &Scenario, seed: u64) -> Result<Store, String> {
        let regions = scenario.regions;
        let program = program().ok_or("there is no `minio` any more")?;
        let space = Space::make(ledger, "store", NUMBER)?;
        fs::create_dir_all(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        let start = folder.join("start");
        let text = format!("#!/bin/sh\nexec {} {} \"$@\"\n", space.prefix(), program.display());
        fs::write(&start, text)
            .and_then(|()| fs::set_permissions(&start, fs::Permissions::from_mode(0o755)))
            .map_err(|error| format!("{}: {error}", start.display()))?;
        let address = SocketAddr::new(IpAddr::V4(client_address(NUMBER)), PORT);
        let server = Arc::new(Mutex::new(Server::start(start, address, folder, &NAMES[..regions])));
        let proxies = (1..).take(regions).map(|number: u8| {
            let at = SocketAddr::new(IpAddr::V4(harness_address(number)), PORT);
            Proxy::listen(at, address, seed.wrapping_add(number.into())).map_err(|error| format!("{at}: {error}"))
        });
        let proxies = proxies.collect::<Result<_, _>>()?;
        let (is_shared, is_left) = (scenario.shares_bucket, scenario.kinds.contains(&Kind::Replace));
        Ok(Store { server, proxies, folder: folder.to_path_buf(), is_shared, is_left, _space: space })
    }

    pub(crate) fn server(&self) -> MutexGuard<'_, Server> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a server that was killed, and waits until it takes connections.
    pub(crate) async fn start_again(&self) -> Result<(), String> {
        let server = Arc::clone(&self.server);
        let starting = move || server.lock().unwrap_or_else(PoisonError::into_inner).restart();
        tokio::task::spawn_blocking(starting).await.map_err(|error| error.to_string())
    }

    /// How many requests went there, and how many of them met a fault.
    pub(crate) fn traffic(&self) -> String {
        let sum = |of: fn(Seen) -> u64| self.proxies.iter().map(|proxy| of(proxy.seen())).sum::<u64>();
        format!("{} requests went to buckets, {} met a fault", sum(|seen| seen.requests), sum(|seen| seen.spoilt))
    }

    /// What region `number`, counted from 0, is to be told.
    pub(super) fn settings(&self, number: usize) -> Vec<(&'static str, String)> {
        let mut settings = self.server().settings_by(self.proxies[number].address(), self.bucket(NAMES[number]), "");
        if self.is_shared {
            settings.push(("storage.bucket_shared", "true".to_owned()));
        }
        settings
    }

    fn bucket<'a>(&self, region: &'a str) -> &'a str {
        if self.is_shared && region == NAMES[1] { NAMES[0] } else { region }
    }

    /// Where the objects of a region lie: named as the files of a store on a disk, but each is a folder.
    pub(crate) fn objects(&self, region: &str) -> PathBuf {
        self.folder.join("objects").join(self.bucket(region))
    }

    /// What is wrong with what lies there, once nothing is on its way: bytes that are missing, or that nobody will ever ask for.
    pub(crate) fn is_clean(&self) -> Result<(), String> {
        let server = self.server();
        let uploads = if self.is_left { Vec::new() } else { server.uploads() };
        match (server.hollow(), server.orphans(), uploads) {
            (hollow, orphans, uploads) if hollow.is_empty() && orphans.is_empty() && uploads.is_empty() => Ok(()),
            (hollow, orphans, uploads) => {
                Err(format!("without their bytes: {hollow:?}; left behind: {orphans:?}, uploads {uploads:?}"))
            }
        }
    }
}
