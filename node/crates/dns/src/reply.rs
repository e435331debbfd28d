//! A packet comes, a packet goes.

use std::net::IpAddr;

use dns_wire::base::charstr::CharStr;
use dns_wire::base::iana::{Class, OptRcode, OptionCode, Rtype};
use dns_wire::base::message_builder::{
    AdditionalBuilder, AnswerBuilder, MessageBuilder, PushError, QuestionBuilder, RecordSectionBuilder,
    StaticCompressor,
};
use dns_wire::base::name::{ParsedName, ToName};
use dns_wire::base::wire::Composer;
use dns_wire::base::{Serial, Ttl};
use dns_wire::dep::octseq::OctetsBuilder as _;
use dns_wire::rdata::caa::{CaaFlags, CaaTag};
use dns_wire::rdata::{A, Aaaa, Caa, Hinfo, Ns, Soa, Txt};
use domain::RegionId;
use domain::network::number;

use crate::ask::{self, Extended, Over, Subnet, Wrong};
use crate::defence::{Cookies, Limit, Verdict};
use crate::view::{Elsewhere, Entry, View, Where};

/// How long resolvers keep what hardly ever changes: name servers, and who may sign certificates. Unit: seconds.
const LASTING_S: u32 = 3600;
/// Longest time for which resolvers remember that something is not there (RFC 2308 §5). Unit: seconds.
const ABSENT_S_MAX: u32 = 30;
/// Secondary servers, which there are none of, would ask again after these. Unit: seconds.
const REFRESH_S: u32 = 3600;
const RETRY_S: u32 = 600;
const EXPIRE_S: u32 = 604_800;
/// Bytes of an OPT record without options, and of the largest that an answer has beside it: cookie and client subnet.
const OPT_BYTES: usize = 11 + 28 + 24;
/// Largest message over TCP (RFC 1035 §4.2.2). Unit: bytes.
const TCP_BYTES_MAX: usize = 65_535;

/// A packet, and how it came.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// As it came, over TCP without its length.
    pub packet: &'a [u8],
    /// Who seems to have sent it.
    pub client: IpAddr,
    /// By what.
    pub over: Over,
    /// Wall time. Unit: seconds since the Unix epoch, its last 32 bits.
    pub wall_s: u32,
    /// Of a clock that never goes back. Unit: milliseconds.
    pub now_ms: u64,
}

/// What answers are guarded by.
pub struct Defence {
    /// Cookies of the cluster.
    pub cookies: Cookies,
    /// None: everybody is answered.
    pub limit: Option<Limit>,
}

/// What was said.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Said {
    /// The answer; empty when there is none.
    pub packet: Vec<u8>,
    /// Its code by name, such as `NXDOMAIN`. `dropped` when it was beyond the limit, empty when nobody waits for it.
    pub code: &'static str,
    /// The region that somebody was sent to.
    pub region: Option<RegionId>,
}

/// Where messages are written: names that came before are named by their place.
type Target = StaticCompressor<Vec<u8>>;
type Builder = AdditionalBuilder<Target>;

/// Answers a packet. Without a view the node does not know the name yet, and resolvers ask another one. `buffer` is taken for
/// the answer, whatever it had.
pub fn reply(view: Option<&View>, request: &Request<'_>, defence: &Defence, buffer: Vec<u8>) -> Said {
    let asked = match ask::read(request.packet) {
        Ok(asked) => Ok(asked),
        Err(Wrong::Silent) => return Said::default(),
        Err(wrong) => Err(wrong),
    };
    let cookie = asked.as_ref().ok().and_then(|asked| asked.extended?.cookie);
    let is_proved = request.over == Over::Tcp
        || cookie.is_some_and(|cookie| defence.cookies.is_ours(&cookie, request.client, request.wall_s));
    let verdict = match &defence.limit {
        Some(limit) if !is_proved => limit.take(request.client, request.now_ms),
        _ => Verdict::Answer,
    };
    if verdict == Verdict::Drop {
        return Said { code: "dropped", ..Said::default() };
    }
    let message = begin(request.packet, buffer);
    let mut answer = Answer { code: OptRcode::NOERROR, scope: 0, region: None };
    let (message, extended) = match asked {
        Ok(asked) => {
            let limit = match request.over {
                Over::Udp => Extended::limit(asked.extended.as_ref()),
                Over::Tcp => TCP_BYTES_MAX,
            };
            let message = answer.fill(message, view, &asked, request, (limit, verdict == Verdict::Slip));
            (message, asked.extended)
        }
        Err(wrong) => {
            answer.code = if wrong == Wrong::Operation { OptRcode::NOTIMP } else { OptRcode::FORMERR };
            (message.additional(), None)
        }
    };
    let minted = cookie.map(|cookie| {
        let server = defence.cookies.mint(cookie.client, request.client, request.wall_s);
        (cookie.client, server)
    });
    answer.end(message, extended.as_ref(), minted)
}

