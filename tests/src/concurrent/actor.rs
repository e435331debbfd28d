//! One client of the concurrent workload. It runs random operations on repositories that all clients share.

use std::sync::Arc;
use std::time::Duration;

use crate::client::{Client, HttpRequest, Payload};
use crate::content::Random;
use crate::history::{Condition, Name, Put, Read, ReadConsistency, ReadTarget, Request};
use http::{Method, StatusCode};

use super::fixtures::Fixtures;
use super::recorder::{Recorder, RegionClient};

/// Added to a client's number after a write with unknown outcome, so that the history treats it as a new client.
pub const CLIENT_ID_STRIDE: usize = 1_000;

/// After this many responses from another region, a client tries its home region again.
const RESPONSES_BEFORE_FAILBACK: usize = 20;

type Response = crate::client::HttpResponse;

/// A workload client.
pub struct Actor {
    pub(super) number: usize,
    pub(super) regions: Vec<RegionClient>,
    /// Index of the preferred region.
    home: usize,
    /// Consecutive requests that got a response.
    response_streak: usize,
    /// Client of the current region, which is `regions[0]`.
    pub(super) http: Client,
    pub(super) recorder: Arc<Recorder>,
    pub(super) fixtures: Arc<Fixtures>,
    pub(super) random: Random,
    pause: Duration,
    has_dense_reads: bool,
    /// Revision of this client's last write.
    last_write_revision: Option<u64>,
    pub(super) abandoned_uploads: usize,
}

impl Actor {
    /// Creates a client whose home is the first of `regions`. It reads its own writes back from any of them. `number`
    /// must be unique and below [`CLIENT_ID_STRIDE`].
    pub fn new(
        number: usize,
        regions: Vec<RegionClient>,
        recorder: &Arc<Recorder>,
        fixtures: &Arc<Fixtures>,
        seed: u64,
    ) -> Actor {
        let mut random = Random::new(seed);
        random = Random::new(random.next().wrapping_add(number as u64));
        let (recorder, fixtures) = (recorder.clone(), fixtures.clone());
        let (home, http) = (regions[0].index, regions[0].http.clone());
        let (pause, last_write_revision, abandoned_uploads) = (Duration::ZERO, None, 0);
        Actor {
            number,
            regions,
            home,
            response_streak: 0,
            http,
            recorder,
            fixtures,
            random,
            pause,
            has_dense_reads: false,
            last_write_revision,
            abandoned_uploads,
        }
    }

    /// Sleeps for `pause` after every step.
    pub fn with_pause(mut self, pause: Duration) -> Actor {
        self.pause = pause;
        self
    }

    /// Sets whether every acknowledged write is read back from all regions in parallel.
    pub fn with_dense_reads(mut self, has_dense_reads: bool) -> Actor {
        self.has_dense_reads = has_dense_reads;
        self
    }

