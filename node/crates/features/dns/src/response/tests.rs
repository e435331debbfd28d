//! Tests of DNS responses. The edge cases follow RFC 8906 §8, RFC 7871 §7 and §11, RFC 6891 §6 and §7, RFC 8020, RFC
//! 8482 and RFC 2308.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use dns_wire::base::iana::{Opcode, OptRcode, OptionCode, Rtype};
use dns_wire::base::message::Message;
use dns_wire::base::message_builder::MessageBuilder;
use dns_wire::base::name::Name;
use dns_wire::base::opt::UnknownOptData;
use dns_wire::base::rdata::ComposeRecordData as _;
use dns_wire::base::{Header, Record};
use dns_wire::rdata::AllRecordData;
use domain::{Coordinates, Network, RegionId, RegionName};
use proptest::prelude::{ProptestConfig, any, prop, proptest};
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

use super::*;
use crate::dnssec::DnssecKey;
use crate::prefix_map::{AddressRange, Origin, PrefixMap};
use crate::zone::{Region, Zone};

const PARIS: Coordinates = Coordinates { latitude_micros: 48_850_000, longitude_micros: 2_350_000 };
const TOKYO: Coordinates = Coordinates { latitude_micros: 35_680_000, longitude_micros: 139_690_000 };

fn regions() -> Vec<Region> {
    let region = |id, name, location, addresses: &[&str], server: &str| Region {
        location: Some(location),
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        name_servers: vec![server.parse().unwrap()],
        ..Region::new(RegionId(id), RegionName::parse(name).unwrap())
    };
    vec![
        region(1, "paris", PARIS, &["192.0.2.1", "2001:db8::1"], "192.0.2.53"),
        region(2, "tokyo", TOKYO, &["198.51.100.1"], "198.51.100.53"),
    ]
}

fn zone() -> Zone {
    Zone {
        name: "Registry.example.com".to_owned(),
        ttl_s: 30,
        regions_per_answer: 1,
        serial: 7,
        aliases: Vec::new(),
        keys: Vec::new(),
        caa_issuers: vec!["ca.example.net".to_owned()],
        txt_records: vec![("_acme-challenge".to_owned(), vec!["token".to_owned()])],
    }
}

fn prefix_maps() -> [Arc<PrefixMap>; 2] {
    let range = |text: &str, origin| AddressRange::from_network(text.parse().unwrap(), origin);
    let mapped = [range("10.0.0.0/8", Origin::Mapped(RegionId(2)))];
    let countries = [
        range("203.0.113.0/24", Origin::Country(TOKYO)),
        range("2001:db8:7::/48", Origin::Country(TOKYO)),
        range("10.1.0.0/16", Origin::Country(PARIS)),
    ];
    [Arc::new(PrefixMap::new(&mapped)), Arc::new(PrefixMap::new(&countries))]
}

fn build_view(regions: Vec<Region>) -> ZoneView {
    ZoneView::new(zone(), regions, &prefix_maps(), RegionId(1)).unwrap()
}

fn protection() -> ReflectionProtection {
    ReflectionProtection { cookies: CookieSigner::new(&[7; 32]), rate_limiter: None }
}

/// A query with EDNS options, as a resolver would send it.
struct TestQuery {
    name: &'static str,
    rtype: Rtype,
    client: &'static str,
    transport: Transport,
    has_edns: bool,
    version: u8,
    options: Vec<(u16, Vec<u8>)>,
}

const APEX: &str = "registry.example.com";

impl Default for TestQuery {
    fn default() -> Self {
        let (client, transport) = ("192.0.2.77", Transport::Udp);
        TestQuery { name: APEX, rtype: Rtype::A, client, transport, has_edns: true, version: 0, options: Vec::new() }
    }
}

impl TestQuery {
    fn new(name: &'static str, rtype: Rtype) -> TestQuery {
        TestQuery { name, rtype, ..TestQuery::default() }
    }

    fn with_option(code: u16, option: &[u8]) -> TestQuery {
        TestQuery { options: vec![(code, option.to_vec())], ..TestQuery::default() }
    }