/// An answer without anything in it yet.
fn begin(packet: &[u8], mut buffer: Vec<u8>) -> QuestionBuilder<Target> {
    buffer.clear();
    let Ok(mut message) = MessageBuilder::from_target(StaticCompressor::new(buffer));
    let asked = dns_wire::base::Header::for_message_slice(packet);
    let header = message.header_mut();
    header.set_id(asked.id());
    header.set_qr(true);
    header.set_opcode(asked.opcode());
    header.set_rd(asked.rd());
    header.set_cd(asked.cd());
    message.question()
}

/// What an answer comes to.
struct Answer {
    code: OptRcode,
    /// For whom the same answer is right. Unit: bits of IPv6.
    scope: u8,
    region: Option<RegionId>,
}

/// Records go into a vector, which always has room below its limit.
type Pushed = Result<(), PushError>;

impl Answer {
    /// Writes what was asked for, in at most so many bytes; or only that it has to be asked for over TCP.
    fn fill(
        &mut self,
        mut message: QuestionBuilder<Target>,
        view: Option<&View>,
        asked: &ask::Asked<'_>,
        request: &Request<'_>,
        (limit, slips): (usize, bool),
    ) -> Builder {
        let Some(question) = &asked.question else { return message.additional() };
        let pushed = message.push(question);
        let is_newer = asked.extended.is_some_and(|extended| extended.version > 0);
        let (Ok(()), Some(view), false, false) = (pushed, view, is_newer, slips) else {
            if is_newer {
                self.code = OptRcode::BADVERS;
            } else if slips {
                message.header_mut().set_tc(true);
            } else {
                self.code = OptRcode::SERVFAIL;
            }
            return message.additional();
        };
        let is_refused = matches!(question.qtype(), Rtype::AXFR | Rtype::IXFR)
            || !matches!(question.qclass(), Class::IN | Class::ANY);
        let entry = match view.find(question.qname()) {
            Ok(entry) if !is_refused => entry,
            Ok(_) | Err(Elsewhere) => {
                self.code = OptRcode::REFUSED;
                return message.additional();
            }
        };
        message.header_mut().set_aa(true);
        let subnet = asked.extended.and_then(|extended| extended.subnet);
        let client = subnet.filter(|subnet| subnet.source > 0).map_or(number(request.client), |subnet| subnet.first);
        let records = Records { view, name: question.qname(), client };
        message.set_push_limit(limit.saturating_sub(OPT_BYTES));
        let mut message = self.write(message.answer(), &records, question.qtype(), entry);
        message.clear_push_limit();
        message
    }

    fn write(
        &mut self,
        mut answer: AnswerBuilder<Target>,
        records: &Records<'_>,
        asked: Rtype,
        entry: Option<&Entry>,
    ) -> Builder {
        let before = answer.counts().ancount();
        let written = entry.map_or(Ok(()), |entry| self.records(&mut answer, records, asked, entry));
        if written.is_err() {
            // Whoever asks again over TCP gets all of it (RFC 2181 §9).
            return answer.tc_rewind_into().additional();
        }
        let is_empty = answer.counts().ancount() == before;
        if entry.is_none() {
            self.code = OptRcode::NXDOMAIN;
        }
        let mut authority = answer.authority();
        if is_empty && records.soa(&mut authority, records.view.absent_s()).is_err() {
            authority.rewind();
        }
        let mut additional = authority.additional();
        if asked == Rtype::NS && !is_empty && records.glue(&mut additional).is_err() {
            additional.rewind();
        }
        additional
    }

