//! The built-in GeoDNS server, which directs clients to the healthy members of the nearest region that has any.
//!
//! The zone is part of the replicated state, so every node serves the same records. The `dns` crate makes the routing
//! decisions. This module owns the sockets and the health checks of other members.

mod eligibility;
mod findings;
mod geoip;
mod health;
pub(crate) mod keys;
mod listener;
mod name_check;
mod network;
mod probe;
mod round_trips;
mod status;
mod udp;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admin::Services;
use admin::phase::PhaseCell;
use admin::readiness::{HealthSnapshot, Traffic};
use consensus::{Origin, WatchTopic};
use dns::{
    AddressRange, CookieSigner, DnsResponse, PrefixMap, ProbeStatus, ReflectionProtection, Request, Resolvers,
    ResponseRateLimiter, Transport, Zone, ZoneView,
};
use domain::injected::{Bug, is_active};
use domain::{MemberId, Revision};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use runtime::clock::{self, Instant};
use runtime::{Backoff, TaskKind, Tasks};
use state::command::{Command, DnsChange};
use state::rows::{self, DnsMember};
use state::view::Error;
use tokio::sync::Notify;

use self::eligibility::Cause;
use self::health::Health;
use self::round_trips::{Report, Reports};
use crate::certificate::Certificate;
use crate::swappable::Swappable;
use crate::telemetry::{DNS_ANSWERS, Metrics};

pub(crate) use self::eligibility::Exclusion;
pub(crate) use self::listener::Sockets;
pub(crate) use self::name_check::{Outlook, is_public};
pub(crate) use self::network::query_node;
pub(crate) use self::probe::port as public_port;
pub(crate) use self::status::{MemberStatus, RegionStatus};

/// Interval between the starts of two health check rounds. A dead member is dropped after four to six rounds.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(1500);
/// Interval between fetches of other members' round-trip reports.
const REPORT_FETCH_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) listen: Option<SocketAddr>,
    /// Addresses of this member's registry.
    pub(crate) addresses: Vec<IpAddr>,
    /// Addresses of this member's name server.
    pub(crate) servers: Vec<IpAddr>,
    pub(crate) public_url: String,
    pub(crate) checks_delegation: bool,
    /// Response rate limit, per network and second.
    pub(crate) rate_limit: u64,
    /// Path of the GeoIP country database.
    pub(crate) countries: Option<PathBuf>,
    /// The listener whose clients' round trips are measured. `None` disables latency-based routing.
    pub(crate) measured_listener: Option<SocketAddr>,
}

/// Handle of the DNS server. Cheap to clone.
#[derive(Clone)]
pub(crate) struct DnsServer(Arc<Inner>);

struct Inner {
    settings: Settings,
    phase: PhaseCell,
    certificate: Option<Certificate>,
    started: Instant,
    /// Signals a change to an input of the view other than the replicated state.
    view_outdated: Notify,
    /// A DNSSEC key could not be decrypted. The cluster key may arrive from a peer without a state change, so keep
    /// retrying.
    lacks_key: AtomicBool,
    /// `None` until the node has a zone to serve.
    view: Swappable<Option<Arc<ZoneView>>>,
    protection: Swappable<Arc<ReflectionProtection>>,
    countries: Swappable<Arc<PrefixMap>>,
    reports: Reports,
    resolvers: Arc<Resolvers>,
    name_checker: name_check::NameChecker,
    health: Mutex<Health>,
    probes: probe::Probes,
    /// The members to which the view sends clients. Meaningless without a view.
    advertised: Mutex<BTreeSet<MemberId>>,
    /// When this member was last included in DNS answers.
    last_advertised: Swappable<Option<Instant>>,
    /// The view reflects the state at this revision or later.
    revision: Swappable<Revision>,
    responses: Family<[(&'static str, &'static str); 1], Counter>,
}

/// The zone and its regions, with the reason why each member is excluded from answers, if any.
pub(crate) struct ZoneStatus {
    pub(crate) zone: Option<rows::DnsZone>,
    pub(crate) regions: Vec<RegionStatus>,
}