    fn packet(&self) -> Vec<u8> {
        let mut message = MessageBuilder::new_vec().question();
        message.header_mut().set_id(0x1234);
        message.header_mut().set_rd(true);
        message.push((Name::vec_from_str(self.name).unwrap(), self.rtype)).unwrap();
        let mut message = message.additional();
        if self.has_edns {
            let result = message.opt(|opt| {
                opt.set_udp_payload_size(4096);
                opt.set_version(self.version);
                for (code, option) in &self.options {
                    let length = u16::try_from(option.len()).unwrap();
                    opt.push_raw_option(OptionCode::from_int(*code), length, |output| output.append_slice(option))?;
                }
                Ok(())
            });
            result.unwrap();
        }
        message.finish()
    }

    fn send(&self, view: &ZoneView) -> TestResponse {
        TestResponse::for_packet(&self.packet(), self.client, self.transport, view, &protection())
    }
}

struct TestResponse(DnsResponse);

impl TestResponse {
    fn for_packet(
        packet: &[u8],
        client: &str,
        transport: Transport,
        view: &ZoneView,
        protection: &ReflectionProtection,
    ) -> TestResponse {
        let client: IpAddr = client.parse().unwrap();
        let request = Request { packet, client, transport, unix_time_s: 1_000_000, now_ms: 0 };
        TestResponse(respond(Some(view), &request, protection, Vec::new()))
    }

    fn message(&self) -> Message<&[u8]> {
        Message::from_octets(&self.0.packet[..]).expect("the response is a DNS message")
    }

    fn header(&self) -> Header {
        self.message().header()
    }

    /// The answer and authority sections in zone file format, without owner names.
    fn records(&self) -> [Vec<String>; 2] {
        let message = self.message();
        let sections = [message.answer().unwrap(), message.authority().unwrap()];
        sections.map(|section| {
            let records = section.limit_to::<AllRecordData<_, _>>();
            let format_record = |record: Record<_, AllRecordData<_, _>>| {
                format!("{} {} {}", record.ttl().as_secs(), record.rtype(), record.data())
            };
            records.map(|record| format_record(record.unwrap())).collect()
        })
    }

    fn answer(&self) -> Vec<String> {
        let [answer, _] = self.records();
        answer
    }

    fn options(&self) -> Vec<(u16, Vec<u8>)> {
        let opt = self.message().opt().expect("the response has an OPT record");
        let options = opt.opt().iter::<UnknownOptData<_>>().map(Result::unwrap);
        options.map(|option| (option.code().to_int(), option.as_slice().to_vec())).collect()
    }
}

fn subnet(family: u8, source: u8, address: &[u8]) -> Vec<u8> {
    [&[0, family, source, 0], address].concat()
}

#[test]
fn apex_resolves_to_nearest_region() {
    let view = build_view(regions());
    let response = TestQuery::new("ReGiStRy.example.COM", Rtype::A).send(&view);
    assert_eq!(response.answer(), ["30 A 192.0.2.1"], "an unknown resolver gets the local region");
    let header = response.header();
    assert!(header.qr() && header.aa() && header.rd() && !header.ra() && !header.tc() && header.id() == 0x1234);
    assert_eq!(TestQuery { client: "10.1.2.3", ..TestQuery::default() }.send(&view).answer(), ["30 A 198.51.100.1"]);
    assert_eq!(
        TestQuery { client: "::ffff:203.0.113.9", ..TestQuery::default() }.send(&view).answer(),
        ["30 A 198.51.100.1"]
    );
    // The response preserves the case of the name, which some resolvers rely on.
    assert!(response.0.packet.windows(8).any(|bytes| bytes == b"ReGiStRy"));
}

#[test]
fn ineligible_region_resolves_only_by_its_own_name() {
    let mut regions = regions();
    regions[1].is_eligible = false;
    let view = build_view(regions.clone());
    let from_tokyo = TestQuery { client: "10.1.2.3", ..TestQuery::default() };
    assert_eq!(from_tokyo.send(&view).answer(), ["30 A 192.0.2.1"]);
    assert_eq!(TestQuery::new("tokyo.registry.example.com", Rtype::A).send(&view).answer(), ["30 A 198.51.100.1"]);
    regions[0].is_eligible = false;
    assert_eq!(
        from_tokyo.send(&build_view(regions)).answer(),
        ["30 A 198.51.100.1"],
        "fails open if no region is eligible"
    );
}