    fn records(
        &mut self,
        answer: &mut AnswerBuilder<Target>,
        records: &Records<'_>,
        asked: Rtype,
        entry: &Entry,
    ) -> Pushed {
        match asked {
            Rtype::A | Rtype::AAAA => {
                let (regions, scope) = match &entry.addresses {
                    Where::Nearest => records.view.choose(records.client),
                    Where::Nowhere => return Ok(()),
                    Where::Registry(at) => return records.registry(answer, *at, asked),
                    Where::Server(at) => return records.server(answer, records.name, *at, Some(asked)),
                };
                self.scope = scope;
                self.region = regions.first().map(|at| records.view.regions[*at].id);
                regions.iter().try_for_each(|at| records.registry(answer, *at, asked))
            }
            Rtype::TXT => entry.texts.iter().try_for_each(|text| records.text(answer, text)),
            // RFC 8482 §4.2.
            Rtype::ANY => {
                answer.push((records.name, Ttl::from_secs(LASTING_S), Hinfo::new(short(b"RFC8482")?, short(b"")?)))
            }
            Rtype::SOA if entry.is_top => records.soa(answer, LASTING_S),
            Rtype::NS if entry.is_top => {
                let servers = records.view.servers.iter();
                servers
                    .map(|server| (records.name, Ttl::from_secs(LASTING_S), Ns::new(server)))
                    .try_for_each(|ns| answer.push(ns))
            }
            Rtype::CAA if entry.is_top => {
                records.view.zone.issuers.iter().try_for_each(|issuer| records.issuer(answer, issuer))
            }
            _ => Ok(()),
        }
    }

    fn end(self, mut message: Builder, extended: Option<&Extended>, cookie: Option<([u8; 8], [u8; 16])>) -> Said {
        let code = self.code;
        message.header_mut().set_rcode(code.rcode());
        if let Some(extended) = extended {
            let scope = |subnet: &Subnet| match subnet {
                Subnet { source: 0, .. } => 0,
                Subnet { family: 1, .. } => self.scope.max(96) - 96,
                _ => self.scope,
            };
            let pushed = message.opt(|opt| {
                opt.set_udp_payload_size(ask::SIZE);
                opt.set_rcode(code);
                opt.set_dnssec_ok(extended.dnssec_ok);
                if let Some((client, server)) = cookie {
                    opt.push_raw_option(OptionCode::COOKIE, 24, |to| {
                        to.append_slice(&client)?;
                        to.append_slice(&server)
                    })?;
                }
                // Also where the answer has nothing to do with it: else strict resolvers drop it.
                if let Some(subnet) = &extended.subnet {
                    let address = &subnet.bytes[..usize::from(subnet.source).div_ceil(8)];
                    let length = u16::try_from(address.len()).unwrap_or(0) + 4;
                    opt.push_raw_option(OptionCode::CLIENT_SUBNET, length, |to| {
                        to.append_slice(&subnet.family.to_be_bytes())?;
                        to.append_slice(&[subnet.source, scope(subnet)])?;
                        to.append_slice(address)
                    })?;
                }
                Ok(())
            });
            debug_assert!(pushed.is_ok(), "a vector grows");
        }
        Said { packet: message.finish().into_target(), code: name(code), region: self.region }
    }
}

fn name(code: OptRcode) -> &'static str {
    match code {
        OptRcode::NOERROR => "NOERROR",
        OptRcode::FORMERR => "FORMERR",
        OptRcode::SERVFAIL => "SERVFAIL",
        OptRcode::NXDOMAIN => "NXDOMAIN",
        OptRcode::NOTIMP => "NOTIMP",
        OptRcode::REFUSED => "REFUSED",
        OptRcode::BADVERS => "BADVERS",
        _ => "other",
    }
}