impl DnsServer {
    pub(crate) fn new(
        settings: Settings,
        phase: PhaseCell,
        certificate: Option<Certificate>,
        metrics: &Metrics,
    ) -> Self {
        let secret = runtime::random::bytes::<32>();
        let dns_server = DnsServer(Arc::new(Inner {
            protection: Swappable::new(Arc::new(new_protection(&settings, &secret))),
            resolvers: Arc::new(Resolvers::new(settings.measured_listener.is_some())),
            name_checker: name_check::NameChecker::default(),
            settings,
            phase,
            certificate,
            started: clock::now(),
            view_outdated: Notify::new(),
            lacks_key: AtomicBool::new(false),
            view: Swappable::new(None),
            countries: Swappable::new(Arc::default()),
            reports: Reports::default(),
            health: Mutex::default(),
            probes: probe::Probes::default(),
            advertised: Mutex::default(),
            last_advertised: Swappable::new(None),
            revision: Swappable::new(Revision(0)),
            responses: Family::default(),
        }));
        metrics.register(DNS_ANSWERS, &dns_server.0.responses);
        dns_server
    }

    /// `None` if this node does not serve DNS.
    pub(crate) fn listen(&self) -> Option<SocketAddr> {
        self.0.settings.listen
    }

    /// A node runs health checks if it serves DNS or has addresses to advertise.
    pub(crate) fn runs_health_checks(&self) -> bool {
        self.listen().is_some() || !self.0.settings.addresses.is_empty()
    }

    /// Whether the first round of health checks has completed.
    pub(crate) fn has_health_results(&self) -> bool {
        !self.0.health.lock().is_empty()
    }

    fn now_ms(&self) -> u64 {
        clock::elapsed_ms(self.0.started)
    }

    pub(crate) fn resolvers(&self) -> &Resolvers {
        &self.0.resolvers
    }

    /// Handles one query. `buffer` is reused for the response.
    fn handle_query(&self, packet: &[u8], client: IpAddr, transport: Transport, buffer: Vec<u8>) -> DnsResponse {
        // DNS timestamps wrap around at 32 bits.
        let unix_time_s = (clock::wall_ms() / 1000) as u32;
        let request = Request { packet, client, transport, unix_time_s, now_ms: self.now_ms() };
        let reply = dns::respond(self.0.view.get().as_deref(), &request, &self.0.protection.get(), buffer);
        let source = client.to_canonical();
        let is_remote = !source.is_loopback() && self.listen().is_some_and(|own| own.ip() != source);
        if is_remote && transport == Transport::Udp && reply.code == "NOERROR" {
            self.0.name_checker.record_query(source);
        }
        if !reply.code.is_empty() {
            self.0.responses.get_or_create(&[("code", reply.code)]).inc();
        }
        reply
    }

    /// Responses reflect the state at this revision or later.
    pub(crate) fn revision(&self) -> Revision {
        self.0.revision.get()
    }

    /// The zone and routing data currently served.
    pub(crate) fn view(&self) -> Option<Arc<ZoneView>> {
        self.0.view.get()
    }

    /// The round-trip reports of all members.
    pub(crate) fn reports(&self) -> &Reports {
        &self.0.reports
    }

    /// This member's round-trip report.
    pub(crate) fn own_report(&self) -> Option<Arc<Report>> {
        self.0.reports.all().remove(&self.0.phase.get().services()?.metadata.identity().member)
    }

    /// Members that failed this node's own health checks.
    pub(crate) fn unhealthy_members(&self) -> Vec<MemberId> {
        self.0.health.lock().failed_members()
    }

    /// This node is healthy if it can serve both pushes and pulls.
    pub(crate) fn local_health(&self) -> ProbeStatus {
        health::status_of(self.local_failure())
    }

    fn local_failure(&self) -> Option<Cause> {
        if self.0.phase.is_draining() {
            return Some(Cause::Draining);
        }
        if !self.0.certificate.as_ref().is_none_or(Certificate::is_valid) {
            return Some(Cause::InvalidCertificate);
        }
        let health = HealthSnapshot::gather(&self.0.phase.get());
        let purpose = if is_active(Bug::NameWithoutQuorum) { Traffic::Pull } else { Traffic::Push };
        // Ignore the cordon here. Every node reads it from the replicated state. A policy that cannot be met
        // affects all regions alike, so no other answer would help.
        let is_healthy =
            HealthSnapshot { cordoned: false, are_pushes_blocked: false, ..health }.readiness(purpose).ready;
        (!is_healthy).then(|| if self.serves_pulls() { Cause::NoPushes } else { Cause::NoPulls })
    }

