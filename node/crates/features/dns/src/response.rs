//! Builds the response to a DNS query: applies the rate limit, looks up the records and encodes the packet.

use std::net::IpAddr;

use dns_wire::base::iana::{Class, OptRcode, OptionCode, Rtype};
use dns_wire::base::message_builder::{
    AdditionalBuilder, MessageBuilder, PushError, QuestionBuilder, RecordSectionBuilder, StaticCompressor,
};
use dns_wire::base::name::ToName as _;
use dns_wire::base::{Ttl, UnknownRecordData};
use dns_wire::dep::octseq::OctetsBuilder as _;

use crate::prefix_map::Origin;
use crate::query::{self, ClientSubnet, Cookie, Edns, Query, Transport};
use crate::rate_limit::{CookieSigner, RateLimitAction, ResponseRateLimiter};
use crate::record_set::{Name, RecordSet};
use crate::resolvers::Challenge;
use crate::view::ZoneView;
use crate::zone::ZoneRecords;

/// Space reserved for the OPT record: its fixed part, a cookie and the largest client subnet option.
const OPT_BYTES: usize = 11 + 28 + 24;
/// Maximum message size over TCP (RFC 1035 §4.2.2).
const TCP_BYTES_MAX: usize = 65_535;

/// The cookie of a challenge is backdated by this much, so that no response in flight has the same one.
const CHALLENGE_AGE_S: u32 = 10;

/// A received packet with its source and arrival time.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The DNS message, without the TCP length prefix.
    pub packet: &'a [u8],
    /// The source address, which may be spoofed over UDP.
    pub client: IpAddr,
    pub transport: Transport,
    /// The low 32 bits of Unix time.
    pub unix_time_s: u32,
    /// Monotonic time, for rate limiting.
    pub now_ms: u64,
}

/// Protects against reflection attacks that use spoofed source addresses.
pub struct ReflectionProtection {
    pub cookies: CookieSigner,
    /// `None` disables rate limiting.
    pub rate_limiter: Option<ResponseRateLimiter>,
}

/// The result of handling a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DnsResponse {
    /// The encoded response. Empty if nothing should be sent.
    pub packet: Vec<u8>,
    /// The name of the response code, such as `NXDOMAIN`. It is `dropped` if the query was deliberately ignored, and
    /// empty if the packet was not a query.
    pub code: &'static str,
}

/// An output buffer with DNS name compression.
type Target = StaticCompressor<Vec<u8>>;
type Builder = AdditionalBuilder<Target>;