    /// Runs random operations until `should_stop` returns true.
    pub async fn run(mut self, should_stop: impl Fn() -> bool) {
        while !should_stop() {
            self.step().await;
            if !self.pause.is_zero() {
                tokio::time::sleep(self.pause).await;
            }
        }
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    pub(super) fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())].clone()
    }

    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.random.below(end as u64)).expect("an index fits in usize")
    }

    fn pick_tag(&mut self) -> Name {
        let fixtures = self.fixtures.clone();
        self.pick(&fixtures.tags)
    }

    /// Picks a blob. Half of the picks are limited to unreferenced blobs, which can be deleted.
    pub(super) fn pick_blob(&mut self) -> usize {
        let fixtures = self.fixtures.clone();
        if self.one_in(2) { self.pick(&fixtures.unreferenced) } else { self.below(fixtures.blobs.len()) }
    }

    pub(super) fn pick_blob_digest(&mut self) -> Name {
        let index = self.pick_blob();
        self.fixtures.blobs[index].digest.clone()
    }

    /// Picks a manifest, preferring one that has never been pushed.
    fn pick_manifest(&mut self) -> usize {
        let fresh = if self.fixtures.has_fresh() && !self.one_in(5) { self.fixtures.take_fresh() } else { None };
        fresh.unwrap_or_else(|| self.pick_recent_manifest())
    }

    fn pick_recent_manifest(&mut self) -> usize {
        let recent = self.fixtures.recent();
        recent.start + self.below(recent.len())
    }

    fn pick_manifest_digest(&mut self) -> Name {
        let index = self.pick_recent_manifest();
        self.fixtures.manifests[index].digest.clone()
    }

    /// Picks a repository, usually the main one.
    fn pick_repository(&mut self) -> Name {
        let index = match self.random.below(20) {
            0..16 => 0,
            16..19 => 1,
            _ => 2,
        };
        self.fixtures.repositories[index].clone()
    }

    async fn step(&mut self) {
        let repository = self.pick_repository();
        match self.random.below(100) {
            0..12 => self.push_random_blob(&repository).await,
            12..20 => self.mount(&repository).await,
            20..30 => self.push_image(&repository).await,
            30..42 => self.put(&repository).await,
            42..47 => self.compare_and_swap_tag(&repository).await,
            47..53 => {
                let tag = self.pick_tag();
                let path = format!("/v2/{repository}/manifests/{tag}");
                self.write(Request::DeleteTag { repository, tag }, HttpRequest::new(Method::DELETE, path)).await;
            }
            53..58 => {
                let digest = self.pick_manifest_digest();
                let path = format!("/v2/{repository}/manifests/{digest}");
                self.write(Request::DeleteManifest { repository, digest }, HttpRequest::new(Method::DELETE, path))
                    .await;
            }
            58..65 => {
                let (digest, fixtures) = (self.pick_blob_digest(), self.fixtures.clone());
                let repository = if self.one_in(2) { self.pick(&fixtures.repositories) } else { repository };
                let path = format!("/v2/{repository}/blobs/{digest}");
                self.write(Request::DeleteBlob { repository, digest }, HttpRequest::new(Method::DELETE, path)).await;
            }
            65..72 => self.list(&repository).await,
            72..80 => self.read_tag(&repository).await,
            80..85 => self.read_manifest(&repository).await,
            85..92 => self.read_blob(&repository).await,
            92..98 => self.referrers(&repository).await,
            _ => self.run_failing_upload(&repository).await,
        }
    }

    async fn send_write(&mut self, request: Request, http_request: HttpRequest) -> Option<Response> {
        let response =
            self.recorder.send_recorded((self.number, &self.regions[0]), &self.fixtures, request, http_request).await;
        if response.as_ref().is_none_or(|response| response.status == StatusCode::GATEWAY_TIMEOUT) {
            // The write may still take effect later, so continue as a new client.
            self.number += CLIENT_ID_STRIDE;
            self.last_write_revision = None;
        }
        self.fail_over_if_needed(response.is_some());
        response
    }

    /// Moves to the next region if the current one did not respond, and returns home after a while.
    fn fail_over_if_needed(&mut self, has_response: bool) {
        self.response_streak = if has_response { self.response_streak + 1 } else { 0 };
        if !has_response {
            self.regions.rotate_left(1);
        } else if self.response_streak > RESPONSES_BEFORE_FAILBACK && self.regions[0].index != self.home {
            let home = self.regions.iter().position(|region| region.index == self.home).unwrap_or(0);
            self.regions.rotate_left(home);
            self.response_streak = 0;
        } else {
            return;
        }
        self.http = self.regions[0].http.clone();
    }

    pub(super) async fn write(&mut self, request: Request, http_request: HttpRequest) -> Option<Response> {
        let previous_number = self.number;
        let mut response = self.send_write(request.clone(), http_request.clone()).await;
        if self.number != previous_number && self.one_in(2) {
            response = self.send_write(request.clone(), http_request).await;
        }
        let revision = response.as_ref().and_then(|response| response.header("longshore-revision").parse().ok());
        if let Some(revision) = revision {
            self.last_write_revision = Some(revision);
            if self.has_dense_reads {
                self.read_in_all_regions(&request).await;
            }
            if self.one_in(3) {
                self.read_own_write(&request, revision).await;
            }
        }
        response
    }

    async fn read(&mut self, repository: &Name, target: ReadTarget, http_request: HttpRequest) -> Option<Response> {
        self.read_as(repository, target, http_request, ReadConsistency::Usual, None).await
    }

    async fn read_as(
        &mut self,
        repository: &Name,
        target: ReadTarget,
        http_request: HttpRequest,
        consistency: ReadConsistency,
        min_revision: Option<u64>,
    ) -> Option<Response> {
        let http_request = match consistency {
            ReadConsistency::Usual => http_request,
            ReadConsistency::Strict => http_request.header("longshore-consistency", "strict"),
            ReadConsistency::Local => http_request.header("longshore-consistency", "local"),
        };
        let http_request = match min_revision {
            Some(revision) => http_request.header("longshore-min-revision", revision.to_string()),
            None => http_request,
        };
        let request = Request::Read(Read { repository: repository.clone(), target, consistency, min_revision });
        let response =
            self.recorder.send_recorded((self.number, &self.regions[0]), &self.fixtures, request, http_request).await;
        self.fail_over_if_needed(response.is_some());
        response
    }

    /// Picks a consistency level, usually the default, and sometimes a minimum revision for read-your-writes.
    fn pick_consistency(&mut self) -> (ReadConsistency, Option<u64>) {
        let consistency = match self.random.below(8) {
            0 => ReadConsistency::Strict,
            1 | 2 => ReadConsistency::Local,
            _ => ReadConsistency::Usual,
        };
        (consistency, if self.one_in(4) { self.last_write_revision } else { None })
    }

    /// Pushes like a real client: checks each blob, uploads or mounts the missing ones, and puts the manifest.
    async fn push_image(&mut self, repository: &Name) {
        let fixtures = self.fixtures.clone();
        let index = self.pick_manifest();
        for blob in &fixtures.manifests[index].blobs {
            let digest = &fixtures.blobs[*blob].digest;
            let http_request = HttpRequest::new(Method::HEAD, format!("/v2/{repository}/blobs/{digest}"));
            let found = self.read(repository, ReadTarget::HeadBlob(digest.clone()), http_request).await;
            match found.map(|response| response.status) {
                Some(StatusCode::OK) => {}
                _ if self.one_in(3) => self.mount_blob(repository, digest.clone()).await,
                _ => self.push_blob(repository, *blob).await,
            }
        }
        let condition = self.pick_condition();
        self.put_manifest(repository, index, condition).await;
    }

    async fn put(&mut self, repository: &Name) {
        let (index, condition) = (self.pick_manifest(), self.pick_condition());
        self.put_manifest(repository, index, condition).await;
    }

    fn pick_condition(&mut self) -> Condition {
        match self.random.below(10) {
            0 | 1 => Condition::Absent,
            2 => Condition::Present,
            3 => Condition::Matches((0..1 + self.below(3)).map(|_| self.pick_manifest_digest()).collect()),
            _ => Condition::Always,
        }
    }

    /// Puts a manifest by tag, by digest, or by digest with `?tag=` parameters.
    async fn put_manifest(&mut self, repository: &Name, index: usize, condition: Condition) -> Option<Response> {
        let mut tags = Vec::new();
        let mut path = format!("/v2/{repository}/manifests/");
        let digest = self.fixtures.manifests[index].digest.clone();
        match self.random.below(10) {
            0..6 => {
                tags.push(self.pick_tag());
                path += &tags[0];
            }
            6 => path += &digest,
            _ => {
                for _ in 0..1 + self.below(3) {
                    let tag = self.pick_tag();
                    tags.extend((!tags.contains(&tag)).then_some(tag));
                }
                path += &format!("{digest}?tag={}", tags.join("&tag="));
            }
        }
        self.put_at_path(repository, index, (path, tags), condition).await
    }

    async fn put_at_path(
        &mut self,
        repository: &Name,
        index: usize,
        (path, tags): (String, Vec<Name>),
        condition: Condition,
    ) -> Option<Response> {
        let fixtures = self.fixtures.clone();
        let fixture = &fixtures.manifests[index];
        let http_request = HttpRequest::new(Method::PUT, path)
            .header("content-type", fixture.manifest.media_type)
            .payload(Payload::Literal(fixture.manifest.body.clone()));
        let http_request = match &condition {
            Condition::Always => http_request,
            Condition::Absent => http_request.header("if-none-match", "*"),
            Condition::Present => http_request.header("if-match", "*"),
            Condition::Matches(digests) => {
                let digests: Vec<String> = digests.iter().map(|digest| format!("\"{digest}\"")).collect();
                http_request.header("if-match", digests.join(", "))
            }
        };
        let put = Put { repository: repository.clone(), digest: fixture.digest.clone(), tags, condition };
        self.write(Request::PutManifest(put), http_request).await
    }

    /// Reads a tag, then moves it on the condition that it has not changed.
    async fn compare_and_swap_tag(&mut self, repository: &Name) {
        let tag = self.pick_tag();
        let path = format!("/v2/{repository}/manifests/{tag}");
        let http_request = HttpRequest::new(Method::GET, &path);
        let Some(read) = self.read(repository, ReadTarget::Tag(tag.clone()), http_request).await else { return };
        let condition = match read.status {
            StatusCode::OK => Condition::Matches(vec![read.header("docker-content-digest").into()]),
            _ => Condition::Absent,
        };
        let index = self.pick_manifest();
        self.put_at_path(repository, index, (path, vec![tag]), condition).await;
    }

    /// Lists tags and follows the pagination links.
    async fn list(&mut self, repository: &Name) {
        let walk = self.recorder.next_listing_id();
        let mut rows = if self.one_in(4) { None } else { Some(self.below(4)) };
        let mut last = if self.one_in(6) { Some(self.pick_tag()) } else { None };
        let mut path = format!("/v2/{repository}/tags/list");
        let mut separator = '?';
        for (name, value) in
            [("n", rows.map(|rows| rows.to_string())), ("last", last.as_ref().map(ToString::to_string))]
        {
            if let Some(value) = value {
                path += &format!("{separator}{name}={value}");
                separator = '&';
            }
        }
        // With local consistency, only the revisions in the links keep the pages monotonic.
        let (consistency, min) = if self.one_in(2) { (ReadConsistency::Local, None) } else { self.pick_consistency() };
        // Each page starts after the previous one, so the number of tags bounds the number of pages.
        for _ in 0..=self.fixtures.tags.len() {
            let target = ReadTarget::Tags { rows, last: last.take(), walk };
            let response =
                self.read_as(repository, target, HttpRequest::new(Method::GET, &path), consistency, min).await;
            let Some(next) = response.as_ref().and_then(|response| parse_next_link(response.header("link"))) else {
                return;
            };
            path = next;
            let value = |name: &str| {
                let query = path.split_once('?').map(|(_, query)| query).unwrap_or_default();
                query.split('&').find_map(|part| part.strip_prefix(name)?.strip_prefix('=')).map(str::to_owned)
            };
            rows = value("n").and_then(|text| text.parse().ok());
            last = value("last").map(Name::from);
        }
        self.recorder
            .report_violation(format!("pagination of {} tags does not terminate: {path}", self.fixtures.tags.len()));
    }

    fn pick_read_method(&mut self) -> Method {
        if self.one_in(3) { Method::HEAD } else { Method::GET }
    }

    async fn read_tag(&mut self, repository: &Name) {
        let (tag, method, (consistency, min)) = (self.pick_tag(), self.pick_read_method(), self.pick_consistency());
        let http_request = HttpRequest::new(method, format!("/v2/{repository}/manifests/{tag}"));
        self.read_as(repository, ReadTarget::Tag(tag), http_request, consistency, min).await;
    }

    async fn read_manifest(&mut self, repository: &Name) {
        let (digest, method, (consistency, min)) =
            (self.pick_manifest_digest(), self.pick_read_method(), self.pick_consistency());
        let http_request = HttpRequest::new(method, format!("/v2/{repository}/manifests/{digest}"));
        self.read_as(repository, ReadTarget::Manifest(digest), http_request, consistency, min).await;
    }

    async fn read_blob(&mut self, repository: &Name) {
        let (digest, method, (consistency, min)) =
            (self.pick_blob_digest(), self.pick_read_method(), self.pick_consistency());
        let target = if method == Method::HEAD {
            ReadTarget::HeadBlob(digest.clone())
        } else {
            ReadTarget::GetBlob(digest.clone())
        };
        let http_request = HttpRequest::new(method, format!("/v2/{repository}/blobs/{digest}"));
        self.read_as(repository, target, http_request, consistency, min).await;
    }

    async fn referrers(&mut self, repository: &Name) {
        let fixtures = self.fixtures.clone();
        let (subject, (consistency, min)) = (self.pick(&fixtures.subjects()), self.pick_consistency());
        let artifact_type = if self.one_in(3) { Some(self.pick(&fixtures.artifact_types)) } else { None };
        let mut path = format!("/v2/{repository}/referrers/{subject}");
        if let Some(artifact_type) = &artifact_type {
            path += &format!("?artifactType={artifact_type}");
        }
        self.read_as(
            repository,
            ReadTarget::Referrers { subject, artifact_type },
            HttpRequest::new(Method::GET, path),
            consistency,
            min,
        )
        .await;
    }

    /// Fills the source repositories for mounts, and pushes one image to the main repository.
    pub async fn prepare(&mut self) {
        let fixtures = self.fixtures.clone();
        for (index, _) in fixtures.blobs.iter().enumerate() {
            self.push_blob(&fixtures.repositories[1], index).await;
            self.push_blob(&fixtures.repositories[index % 3], index).await;
        }
        self.push_image(&fixtures.repositories[0]).await;
    }

    /// Lists the tags of the main repository and reads each one.
    pub async fn read_all_tags(&mut self) {
        let fixtures = self.fixtures.clone();
        let repository = &fixtures.repositories[0];
        let walk = self.recorder.next_listing_id();
        let http_request = HttpRequest::new(Method::GET, format!("/v2/{repository}/tags/list"));
        self.read(repository, ReadTarget::Tags { rows: None, last: None, walk }, http_request).await;
        for tag in &fixtures.tags {
            let http_request = HttpRequest::new(Method::GET, format!("/v2/{repository}/manifests/{tag}"));
            self.read(repository, ReadTarget::Tag(tag.clone()), http_request).await;
        }
    }

    /// Reads every tag, manifest, blob and referrers list in every repository.
    pub async fn read_everything(&mut self) {
        let fixtures = self.fixtures.clone();
        for repository in &fixtures.repositories {
            let walk = self.recorder.next_listing_id();
            let http_request = HttpRequest::new(Method::GET, format!("/v2/{repository}/tags/list"));
            self.read(repository, ReadTarget::Tags { rows: None, last: None, walk }, http_request).await;
            for tag in &fixtures.tags {
                let http_request = HttpRequest::new(Method::GET, format!("/v2/{repository}/manifests/{tag}"));
                self.read(repository, ReadTarget::Tag(tag.clone()), http_request).await;
            }
            for fixture in &fixtures.manifests {
                let http_request =
                    HttpRequest::new(Method::GET, format!("/v2/{repository}/manifests/{}", fixture.digest));
                self.read(repository, ReadTarget::Manifest(fixture.digest.clone()), http_request).await;
            }
            for blob in &fixtures.blobs {
                let path = format!("/v2/{repository}/blobs/{}", blob.digest);
                self.read(repository, ReadTarget::HeadBlob(blob.digest.clone()), HttpRequest::new(Method::HEAD, &path))
                    .await;
                let target = ReadTarget::GetBlob(blob.digest.clone());
                self.read_as(repository, target, HttpRequest::new(Method::GET, &path), ReadConsistency::Strict, None)
                    .await;
            }
            for subject in fixtures.subjects() {
                let http_request = HttpRequest::new(Method::GET, format!("/v2/{repository}/referrers/{subject}"));
                self.read(repository, ReadTarget::Referrers { subject, artifact_type: None }, http_request).await;
            }
        }
    }
}

/// Extracts the target of a `Link` header.
fn parse_next_link(link: &str) -> Option<String> {
    link.strip_prefix('<')?.split_once('>').map(|(path, _)| path.to_owned())
}