    pub(crate) fn serves_pulls(&self) -> bool {
        HealthSnapshot::gather(&self.0.phase.get()).readiness(Traffic::Pull).ready
            && self.0.certificate.as_ref().is_none_or(Certificate::is_valid)
    }

    /// How long cached DNS answers may still send clients here after this node starts draining. Zero if there is no
    /// other address to send them to.
    pub(crate) fn resolver_cache_time(&self) -> Duration {
        let Some(services) = self.0.phase.get().services() else { return Duration::ZERO };
        let Ok(ZoneStatus { zone: Some(zone), regions }) = self.zone_status(&services) else { return Duration::ZERO };
        let local_member = services.metadata.identity().member;
        let has_alternative = status::has_alternative(&regions, local_member);
        self.record_advertised(local_member);
        let ago = self.0.last_advertised.get().filter(|_| has_alternative).map(|at| at.elapsed());
        ago.map_or(Duration::ZERO, |ago| {
            eligibility::resolver_cache_time(zone.settings.ttl_s, 2 * HEALTH_CHECK_INTERVAL, ago)
        })
    }

    fn record_advertised(&self, local_member: MemberId) {
        if self.view().is_some() && self.0.advertised.lock().contains(&local_member) {
            self.0.last_advertised.set(Some(clock::now()));
        }
    }

    pub(crate) fn zone_status(&self, services: &Services) -> Result<ZoneStatus, Error> {
        let view = services.metadata.local_view()?;
        let mut regions = status::read_regions(&view)?;
        self.0.health.lock().assess(&mut regions);
        Ok(ZoneStatus { zone: view.dns_zone()?, regions })
    }

    /// Builds the view from the replicated state, health checks and measurements. Also returns the members that it
    /// advertises.
    fn build_view(&self, services: &Services) -> Result<Option<(ZoneView, BTreeSet<MemberId>)>, Error> {
        if services.metadata.removal().is_some() {
            // A removed node's zone is permanently stale. Refused queries make resolvers try another name server.
            return Ok(None);
        }
        let ZoneStatus { zone, regions } = self.zone_status(services)?;
        let Some(rows::DnsZone { settings, changed }) = zone else { return Ok(None) };
        let state = services.metadata.local_view()?;
        let zone = Zone {
            name: settings.name,
            ttl_s: settings.ttl_s,
            regions_per_answer: settings.regions_per_answer as usize,
            // Truncated to 32 bits, because serial numbers wrap around (RFC 1982).
            serial: u32::try_from(changed.0 & u64::from(u32::MAX)).unwrap_or(0),
            caa_issuers: settings.issuers,
            txt_records: state.dns_txt_records()?,
            aliases: cache::names::Namespaces::read(&state)?.aliases(),
            keys: keys::open(services)?,
        };
        self.0.lacks_key.store(!zone.keys.iter().all(dns::DnssecKey::can_sign), Ordering::Relaxed);
        // Networks mapped to a removed region fall back to the other routing rules.
        let mapped = state.dns_networks()?.into_iter().filter(|(_, to)| regions.iter().any(|region| region.id == *to));
        let mapped: Vec<AddressRange> =
            mapped.map(|(network, to)| AddressRange::from_network(network, dns::Origin::Mapped(to))).collect();
        let advertised = status::advertised_members(&regions);
        for region in &regions {
            self.log_changes(region, &advertised);
        }
        let times: BTreeMap<_, _> = regions.iter().map(|region| (region.id, self.0.reports.merged(region))).collect();
        let is_up =
            |region: &RegionStatus| matches!(region.exclusion(), None | Some(Exclusion::Unhealthy(Cause::Recovering)));
        let is_cut_off = !services.metadata.quorum().has_quorum && !regions.iter().any(is_up);
        let to_zone_region = |region: &RegionStatus| dns::Region {
            round_trips_ms: self.0.reports.between_regions(region),
            is_out_of_reach: is_cut_off
                && region.id != services.metadata.region()
                && region.exclusion() == Some(Exclusion::Unhealthy(Cause::Unreachable)),
            ..region.to_zone_region(&advertised)
        };
        let regions: Vec<_> = regions.iter().map(to_zone_region).collect();
        let countries = self.0.countries.get();
        let measured = dns::latency_overrides(&times, &regions, &countries);
        let prefix_maps = [Arc::new(PrefixMap::new(&mapped)), Arc::new(measured), countries];
        let view_for = |name: String| {
            let view =
                ZoneView::new(Zone { name, ..zone.clone() }, regions.clone(), &prefix_maps, services.metadata.region());
            let view = view.inspect_err(|error| {
                tracing::error!(code = "dns_server_failed", %error, "failed to build the DNS zone; refusing queries");
            });
            Some(view.ok()?.with_resolvers(Arc::clone(&self.0.resolvers), times.clone()))
        };
        let mut views = state.dns_names()?.into_iter().filter_map(view_for);
        Ok(views.next().map(|view| (view.with_former_names(views.collect()), advertised)))
    }