/// Handles one query. If `view` is `None`, the node has no zone yet and returns SERVFAIL, so that resolvers try another
/// server. `buffer` is cleared and reused for the response.
pub fn respond(
    view: Option<&ZoneView>,
    request: &Request<'_>,
    protection: &ReflectionProtection,
    buffer: Vec<u8>,
) -> DnsResponse {
    let Some(query) = query::parse(request.packet) else { return DnsResponse::default() };
    let view = view.map(|view| query.question.as_ref().map_or(view, |question| view.for_name(question.qname())));
    let cookie = query.edns.and_then(|edns| edns.cookie);
    let is_source_verified = request.transport == Transport::Tcp
        || cookie.is_some_and(|cookie| protection.cookies.is_valid(&cookie, request.client, request.unix_time_s));
    let action = match &protection.rate_limiter {
        Some(limit) if !is_source_verified => limit.acquire(request.client, request.now_ms),
        _ => RateLimitAction::Respond,
    };
    if action == RateLimitAction::Drop {
        return DnsResponse { code: "dropped", ..DnsResponse::default() };
    }
    let mut message = start_response(request.packet, buffer);
    if let Some(question) = &query.question {
        message.push(question).expect("appending to a Vec cannot fail");
    }
    if let Some(ZoneView { resolvers: Some(resolvers), local_region, .. }) = view
        && let Some(echoed) = cookie.and_then(|cookie| cookie.server)
    {
        resolvers.record_cookie(request.client, *local_region, echoed, request.now_ms);
    }
    let mut answer = match query.error {
        Some(code) => Answer::empty(code),
        None if action == RateLimitAction::Slip => {
            message.header_mut().set_tc(true);
            Answer::empty(OptRcode::NOERROR)
        }
        None => {
            // Resolvers choose random ids. The time varies the order for a client that does not.
            let turn = usize::from(message.header().id()).wrapping_add(request.now_ms as usize);
            Answer { turn, ..Answer::lookup(&query, request, view) }
        }
    };
    let mut cookie_time_s = request.unix_time_s;
    match view.zip(answer.origin).map(|(view, origin)| treat(view, origin, request, cookie, &protection.cookies)) {
        Some(Treatment::Ignore) => return DnsResponse { code: "dropped", ..DnsResponse::default() },
        // The records stay in the response, for a client that ignores the flag.
        Some(Treatment::Challenge(Challenge::Truncation)) => message.header_mut().set_tc(true),
        Some(Treatment::Challenge(Challenge::Cookie(_))) => {
            answer = Answer::empty(OptRcode::BADCOOKIE);
            cookie_time_s = cookie_time_s.wrapping_sub(CHALLENGE_AGE_S);
        }
        Some(Treatment::Respond) | None => {}
    }
    let limit = match request.transport {
        Transport::Udp => Edns::udp_size_limit(query.edns.as_ref()),
        Transport::Tcp => TCP_BYTES_MAX,
    };
    message.set_push_limit(limit - query.edns.map_or(0, |_| OPT_BYTES));
    let mut message = answer.write(message);
    message.clear_push_limit();
    let response_cookie = cookie.map(|cookie| {
        let server = protection.cookies.issue(cookie.client, request.client, cookie_time_s);
        (cookie.client, server)
    });
    answer.finish(message, query.edns.as_ref(), response_cookie)
}

enum Treatment {
    Respond,
    Challenge(Challenge),
    /// Leave the query to a name server that knows more.
    Ignore,
}

/// Decides about a query whose answer depends on the client's `origin`.
fn treat(
    view: &ZoneView,
    origin: Origin,
    request: &Request<'_>,
    cookie: Option<Cookie>,
    signer: &CookieSigner,
) -> Treatment {
    let Request { client, transport, unix_time_s, now_ms, .. } = *request;
    let Some(resolvers) = view.resolvers.as_ref().filter(|_| transport == Transport::Udp) else {
        return Treatment::Respond;
    };
    if view.is_out_of_reach(origin) && !resolvers.is_stranded(client, now_ms) {
        return Treatment::Ignore;
    }
    let should_measure = !matches!(origin, Origin::Mapped(_)) && view.should_measure(client);
    if should_measure {
        let echoed = cookie.and_then(|cookie| cookie.server);
        let issued =
            cookie.map(|cookie| signer.issue(cookie.client, client, unix_time_s.wrapping_sub(CHALLENGE_AGE_S)));
        let challenge = issued.map_or(Challenge::Truncation, Challenge::Cookie);
        let is_recognizable = issued.is_none() || issued != echoed;
        if is_recognizable && resolvers.try_challenge(client, challenge, view.is_cautious(client), now_ms) {
            return Treatment::Challenge(challenge);
        }
    }
    resolvers.record_answer(should_measure && origin == Origin::Unknown);
    Treatment::Respond
}

/// Starts an empty response whose header matches the query.
fn start_response(packet: &[u8], mut buffer: Vec<u8>) -> QuestionBuilder<Target> {
    buffer.clear();
    let Ok(mut message) = MessageBuilder::from_target(StaticCompressor::new(buffer));
    let query = dns_wire::base::Header::for_message_slice(packet);
    let header = message.header_mut();
    header.set_id(query.id());
    header.set_qr(true);
    header.set_opcode(query.opcode());
    header.set_rd(query.rd());
    header.set_cd(query.cd());
    message.question()
}

