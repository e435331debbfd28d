//! Routing decisions. tests/dns-providers checks the templates against the providers' schemas.

use clap::Parser;
use serde_json::json;

use super::target::{Target, Url};
use super::*;
use crate::value_parsers::coordinates;

const ROUTE53: &str = "--provider route53 --url registry.example.com";
const GOOGLE: &str = "--provider google --url registry.example.com";

#[derive(Parser)]
struct Command {
    #[command(flatten)]
    options: RoutingArgs,
}

fn region(name: &str, addresses: &str) -> Region {
    Region {
        name: name.to_owned(),
        addresses: addresses.split_whitespace().map(|address| address.parse().unwrap()).collect(),
        public_urls: vec![format!("https://{name}.example.com")],
        location: coordinates("48.86,2.35").ok(),
        ..Region::default()
    }
}

fn export(flags: &str, regions: &[Region]) -> Result<Plan, Failure> {
    let options = Command::try_parse_from(format!("export {flags}").split(' ')).unwrap().options;
    let dns = ShowDnsResponse {
        name: Some(crate::commands::dns::name::new_zone("set.example.com")),
        ..ShowDnsResponse::default()
    };
    Plan::new(options.provider.unwrap(), &options, &dns, regions)
}

fn targets(flags: &str, regions: &[Region]) -> Vec<String> {
    export(flags, regions).unwrap().routes.iter().map(|route| route.target.to_string()).collect()
}

#[track_caller]
fn assert_refused(flags: &str, regions: &[Region], reason: &str) {
    let failure = format!("{:?}", export(flags, regions).unwrap_err());
    assert!(failure.contains(reason), "{failure}");
}

#[test]
fn only_witnesses_and_leaving_or_excluded_regions_are_omitted() {
    let regions = [
        Region { is_witness: true, ..region("a", "") },
        Region { is_leaving: true, ..region("b", "") },
        Region { is_unreachable: true, ..region("c", "") },
        region("d", ""),
    ];
    assert_eq!(targets(&format!("{ROUTE53} --exclude d"), &regions), ["c.example.com"]);
}

#[test]
fn empty_export_is_refused() {
    assert_refused(&format!("{ROUTE53} --exclude a"), &[region("a", "")], "no region to export");
}

#[test]
fn misspelt_region_is_refused() {
    assert_refused(&format!("{ROUTE53} --exclude b"), &[region("a", "")], "region b not found");
}

#[test]
fn address_option_replaces_configured_addresses() {
    assert_eq!(targets(&format!("{ROUTE53} --address a=192.0.2.9"), &[region("a", "192.0.2.1")]), ["192.0.2.9"]);
}

#[test]
fn private_addresses_are_never_exported() {
    let private = "10.0.0.1 127.0.0.1 100.64.0.1 0.0.0.0 fd12::1 ::1 ::ffff:192.168.0.1";
    assert_eq!(targets(ROUTE53, &[region("a", &format!("{private} 192.0.2.1"))]), ["192.0.2.1"]);
    assert_refused(ROUTE53, &[region("a", private)], "--address a=HOST");
}

#[test]
fn record_never_points_to_itself() {
    assert_refused(ROUTE53, &[region("registry", "")], "no address of its own");
}

#[test]
fn shared_address_is_refused() {
    assert_refused(ROUTE53, &[region("a", "192.0.2.1"), region("b", "192.0.2.1")], "both have the address");
}

#[test]
fn hostnames_are_refused_where_a_cname_cannot_work() {
    let named = [region("a", "")];
    assert_refused(GOOGLE, &named, "IP addresses only");
    assert_refused("--provider route53 --url example.com", &named, "apex");
    assert_refused(&format!("{ROUTE53} --zone Registry.Example.com."), &named, "apex");
    assert_refused(ROUTE53, &[region("a", ""), region("b", "192.0.2.1")], "both CNAME and address");
}

#[test]
fn name_must_be_in_the_zone() {
    assert_refused(&format!("{ROUTE53} --zone try.example.com"), &[region("a", "")], "not in the zone");
}

#[test]
fn default_url_needs_one_port_in_all_regions() {
    let other = || Region { public_urls: vec!["http://b.example.com:5000".to_owned()], ..region("b", "") };
    assert_eq!(Ok(export("--provider route53", &[other()]).unwrap().url), Url::parse("http://set.example.com:5000"));
    assert_refused("--provider route53", &[region("a", ""), other()], "differs between regions");
}

#[test]
fn region_needs_a_location_or_a_cloud_regions_name() {
    let unlocated = |name| [Region { location: None, ..region(name, "") }];
    assert_refused(ROUTE53, &unlocated("a"), "--location a=");
    assert_eq!(export(ROUTE53, &unlocated("us-west-2")).unwrap().routes[0].cloud_region, "us-west-2");
}

#[test]
fn nearest_cloud_region_is_found_across_the_date_line() {
    let samoa = coordinates("-13.8,-171.8").unwrap();
    assert_eq!(cloud_regions::nearest(Provider::Route53, samoa), Some("ap-southeast-6"));
}

#[test]
fn partial_ipv6_coverage_is_reported() {
    let plan = export(ROUTE53, &[region("a", "192.0.2.1 2001:db8::1"), region("b", "192.0.2.2")]).unwrap();
    assert_eq!(plan.warnings, ["b has no IPv6 address, so IPv6 clients never use it"]);
}

#[test]
fn route53_checks_similarly_named_neighbours_separately() {
    let plan = export(ROUTE53, &[region("a-b", "192.0.2.1"), region("ab", "192.0.2.2")]).unwrap();
    let resources = &route53::template(&plan)["Resources"];
    let records = resources["Records"]["Properties"]["RecordSets"].as_array().unwrap();
    for record in &records[..2] {
        let check = &resources[record["HealthCheckId"]["Ref"].as_str().unwrap()];
        assert_eq!(check["Properties"]["HealthCheckConfig"]["IPAddress"], record["ResourceRecords"][0]);
        assert_eq!(records[2]["AliasTarget"]["DNSName"], record["Name"]);
    }
}

#[test]
fn google_lists_neighbours_in_one_location() {
    let module = google::module(&export(GOOGLE, &[region("b", "192.0.2.2"), region("a", "192.0.2.1")]).unwrap());
    let checked = json!({ "external_endpoints": ["192.0.2.1", "192.0.2.2"] });
    assert_eq!(
        module["resource"]["google_dns_record_set"]["longshore_a"]["routing_policy"]["geo"],
        json!([{ "location": "europe-west9", "health_checked_targets": checked }])
    );
}

#[test]
fn malformed_hosts_and_template_syntax_are_rejected() {
    for host in ["", "${x}.example.com", "{{x}}", "a..com", "-a.com", "192.0.2.300", "192.0.2.1:443", "é.com"] {
        assert!(Target::parse(host).is_err(), "{host}");
    }
}

#[test]
fn every_member_is_a_target_also_while_it_is_down() {
    let member = |id| proto::admin::RegionMember {
        id,
        registry_url: format!("https://m{id}.example.com"),
        ..Default::default()
    };
    let paris = RegionStatus { name: "eu-west-3".into(), members: vec![member(1), member(2)], ..Default::default() };
    let cluster = ClusterStatusResponse { regions: vec![paris], ..Default::default() };
    assert_eq!(targets(ROUTE53, &regions(&cluster, &ShowDnsResponse::default())), ["m1.example.com", "m2.example.com"]);
}
