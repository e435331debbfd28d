//! What a node's status says about DNS.

use admin::Services;
use admin::types::{NodeStatusResponse, Problem};
use health::codes::ProblemCode;

use super::{DnsServer, Exclusion, RegionStatus, ZoneStatus};

impl DnsServer {
    pub(crate) fn describe(&self, services: &Services, status: &mut NodeStatusResponse) {
        let Ok(ZoneStatus { zone: Some(zone), regions }) = self.zone_status(services) else { return };
        status.warnings.extend(self.warnings(services, &regions));
        if self.has_health_results() {
            let reason =
                |region: &RegionStatus| Some((region.name.to_string(), region.exclusion()?.description().into()));
            status.dns_exclusions = regions.iter().filter_map(reason).collect();
            status.dns_name = zone.settings.name;
        }
    }

    pub(crate) fn warnings(&self, services: &Services, regions: &[RegionStatus]) -> Vec<Problem> {
        let Ok(view) = services.metadata.local_view() else { return Vec::new() };
        let settings = &self.0.settings;
        let routable = regions.iter().filter(|region| region.exclusion() != Some(Exclusion::NoAddress)).count();
        let is_witness = view.member(services.metadata.identity().member).ok().flatten().is_none_or(|row| row.witness);
        let mut warnings = Vec::new();
        if routable > 0 && settings.addresses.is_empty() && !is_witness {
            warnings.push(ProblemCode::NotInDns.with("DNS sends no clients here, because dns.addresses is not set"));
        }
        let has_rule = || {
            settings.measured_listener.is_some()
                || settings.countries.is_some()
                || view.dns_networks().is_ok_and(|mappings| !mappings.is_empty())
        };
        if routable > 1 && settings.listen.is_some() && (self.0.resolvers.is_guessing() || !has_rule()) {
            let cause = match settings.measured_listener {
                Some(_) => "its resolvers do not connect over TCP",
                None => "dns.round_trips is off",
            };
            let message = format!("DNS routing is a guess: {cause}, and no mapping or country applies");
            warnings.push(ProblemCode::DnsRoutingGuess.with(message));
        }
        warnings
    }
}