/// The contents of a response before encoding.
struct Answer<'a> {
    code: OptRcode,
    /// Length of the client prefix that this answer is valid for, in IPv6 bits.
    scope: u8,
    /// The CNAME that leads to `record_set`.
    alias: Option<&'a RecordSet>,
    record_set: Option<&'a RecordSet>,
    authority: Vec<&'a RecordSet>,
    additional: Vec<&'a RecordSet>,
    /// The zone and the current Unix time. Set if the response must include DNSSEC signatures.
    signing: Option<(&'a ZoneRecords, u32)>,
    /// Decides which address comes first.
    turn: usize,
    /// Set if the records depend on the client.
    origin: Option<Origin>,
}

impl<'a> Answer<'a> {
    fn empty(code: OptRcode) -> Self {
        Answer {
            code,
            scope: 0,
            alias: None,
            record_set: None,
            authority: Vec::new(),
            additional: Vec::new(),
            signing: None,
            turn: 0,
            origin: None,
        }
    }

    fn lookup(query: &Query<'_>, request: &Request<'_>, view: Option<&'a ZoneView>) -> Self {
        let Some(question) = &query.question else { return Answer::empty(OptRcode::NOERROR) };
        let Some(view) = view else { return Answer::empty(OptRcode::SERVFAIL) };
        let (name, rtype, records): (Name, _, _) = (question.qname().to_name(), question.qtype(), &view.records);
        // Refuse RRSIG queries too: signatures are useless without their records, and the responses would be large.
        if matches!(rtype, Rtype::AXFR | Rtype::IXFR | Rtype::RRSIG)
            || !matches!(question.qclass(), Class::IN | Class::ANY)
            || !name.ends_with(&records.apex)
        {
            return Answer::empty(OptRcode::REFUSED);
        }
        let edns = query.edns.unwrap_or_default();
        let mut answer = Answer::empty(OptRcode::NOERROR);
        // The apex's DS record is in the parent zone, so this zone must not deny it.
        let is_followed = rtype != Rtype::DS && name != records.apex && records.get(&name, rtype).is_none();
        let alias = is_followed.then(|| records.get(&name, Rtype::CNAME)).flatten();
        let name = if alias.is_some() { records.apex.clone() } else { name };
        if matches!(rtype, Rtype::A | Rtype::AAAA) && name == records.apex {
            let subnet = edns.subnet.filter(|subnet| subnet.prefix_len > 0);
            let client = subnet.map(|subnet| view.select_subnet(subnet.first_address, request.client));
            answer.scope = client.as_ref().map_or(0, |client| client.prefix_len);
            let selection = client.unwrap_or_else(|| view.select_resolver(request.client));
            answer.origin = Some(selection.origin);
            answer.record_set = selection.answer.sets.iter().find(|set| set.rtype == rtype);
        } else {
            answer.record_set = records.get(&name, rtype).or_else(|| records.get(&name, Rtype::CNAME));
        }
        if answer.record_set.is_none() {
            answer = Answer::empty(if records.contains_name(&name) { OptRcode::NOERROR } else { OptRcode::NXDOMAIN });
            answer.authority.extend(records.get(&records.apex, Rtype::SOA));
        } else if rtype == Rtype::NS {
            let glue = |server| [Rtype::A, Rtype::AAAA].map(|rtype| records.get(server, rtype));
            answer.additional.extend(records.name_servers.iter().flat_map(glue).flatten());
        }
        if edns.dnssec_ok && !records.keys.is_empty() {
            answer.signing = Some((records, request.unix_time_s));
            if answer.record_set.is_none() {
                answer.authority.extend(records.denial_of_existence(&name));
            }
        }
        Answer { alias, ..answer }
    }