    /// Logs a region or member whose presence in DNS answers differs from the current view. The first view logs all.
    fn log_changes(&self, status: &RegionStatus, advertised: &BTreeSet<MemberId>) {
        let view = self.view();
        let before = self.0.advertised.lock().clone();
        let region = &status.name;
        for MemberStatus { id, name: member, exclusion, .. } in status.members.iter().filter(|_| !status.is_plain()) {
            let reason = exclusion.map(Exclusion::description);
            match advertised.contains(id) {
                is_advertised if view.is_some() && before.contains(id) == is_advertised => {}
                true => tracing::info!(%region, %member, reason, "member added to DNS answers"),
                false => tracing::info!(%region, %member, reason, "member removed from DNS answers"),
            }
        }
        let is_advertised = status.members.iter().any(|member| advertised.contains(&member.id));
        if view.is_some_and(|view| view.is_eligible(status.id) == is_advertised) {
            return;
        }
        let reason = status.exclusion().map(Exclusion::description);
        match (is_advertised, reason) {
            (false, _) => tracing::info!(%region, reason, "region removed from DNS answers"),
            (true, None) => tracing::info!(%region, "region added to DNS answers"),
            (true, Some(_)) => tracing::info!(%region, reason, "no region is healthy; using this one in DNS answers"),
        }
    }

    fn refresh(&self, services: &Services) {
        if !self.has_health_results() {
            return;
        }
        match services.metadata.local_view().and_then(|before| Ok((before.revision(), self.build_view(services)?))) {
            Ok((revision, view)) => {
                let (view, advertised) = view.unzip();
                self.record_advertised(services.metadata.identity().member);
                *self.0.advertised.lock() = advertised.unwrap_or_default();
                self.0.view.set(view.map(Arc::new));
                self.0.revision.set(revision);
            }
            Err(error) => {
                tracing::warn!(code = "dns_zone_unreadable", %error, "cannot read the DNS zone; serving the old one");
            }
        }
    }

    /// Starts the background tasks once the node has joined a cluster.
    pub(crate) fn start(&self, services: &Arc<Services>, tasks: &Tasks) {
        let publishing = self.clone().publish_addresses(Arc::clone(services), tasks.clone());
        tasks.spawn(TaskKind::Worker, "dns: own addresses", publishing);
        spawn_until_shutdown(tasks, "dns: reseal keys", keys::reseal(Arc::clone(services)));
        spawn_until_shutdown(tasks, "dns: name check", self.clone().watch_name(Arc::clone(services)));
        if !self.runs_health_checks() {
            return;
        }
        // Derive the secret from the cluster key, so that every node accepts the others' DNS cookies.
        let secret = services.metadata.signer("cookies of DNS").tag(&[]);
        self.0.protection.set(Arc::new(new_protection(&self.0.settings, secret.as_bytes())));
        tasks.spawn(TaskKind::Worker, "dns: view", self.clone().maintain_view(Arc::clone(services), tasks.clone()));
        if let Some(path) = self.0.settings.countries.clone() {
            spawn_until_shutdown(tasks, "dns: countries", geoip::watch_file(self.clone(), path));
        }
        spawn_until_shutdown(tasks, "dns: round trips", round_trips::measure(self.clone(), Arc::clone(services)));
        spawn_until_shutdown(tasks, "dns: reports", self.clone().fetch_reports(Arc::clone(services)));
        spawn_until_shutdown(tasks, "dns: health checks", self.clone().run_health_checks(Arc::clone(services)));
    }

