//! Tells clients and jobs which regions serve a placed repository now.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use domain::{Digest, RegionId, RepositoryName};
use parking_lot::Mutex;
use state::rows::{MemberState, Region};
use state::view::{self, Error, Zone};

/// How often a running download checks its residency.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Strict residency keeps a repository's blobs out of this region.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}; {advice}")]
pub struct Outside {
    pub reason: String,
    pub advice: String,
    /// URLs that lead only to regions inside. Running and near regions come first.
    pub urls: Vec<String>,
    has_no_region: bool,
}

impl Outside {
    pub fn to_fault(&self) -> crate::WriteFault {
        let without_cli =
            self.has_no_region.then(|| format!("{}; ask an operator to set a new placement", self.reason));
        crate::WriteFault::ReadOnly { detail: self.to_string(), without_cli }
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Residency {
    reads: consensus::Reads,
    peers: consensus::PeerChannels,
    reports: Arc<Mutex<BTreeMap<RegionId, RegionReport>>>,
}

/// A region without a report counts as running, at the URL that it joined with.
#[derive(Clone, Debug, Default)]
pub struct RegionReport {
    /// No member is running.
    pub is_down: bool,
    /// The URL of a member that is running, if any is.
    pub public_url: Option<String>,
}

fn takes_pushes(region: &Region) -> bool {
    !region.is_witness() && region.is_staying()
}

impl Residency {
    pub(crate) fn new(reads: consensus::Reads, peers: consensus::PeerChannels) -> Self {
        Residency { reads, peers, reports: Arc::default() }
    }

    pub fn set_reports(&self, reports: BTreeMap<RegionId, RegionReport>) {
        *self.reports.lock() = reports;
    }

    /// `None` if this region may handle the blobs of a repository or prefix, according to the local state.
    pub fn outside(&self, name: &str) -> Result<Option<Outside>, Error> {
        let zones = self.reads.zones()?;
        if !zones.has_strict() || zones.of(name).permits(self.reads.region()) {
            return Ok(None);
        }
        let view = self.reads.local_view()?;
        let (mut inside, others): (Vec<_>, Vec<_>) =
            view.regions()?.into_iter().partition(|region| zones.of(name).permits(region.id));
        // The row of a removed region remains until its store is cleared.
        inside.retain(|region| region.state() != MemberState::Leaving);
        let names = inside.iter().map(|region| region.name.as_str()).collect::<Vec<_>>().join(", ");
        let nodes = view.nodes()?;
        inside.sort_by_cached_key(|region| {
            let in_region = nodes.iter().filter(|node| region.members.iter().any(|member| member.id == node.member));
            let round_trip = in_region.filter_map(|node| self.peers.round_trip(node.id)).min();
            (self.is_down(region.id), region.is_cordoned(), round_trip.is_none(), round_trip)
        });
        let others: Vec<String> = others.iter().flat_map(|region| self.all_urls(region)).collect();
        let mut urls: Vec<String> = inside.iter().map(|region| self.url(region)).collect();
        urls.retain(|url| leads_inside(url, &others));
        urls.dedup();
        let advice = if inside.is_empty() {
            "ask an operator to set a new placement; `cluster-cli status` shows how".to_owned()
        } else if urls.is_empty() {
            "connect to such a region, or ask an operator to give it an http.public_url of its own".to_owned()
        } else {
            format!("use {}", urls.join(" or "))
        };
        let name = if name.is_empty() { "/" } else { name };
        let names = if inside.is_empty() { "regions that have left the cluster" } else { &names };
        let own = self.reads.region_name();
        let reason = format!("strict residency keeps the layers of `{name}` in {names}, and this is {own}");
        Ok(Some(Outside { reason, advice, urls, has_no_region: inside.is_empty() }))
    }

    /// Returns once this region may no longer handle a repository's blobs.
    #[boxed]
    pub async fn wait_until_outside(&self, repository: &RepositoryName) -> Outside {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Ok(Some(outside)) = self.outside(repository.as_str()) {
                return outside;
            }
        }
    }

    /// See [`state::View::may_add_blob`].
    #[boxed]
    pub async fn may_add_blob(&self, repository: &RepositoryName, digest: Digest) -> Result<bool, Error> {
        let zones = self.reads.zones()?;
        if !zones.has_strict() {
            return Ok(true);
        }
        let view = self.reads.local_view()?;
        let repository = repository.clone();
        let check = runtime::spawn_blocking(move || view.may_add_blob(&zones, &repository, digest));
        check.await.map_err(|error| Error { detail: error.to_string() })?
    }

    /// [`view::job_regions`] among the regions that are running.
    pub fn job_regions(&self, zones: &[&Zone], chosen: Option<RegionId>) -> Result<Vec<RegionId>, Error> {
        let regions = self.reads.local_view()?.regions()?;
        let available = regions.iter().filter(|region| takes_pushes(region) && !self.is_down(region.id));
        Ok(view::job_regions(zones, &available.map(|region| region.id).collect::<Vec<_>>(), chosen))
    }

    /// Describes where a job of `zones` departs from their placements, or from the operator's choice.
    pub fn job_warnings(&self, zones: &[&Zone], chosen: Option<RegionId>) -> Result<Vec<String>, Error> {
        let first = self.job_regions(zones, chosen)?.first().copied();
        let Some(region) = self.reads.local_view()?.regions()?.into_iter().find(|row| Some(row.id) == first) else {
            return Ok(vec!["no region of the placement is running; the job waits for one".to_owned()]);
        };
        let name = &region.name;
        let describe = |zone: &&Zone| {
            let prefix = if zone.prefix.is_empty() { "/" } else { &zone.prefix };
            let effect = if zone.is_strict { "whose images will fail" } else { "whose layers will pass through it" };
            format!(
                "the job runs in {name}, outside the placement of `{prefix}`, {effect}; run one for that prefix \
                 inside its placement"
            )
        };
        let is_overruled = chosen.is_some_and(|chosen| chosen != region.id);
        let overruled =
            is_overruled.then(|| format!("strict residency moves the job from the chosen region to {name}"));
        Ok(zones.iter().filter(|zone| !zone.placement.includes(region.id)).map(describe).chain(overruled).collect())
    }

    fn is_down(&self, region: RegionId) -> bool {
        self.reports.lock().get(&region).is_some_and(|report| report.is_down)
    }

    fn url(&self, region: &Region) -> String {
        let reported = self.reports.lock().get(&region.id).and_then(|report| report.public_url.clone());
        reported.as_deref().unwrap_or(region.public_url()).trim_end_matches('/').to_owned()
    }

    /// A report has the current URL of one member. For its siblings, only those that they joined with are known.
    fn all_urls(&self, region: &Region) -> Vec<String> {
        let joined = region.members.iter().filter(|_| region.members.len() > 1);
        joined.map(|member| member.public_url.trim_end_matches('/').to_owned()).chain([self.url(region)]).collect()
    }
}

/// False for a URL that a region outside also has, and for a listen address that stands in for an unset URL.
fn leads_inside(url: &str, outside: &[String]) -> bool {
    let address = |url: &str| {
        let (host, _port) = url.split_once("://")?.1.rsplit_once(':')?;
        host.trim_matches(['[', ']']).parse::<IpAddr>().ok()
    };
    let is_loopback = |url: &str| address(url).is_some_and(|address| address.is_loopback());
    url.contains("://")
        && address(url).is_none_or(|address| !address.is_unspecified())
        && (!is_loopback(url) || outside.iter().any(|other| is_loopback(other)))
        && !outside.iter().any(|other| other.eq_ignore_ascii_case(url))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_and_unset_urls_do_not_lead_inside() {
        let outside = ["https://registry.example.com".to_owned()];
        assert!(leads_inside("https://paris.registry.example.com", &outside));
        for url in ["https://Registry.example.com", "http://0.0.0.0:5000", "http://[::]:5000", "http://127.0.0.1:1", ""]
        {
            assert!(!leads_inside(url, &outside), "{url}");
        }
        assert!(leads_inside("http://127.0.0.1:5001", &["http://127.0.0.1:5002".to_owned()]));
    }
}