#[test]
fn client_subnet_selects_region_and_is_echoed_with_scope() {
    let view = build_view(regions());
    for (sent, address, scope) in [
        (subnet(1, 24, &[203, 0, 113]), "198.51.100.1", 24),
        (subnet(1, 24, &[10, 9, 8]), "198.51.100.1", 8),
        (subnet(1, 0, &[]), "192.0.2.1", 0),
        (subnet(2, 56, &[0x20, 1, 0x0d, 0xb8, 0, 7, 0]), "198.51.100.1", 48),
    ] {
        let response = TestQuery::with_option(8, &sent).send(&view);
        assert_eq!(response.answer(), [format!("30 A {address}")], "{sent:?}");
        let mut expected = sent.clone();
        expected[3] = scope;
        assert_eq!(response.options(), [(8, expected)], "{sent:?}");
    }
    let mut absent = TestQuery::with_option(8, &subnet(1, 24, &[203, 0, 113]));
    absent.name = "absent.registry.example.com";
    assert_eq!(
        absent.send(&view).options(),
        [(8, subnet(1, 24, &[203, 0, 113]))],
        "NXDOMAIN must also echo the subnet"
    );
}

#[test]
fn malformed_client_subnet_returns_formerr() {
    let view = build_view(regions());
    for (case, sent) in [
        ("bits beyond the prefix", subnet(1, 24, &[192, 0, 2, 1])),
        ("bits beyond the prefix in the last byte", subnet(1, 20, &[192, 0, 0xff])),
        ("too few bytes", subnet(1, 24, &[192, 0])),
        ("IPv4 prefix too long", subnet(1, 33, &[192, 0, 2, 1, 0])),
        ("IPv6 prefix too long", subnet(2, 129, &[0; 17])),
        ("nonzero scope", vec![0, 1, 24, 24, 192, 0, 2]),
        ("unknown family", subnet(3, 0, &[])),
        ("family zero", subnet(0, 0, &[])),
        ("truncated option", vec![0, 1, 0]),
    ] {
        let response = TestQuery::with_option(8, &sent).send(&view);
        assert_eq!((response.0.code, response.answer().len()), ("FORMERR", 0), "{case}");
        assert!(response.options().is_empty() && response.message().sole_question().is_ok(), "RFC 6891 §7: {case}");
    }
}

#[test]
fn distinguishes_nxdomain_nodata_and_refused() {
    let view = build_view(regions());
    let soa = "registry.example.com. 7 3600 600 604800 30";
    for (name, rtype, code) in [
        ("absent.registry.example.com", Rtype::A, "NXDOMAIN"),
        ("ns.registry.example.com", Rtype::A, "NOERROR"),
        ("tokyo.registry.example.com", Rtype::AAAA, "NOERROR"),
        (APEX, Rtype::from_int(1000), "NOERROR"),
        ("paris.registry.example.com", Rtype::NS, "NOERROR"),
    ] {
        let response = TestQuery::new(name, rtype).send(&view);
        let [answer, authority] = response.records();
        assert_eq!((response.0.code, answer.len(), authority.len()), (code, 0, 1), "{name} {rtype}");
        assert!(authority[0].starts_with("30 SOA ") && authority[0].ends_with(&soa[21..]), "{authority:?}");
        assert!(response.header().aa());
    }
    for name in ["example.com", "com", "otherregistry.example.com", "example.net"] {
        let response = TestQuery::new(name, Rtype::A).send(&view);
        assert_eq!((response.0.code, response.header().aa()), ("REFUSED", false), "{name}");
    }
}

#[test]
fn serves_ns_caa_and_txt_records() {
    let view = build_view(regions());
    let servers = TestQuery::new(APEX, Rtype::NS).send(&view);
    let ns_records = ["paris", "tokyo"].map(|region| format!("3600 NS {region}.ns.registry.example.com."));
    assert_eq!(servers.answer(), ns_records);
    assert_eq!(servers.message().header_counts().arcount(), 3, "two glue records and OPT");
    assert_eq!(
        TestQuery::new("tokyo.ns.registry.example.com", Rtype::A).send(&view).answer(),
        ["3600 A 198.51.100.53"]
    );
    assert_eq!(TestQuery::new(APEX, Rtype::CAA).send(&view).answer(), ["3600 CAA 0 issue \"ca.example.net\""]);
    let text = TestQuery::new("_acme-challenge.registry.example.com", Rtype::TXT).send(&view);
    assert_eq!(text.answer(), ["30 TXT \"token\""]);
    assert_eq!(TestQuery::new(APEX, Rtype::ANY).send(&view).answer(), ns_records, "ANY returns a single type");
    assert_eq!(TestQuery::new(APEX, Rtype::AXFR).send(&view).0.code, "REFUSED");
}