    /// Writes the records. If they do not fit, omits them and sets the TC flag so that the client retries over TCP (RFC
    /// 2181 §9).
    fn write(&self, mut message: QuestionBuilder<Target>) -> Builder {
        message.header_mut().set_aa(self.record_set.is_some() || !self.authority.is_empty());
        let mut answer = message.answer();
        let result =
            [self.alias, self.record_set].iter().try_for_each(|set| self.push_record_sets(&mut answer, set.as_slice()));
        let mut authority = answer.authority();
        if result.and_then(|()| self.push_record_sets(&mut authority, &self.authority)).is_err() {
            let mut message = authority.question();
            message.header_mut().set_tc(true);
            return message.additional();
        }
        let mut additional = authority.additional();
        if self.push_record_sets(&mut additional, &self.additional).is_err() {
            additional.rewind();
        }
        additional
    }

    fn push_record_sets(
        &self,
        output: &mut impl RecordSectionBuilder<Target>,
        sets: &[&RecordSet],
    ) -> Result<(), PushError> {
        for set in sets {
            let mut record = |rtype, data: &[u8]| {
                let data = UnknownRecordData::from_octets(rtype, data).map_err(|_| PushError::ShortBuf)?;
                output.push((&set.owner, Ttl::from_secs(set.ttl_s), data))
            };
            set.rotated(self.turn).try_for_each(|data| record(set.rtype, data))?;
            if let Some((ZoneRecords { apex, keys, .. }, unix_time_s)) = self.signing {
                set.signatures(apex, keys, unix_time_s).iter().try_for_each(|data| record(Rtype::RRSIG, data))?;
            }
        }
        Ok(())
    }

    fn finish(self, mut message: Builder, edns: Option<&Edns>, cookie: Option<([u8; 8], [u8; 16])>) -> DnsResponse {
        let code = self.code;
        message.header_mut().set_rcode(code.rcode());
        if let Some(edns) = edns {
            let scope = |subnet: &ClientSubnet| match subnet {
                ClientSubnet { prefix_len: 0, .. } => 0,
                ClientSubnet { family: 1, .. } => self.scope.max(96) - 96,
                _ => self.scope,
            };
            let result = message.opt(|opt| {
                opt.set_udp_payload_size(query::ADVERTISED_UDP_BYTES);
                opt.set_rcode(code);
                opt.set_dnssec_ok(edns.dnssec_ok);
                if let Some((client, server)) = cookie {
                    opt.push_raw_option(OptionCode::COOKIE, 24, |output| {
                        output.append_slice(&client)?;
                        output.append_slice(&server)
                    })?;
                }
                // Echo the client subnet even if the answer does not depend on it. Strict resolvers drop the response
                // otherwise.
                if let Some(subnet) = &edns.subnet {
                    let address = &subnet.bytes[..usize::from(subnet.prefix_len).div_ceil(8)];
                    let length = u16::try_from(address.len()).unwrap_or(0) + 4;
                    opt.push_raw_option(OptionCode::CLIENT_SUBNET, length, |output| {
                        output.append_slice(&subnet.family.to_be_bytes())?;
                        output.append_slice(&[subnet.prefix_len, scope(subnet)])?;
                        output.append_slice(address)
                    })?;
                }
                Ok(())
            });
            debug_assert!(result.is_ok(), "appending to a Vec cannot fail");
        }
        DnsResponse { packet: message.finish().into_target(), code: rcode_name(code) }
    }
}

fn rcode_name(code: OptRcode) -> &'static str {
    match code {
        OptRcode::NOERROR => "NOERROR",
        OptRcode::FORMERR => "FORMERR",
        OptRcode::SERVFAIL => "SERVFAIL",
        OptRcode::NXDOMAIN => "NXDOMAIN",
        OptRcode::NOTIMP => "NOTIMP",
        OptRcode::REFUSED => "REFUSED",
        OptRcode::BADVERS => "BADVERS",
        OptRcode::BADCOOKIE => "BADCOOKIE",
        _ => "other",
    }
}

#[cfg(test)]
mod tests;