    /// Rebuilds the view whenever an input changes, starting after the first health check. Only this task builds views,
    /// so an older view cannot replace a newer one.
    async fn maintain_view(self, services: Arc<Services>, tasks: Tasks) {
        let mut changes = services.metadata.watch(WatchTopic::Cluster);
        let mut remotes = services.metadata.watch(WatchTopic::Remotes);
        let aliases = || services.cache.names().current().map(|namespaces| namespaces.aliases()).ok();
        loop {
            let before = aliases();
            // The topic also reports the progress of imports, which must not rebuild the zone.
            let aliases_changed = async {
                while aliases() == before {
                    remotes.changed().await.ok()?;
                }
                Some(())
            };
            let (dns_server, task_services) = (self.clone(), Arc::clone(&services));
            runtime::spawn_blocking(move || dns_server.refresh(&task_services)).await.ok();
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                Some(()) = aliases_changed => {}
                () = self.0.view_outdated.notified() => {}
                _ = services.metadata.wait_for_removal() => return self.0.view.set(None),
                () = tasks.cancelled() => return,
            }
        }
    }

    /// Periodically checks the other members, and combines the results with those of the other checking nodes.
    async fn run_health_checks(self, services: Arc<Services>) {
        loop {
            let next = clock::now() + HEALTH_CHECK_INTERVAL;
            let (local, peers) = network::check_nodes(&self, &services).await;
            let changed = self.0.health.lock().record(&local, &peers, self.now_ms());
            if changed || self.0.lacks_key.load(Ordering::Relaxed) {
                self.0.view_outdated.notify_one();
            }
            tokio::time::sleep_until(next).await;
        }
    }

    async fn fetch_reports(self, services: Arc<Services>) {
        loop {
            if network::fetch_reports(&services, &self.0.reports).await {
                self.0.view_outdated.notify_one();
            }
            tokio::time::sleep(REPORT_FETCH_INTERVAL).await;
        }
    }

    /// Proposes this member's configured addresses and URL until the replicated state matches them.
    async fn publish_addresses(self, services: Arc<Services>, tasks: Tasks) {
        let Settings { addresses, servers, public_url, .. } = &self.0.settings;
        let configured = DnsMember { registry: addresses.clone(), servers: servers.clone() };
        let member = services.metadata.identity().member;
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        while services.metadata.removal().is_none() {
            let row =
                services.metadata.local_view().and_then(|view| Ok((view.member(member)?, view.dns_member(member)?)));
            let change = match row {
                Ok((Some(_), row)) if row != configured => {
                    let DnsMember { registry, servers } = configured.clone();
                    Some(DnsChange::SetAddresses { member, registry, servers })
                }
                Ok((Some(row), _)) if row.public_url != *public_url => {
                    Some(DnsChange::SetPublicUrl { member, url: public_url.clone() })
                }
                Ok((Some(_), _)) => return,
                // The member's row is not there yet.
                Ok(_) | Err(_) => None,
            };
            if let Some(change) = change.map(Command::Dns)
                && let Err(error) = services.metadata.propose(Origin::system(), change).await
            {
                tracing::debug!(%error, "failed to publish this member's addresses; will retry");
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.next_delay()) => {}
                () = tasks.cancelled() => return,
            }
        }
    }
}

/// `work` must be safe to cancel.
fn spawn_until_shutdown(tasks: &Tasks, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    tasks.spawn(TaskKind::Worker, name, tasks.token().run_until_cancelled_owned(work).map(drop));
}

fn new_protection(settings: &Settings, secret: &[u8]) -> ReflectionProtection {
    let rate_limiter = Some(ResponseRateLimiter::new(settings.rate_limit));
    ReflectionProtection { cookies: CookieSigner::new(secret), rate_limiter }
}