#[test]
fn negotiates_edns_version_and_options() {
    let view = build_view(regions());
    let newer = TestQuery { version: 1, ..TestQuery::default() }.send(&view);
    let opt = newer.message().opt().unwrap();
    assert_eq!((newer.0.code, opt.version(), newer.answer().len()), ("BADVERS", 0, 0));
    assert_eq!(newer.message().opt_rcode(), OptRcode::BADVERS);
    let unknown = TestQuery::with_option(100, b"?").send(&view);
    assert_eq!((unknown.answer().len(), unknown.options().len()), (1, 0));
    let plain = TestQuery { has_edns: false, ..TestQuery::default() }.send(&view);
    assert!(plain.message().opt().is_none() && plain.answer().len() == 1);
}

#[test]
fn invalid_packets_are_rejected_or_ignored() {
    let view = build_view(regions());
    let packet = TestQuery::default().packet();
    let send_mutated = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut packet = packet.clone();
        change(&mut packet);
        TestResponse::for_packet(&packet, "192.0.2.77", Transport::Udp, &view, &protection())
    };
    assert_eq!(send_mutated(&|packet| packet.truncate(11)).0, DnsResponse::default());
    assert_eq!(send_mutated(&|packet| packet[2] |= 0x80).0, DnsResponse::default(), "responses must be ignored");
    assert_eq!(send_mutated(&|packet| packet[5] = 0).0.code, "FORMERR", "no question");
    assert_eq!(send_mutated(&|packet| packet[5] = 2).0.code, "FORMERR", "two questions");
    assert_eq!(send_mutated(&|packet| packet.truncate(20)).0.code, "FORMERR");
    assert_eq!(send_mutated(&|packet| packet[11] = 2).0.code, "FORMERR", "missing additional record");
    let notify = send_mutated(&|packet| packet[2] |= 4 << 3);
    assert_eq!((notify.0.code, notify.header().opcode()), ("NOTIMP", Opcode::NOTIFY));
    let flags = send_mutated(&|packet| packet[3] |= 0x70);
    assert!(!flags.header().z() && !flags.header().ad() && flags.header().cd());
    let mut duplicate_opt = packet.clone();
    duplicate_opt.extend_from_slice(&packet[packet.len() - 11..]);
    duplicate_opt[11] = 2;
    assert_eq!(
        TestResponse::for_packet(&duplicate_opt, "192.0.2.77", Transport::Udp, &view, &protection()).0.code,
        "FORMERR",
        "two OPT records"
    );
}

#[test]
fn large_response_is_truncated_over_udp_only() {
    let txt_records = (0..40).map(|number| format!("a text of some length with the number {number}")).collect();
    let long = Zone { txt_records: vec![(String::new(), txt_records)], ..zone() };
    let view = ZoneView::new(long, regions(), &[], RegionId(1)).unwrap();
    let response = TestQuery::new(APEX, Rtype::TXT).send(&view);
    assert!(response.header().tc() && response.answer().is_empty() && response.message().opt().is_some());
    let over_tcp = TestQuery { transport: Transport::Tcp, ..TestQuery::new(APEX, Rtype::TXT) }.send(&view);
    assert!(!over_tcp.header().tc() && over_tcp.answer().len() == 40);
}

#[test]
fn valid_cookie_bypasses_rate_limit() {
    let (view, mut protection) = (build_view(regions()), protection());
    protection.rate_limiter = Some(ResponseRateLimiter::new(1));
    let send = |packet: &[u8]| TestResponse::for_packet(packet, "192.0.2.77", Transport::Udp, &view, &protection);
    let first = TestQuery::with_option(10, &[9; 8]);
    let cookie = send(&first.packet()).options()[0].1.clone();
    assert_eq!((&cookie[..8], cookie.len()), (&[9; 8][..], 24));
    let codes: Vec<&str> = (0..10).map(|_| send(&first.packet()).0.code).collect();
    assert!(codes.contains(&"dropped"), "{codes:?}");
    let slipped = (0..10).map(|_| send(&first.packet())).find(|response| !response.0.packet.is_empty()).unwrap();
    assert!(slipped.header().tc() && slipped.answer().is_empty());
    let with_cookie = TestQuery::with_option(10, &cookie);
    assert!((0..10).all(|_| send(&with_cookie.packet()).answer().len() == 1));
    let stolen = TestResponse::for_packet(&with_cookie.packet(), "192.0.2.78", Transport::Udp, &view, &protection);
    assert!(stolen.0.code == "dropped" || stolen.header().tc());
    // A client can obtain a server cookie by sending a query without a question.
    let mut cookie_only = MessageBuilder::new_vec().additional();
    cookie_only.opt(|opt| opt.push_raw_option(OptionCode::COOKIE, 8, |output| output.append_slice(&[9; 8]))).unwrap();
    let response = TestResponse::for_packet(&cookie_only.finish(), "198.51.100.7", Transport::Udp, &view, &protection);
    assert_eq!((response.0.code, response.options()[0].1.len()), ("NOERROR", 24));
}