impl View {
    /// How long it is remembered that something is not there. Unit: seconds.
    fn absent_s(&self) -> u32 {
        self.zone.ttl_s.min(ABSENT_S_MAX)
    }
}

/// What records are made from.
struct Records<'a> {
    view: &'a View,
    /// As it was asked for: some resolvers compare upper and lower case.
    name: &'a ParsedName<&'a [u8]>,
    client: u128,
}

impl Records<'_> {
    fn registry<B: RecordSectionBuilder<T>, T: Composer>(&self, to: &mut B, region: usize, asked: Rtype) -> Pushed {
        let addresses = &self.view.regions[region].addresses;
        push_addresses(to, self.name, addresses, Some(asked), self.view.zone.ttl_s)
    }

    fn server<B: RecordSectionBuilder<T>, T: Composer>(
        &self,
        to: &mut B,
        name: &impl ToName,
        region: usize,
        asked: Option<Rtype>,
    ) -> Pushed {
        push_addresses(to, name, &self.view.regions[region].servers, asked, LASTING_S)
    }

    /// Addresses of the name servers.
    fn glue(&self, to: &mut Builder) -> Pushed {
        let with_server = (0..self.view.regions.len()).filter(|at| !self.view.regions[*at].servers.is_empty());
        with_server.zip(&self.view.servers).try_for_each(|(at, name)| self.server(to, name, at, None))
    }

    fn soa<B: RecordSectionBuilder<T>, T: Composer>(&self, to: &mut B, ttl_s: u32) -> Pushed {
        let View { name, contact, servers, zone, .. } = self.view;
        let seconds = Ttl::from_secs;
        let master = servers.first().unwrap_or(name);
        let absent = seconds(self.view.absent_s());
        let serial = Serial(zone.serial);
        let soa = Soa::new(master, contact, serial, seconds(REFRESH_S), seconds(RETRY_S), seconds(EXPIRE_S), absent);
        to.push((name, seconds(ttl_s), soa))
    }

    fn text<B: RecordSectionBuilder<T>, T: Composer>(&self, to: &mut B, text: &str) -> Pushed {
        let text = Txt::<Vec<u8>>::build_from_slice(text.as_bytes()).map_err(|_| PushError::ShortBuf)?;
        to.push((self.name, Ttl::from_secs(self.view.absent_s()), text))
    }

    fn issuer<B: RecordSectionBuilder<T>, T: Composer>(&self, to: &mut B, issuer: &str) -> Pushed {
        let tag = CaaTag::new(short(b"issue")?).map_err(|_| PushError::ShortBuf)?;
        to.push((self.name, Ttl::from_secs(LASTING_S), Caa::new(CaaFlags::new(0), tag, issuer.as_bytes())))
    }
}

fn short(text: &[u8]) -> Result<CharStr<&[u8]>, PushError> {
    CharStr::from_octets(text).map_err(|_| PushError::ShortBuf)
}

/// Those of the addresses that were asked for; all of them for none.
fn push_addresses<B: RecordSectionBuilder<T>, T: Composer>(
    to: &mut B,
    name: &impl ToName,
    addresses: &[IpAddr],
    asked: Option<Rtype>,
    ttl_s: u32,
) -> Pushed {
    let ttl = Ttl::from_secs(ttl_s);
    addresses.iter().try_for_each(|address| match address {
        IpAddr::V4(address) if asked != Some(Rtype::AAAA) => to.push((name, ttl, A::new(*address))),
        IpAddr::V6(address) if asked != Some(Rtype::A) => to.push((name, ttl, Aaaa::new(*address))),
        IpAddr::V4(_) | IpAddr::V6(_) => Ok(()),
    })
}

#[cfg(test)]
#[path = "reply_test.rs"]
mod reply_test;