#[test]
fn invalid_zone_name_is_rejected() {
    for name in ["", ".", "a..b", "with space.example.com", &"long.".repeat(60), "registry.example.com/x"] {
        let zone = Zone { name: name.to_owned(), ..zone() };
        assert!(ZoneView::new(zone, regions(), &[], RegionId(1)).is_err(), "{name}");
    }
}

#[test]
fn unknown_subnet_falls_back_to_resolver_address() {
    let query = TestQuery { client: "10.1.2.3", ..TestQuery::with_option(8, &subnet(1, 24, &[172, 16, 0])) };
    assert_eq!(query.send(&build_view(regions())).answer(), ["30 A 198.51.100.1"]);
}

#[test]
fn nodata_does_not_depend_on_client() {
    let from_tokyo = TestQuery { client: "10.1.2.3", ..TestQuery::new(APEX, Rtype::AAAA) };
    assert_eq!(from_tokyo.send(&build_view(regions())).answer(), ["30 AAAA 2001:db8::1"]);
    let mut regions = regions();
    regions[0].is_eligible = false;
    assert!(from_tokyo.send(&build_view(regions)).answer().is_empty(), "the only region with IPv6 is ineligible");
}

#[test]
fn alias_leads_to_the_apex_unless_a_region_has_its_name() {
    let aliases = ["docker-io", "tokyo"].map(str::to_owned).to_vec();
    let view = ZoneView::new(Zone { aliases, ..zone() }, regions(), &[], RegionId(1)).unwrap();
    let answer = |name| TestQuery::new(name, Rtype::A).send(&view).answer();
    assert_eq!(answer("docker-io.registry.example.com"), ["30 CNAME registry.example.com.", "30 A 192.0.2.1"]);
    assert_eq!(answer("tokyo.registry.example.com"), ["30 A 198.51.100.1"]);
}

#[test]
fn overlong_names_and_duplicate_records_are_skipped() {
    let txt_records = ["a.".repeat(120) + "a", String::new()].map(|name| (name, vec!["text".to_owned(); 2])).to_vec();
    let view = ZoneView::new(Zone { txt_records, ..zone() }, regions(), &[], RegionId(1)).unwrap();
    assert_eq!(TestQuery::new(APEX, Rtype::TXT).send(&view).answer(), ["30 TXT \"text\""]);
}

/// Sends the query with the DNSSEC OK flag and asserts that every key has validly signed every RRset. Returns the name
/// and type of each RRset.
fn query_and_validate(query: &TestQuery, view: &ZoneView, keys: &[DnssecKey], unix_time_s: u32) -> Vec<String> {
    let mut packet = query.packet();
    let flags = packet.len() - 4;
    packet[flags] |= 0x80;
    let request = Request {
        packet: &packet,
        client: query.client.parse().unwrap(),
        transport: Transport::Udp,
        unix_time_s,
        now_ms: 0,
    };
    let response = TestResponse(respond(Some(view), &request, &protection(), Vec::new()));
    let message = response.message();
    let records = [message.answer().unwrap(), message.authority().unwrap()]
        .into_iter()
        .flat_map(|section| section.limit_to::<AllRecordData<_, _>>());
    let (signatures, records): (Vec<_>, Vec<_>) =
        records.map(Result::unwrap).partition(|record| record.rtype() == Rtype::RRSIG);
    let (mut signatures, mut sets) = (signatures.iter(), Vec::new());
    for set in records.chunk_by(|one, other| one.owner() == other.owner() && one.rtype() == other.rtype()) {
        let mut sorted = set.to_vec();
        sorted.sort_by(dns_wire::base::CanonicalOrd::canonical_cmp);
        for key in keys {
            let AllRecordData::Rrsig(signature) = signatures.next().unwrap().data() else { unreachable!() };
            assert_eq!((signature.key_tag(), signature.type_covered()), (key.tag(), set[0].rtype()));
            assert_eq!(usize::from(signature.labels()) + 1, set[0].owner().label_count());
            assert!(
                signature.inception().into_int() + 3600 < unix_time_s
                    && unix_time_s + 86_400 < signature.expiration().into_int()
            );
            let mut signed = Vec::new();
            signature.compose_canonical_rdata(&mut signed).unwrap();
            signed.truncate(signed.len() - 64);
            sorted.iter().for_each(|record| record.compose_canonical(&mut signed).unwrap());
            let public = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, [&[4], &key.public()[4..]].concat());
            public.verify(&signed, signature.signature()).unwrap();
        }
        let next = if set[0].rtype() == Rtype::NSEC { format!(" {}", set[0].data()) } else { String::new() };
        sets.push(format!("{} {}{next}", set[0].owner().to_string().to_lowercase(), set[0].rtype()).replace(APEX, "@"));
    }
    sets
}

#[test]
fn dnssec_signs_records_and_denial_of_existence() {
    let keys = vec![DnssecKey::generate().0, DnssecKey::generate().0];
    let view = ZoneView::new(
        Zone { keys: keys.clone(), regions_per_answer: 2, ..zone() },
        regions(),
        &prefix_maps(),
        RegionId(1),
    )
    .unwrap();
    let apex = "@ NSEC _acme-challenge.@. A NS SOA AAAA RRSIG NSEC DNSKEY CAA";
    let (text, last) = ("_acme-challenge.@ NSEC paris.ns.@. TXT RRSIG NSEC", "tokyo.@ NSEC @. A RRSIG NSEC");
    for (name, rtype, expected) in [
        ("REGISTRY.example.com", Rtype::A, &["@ A"][..]),
        (APEX, Rtype::NS, &["@ NS"]),
        (APEX, Rtype::DNSKEY, &["@ DNSKEY"]),
        (APEX, Rtype::MX, &["@ SOA", apex]),
        ("tokyo.registry.example.com", Rtype::AAAA, &["@ SOA", last]),
        ("ns.registry.example.com", Rtype::A, &["@ SOA", text]),
        ("a.zz.registry.example.com", Rtype::A, &["@ SOA", apex, last]),
        ("rome.ns.registry.example.com", Rtype::A, &["@ SOA", text, "paris.ns.@ NSEC tokyo.ns.@. A RRSIG NSEC"]),
    ] {
        // The last case runs long after the first signatures have expired.
        for (client, unix_time_s) in [("192.0.2.77", 1_000_000), ("10.1.2.3", 1_000_000), ("10.1.2.3", 9_000_000)] {
            assert_eq!(
                query_and_validate(&TestQuery { client, ..TestQuery::new(name, rtype) }, &view, &keys, unix_time_s),
                expected,
                "{name} {rtype}"
            );
        }
    }
    assert_eq!(
        TestQuery::new(APEX, Rtype::MX).send(&view).records()[1].len(),
        1,
        "no DNSSEC records without the DO flag"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20_000, failure_persistence: None, ..ProptestConfig::default() })]

    /// Any response to a corrupt packet is well-formed, has the query's id and the QR flag, and fits the UDP size
    /// limit.
    #[test]
    fn corrupt_query_gets_valid_response_or_none(
        at in prop::collection::vec((any::<usize>(), any::<u8>()), 0..6),
        cut in any::<usize>(), is_cut in any::<bool>(),
    ) {
        let mut packet = TestQuery::with_option(8, &subnet(1, 24, &[203, 0, 113])).packet();
        for (at, byte) in at {
            let at = at % packet.len();
            packet[at] = byte;
        }
        if is_cut {
            packet.truncate(cut % packet.len());
        }
        static VIEW: LazyLock<ZoneView> = LazyLock::new(|| build_view(regions()));
        let response = TestResponse::for_packet(&packet, "192.0.2.77", Transport::Udp, &VIEW, &protection());
        if !response.0.packet.is_empty() {
            assert!(response.0.packet[..2] == packet[..2] && response.header().qr() && response.0.packet.len() <= 1232);
            for record in response.message().iter() {
                record.expect("the record is well-formed");
            }
        }
    }
}

mod members;
mod resolvers;
mod routing;
mod scopes;
