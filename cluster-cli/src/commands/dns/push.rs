//! `dns push`: sends dynamic updates (RFC 2136), signed with TSIG (RFC 8945), to an external DNS server. The TSIG key
//! is never sent to the cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dns_check::{NameServer, Record, new_message, parse_name};
use dns_wire::base::iana::{Class, Opcode, Rcode, Rtype};
use dns_wire::base::message_builder::AdditionalBuilder;
use dns_wire::base::{Ttl, UnknownRecordData};
use dns_wire::rdata::tsig::Time48;
use dns_wire::tsig::{ClientTransaction, Key};

use super::export;
use super::rpc::{current_dns_status, healthy_regions};
use crate::options::read_text;
use crate::output::{errln, outln};
use crate::value_parsers::name_server;
use crate::{Endpoints, Failure};

/// How often `--follow` polls the cluster.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Example:
  cluster-cli dns push --server 192.0.2.53 --zone example.com --key-file longshore.key --follow

Replaces the A and AAAA records of the registry's hostname and of each region's hostname.
Other records are unchanged.")]
pub(crate) struct DnsPush {
    /// Primary name server of the zone
    #[arg(long, value_name = "ADDRESS", value_parser = name_server)]
    pub(crate) server: SocketAddr,
    /// Zone that contains the registry's hostname
    #[arg(long, value_name = "NAME")]
    pub(crate) zone: String,
    /// File with the TSIG key as ALGORITHM:NAME:SECRET, such as hmac-sha256:longshore:BASE64
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: PathBuf,
    /// Keep running and publish every change
    #[arg(long)]
    pub(crate) follow: bool,
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
}

struct ExternalZone {
    name: String,
    server: NameServer,
    key: Key,
    /// The records that the server last confirmed. Empty after a failed update, whose outcome may be unknown.
    pushed: Vec<Record>,
    /// Owner names that may have address records from this run. The next update clears them.
    owners: BTreeSet<String>,
}

pub(crate) async fn run(DnsPush { server, zone, key_file, follow, endpoints }: DnsPush) -> Result<(), Failure> {
    let hint = "the key file must contain one line such as hmac-sha256:NAME:BASE64";
    let key_error = |reason: &str| Failure::usage(format!("{}: {reason}", key_file.display()), hint);
    let text = read_text(&key_file)?;
    let key = parse_key(&text).ok_or_else(|| key_error("no valid TSIG key found"))?;
    let server = NameServer { address: server, over_tcp: true, recursion_desired: false };
    let mut zone = ExternalZone { name: zone, server, key, pushed: Vec::new(), owners: BTreeSet::new() };
    // Fail fast on the first update, to catch a wrong key or zone. Later errors are printed once and retried.
    zone.sync(&endpoints).await?;
    if !follow {
        return Ok(());
    }
    let _pause = spinner::pause();
    let mut last_error = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let error = zone.sync(&endpoints).await.err();
        if let Some(failure) = error.as_ref().filter(|_| error != last_error) {
            errln!("{failure}");
        }
        last_error = error;
    }
}

fn parse_key(text: &str) -> Option<Key> {
    let (algorithm, rest) = domain::text::first_line(text.trim()).trim_end().split_once(':')?;
    let (name, secret) = rest.split_once(':')?;
    let secret: Vec<u8> = dns_wire::utils::base64::decode(secret).ok()?;
    Key::new(algorithm.parse().ok()?, &secret, name.parse().ok()?, None, None).ok()
}

impl ExternalZone {
    async fn sync(&mut self, endpoints: &Endpoints) -> Result<(), Failure> {
        let status = current_dns_status(endpoints).await?;
        let records = export::address_records(&status)?;
        if records != self.pushed {
            let address = self.server.address;
            let hint = "check --zone and the TSIG key, and that the server allows the key to update these names";
            self.push(records).await.map_err(|reason| Failure::failed(format!("{address}: {reason}"), hint))?;
            let healthy: Vec<_> = healthy_regions(&status).map(|region| region.region.as_str()).collect();
            outln!("{address} now routes clients to {}", healthy.join(", "));
        }
        Ok(())
    }

    async fn push(&mut self, records: Vec<Record>) -> Result<(), String> {
        let owners = records.iter().map(|record| record.name.clone());
        self.owners.extend(owners.clone());
        self.pushed.clear();
        let mut update = self.build_update(&records)?;
        let transaction =
            ClientTransaction::request(&self.key, &mut update, Time48::now()).map_err(|error| error.to_string())?;
        let mut response = self.server.send(update.as_slice()).await?;
        if response.header().rcode() != Rcode::NOERROR {
            return Err(format!("the server returned {}", response.header().rcode()));
        }
        transaction
            .answer(&mut response, Time48::now())
            .map_err(|error| format!("the response failed TSIG verification: {error}"))?;
        self.owners = owners.collect();
        self.pushed = records;
        Ok(())
    }

    /// Builds one message that deletes the old records and adds the new ones. The server applies it atomically.
    fn build_update(&self, records: &[Record]) -> Result<AdditionalBuilder<Vec<u8>>, String> {
        let mut message = new_message(&self.name, Rtype::SOA)?.authority();
        message.header_mut().set_opcode(Opcode::UPDATE);
        let mut add = |owner: &str, class, ttl_s, rtype, data: &[u8]| {
            let data = UnknownRecordData::from_octets(rtype, data).expect("an IP address fits in a record");
            message.push((parse_name(owner)?, class, Ttl::from_secs(ttl_s), data)).map_err(|error| error.to_string())
        };
        for owner in &self.owners {
            // Class ANY with empty data deletes the RRset (RFC 2136 §2.5.2).
            add(owner, Class::ANY, 0, Rtype::A, &[])?;
            add(owner, Class::ANY, 0, Rtype::AAAA, &[])?;
        }
        for Record { name, ttl_s, data, .. } in records {
            match data.parse().map_err(|_| format!("`{data}` is not a valid IP address"))? {
                IpAddr::V4(address) => add(name, Class::IN, *ttl_s, Rtype::A, &address.octets())?,
                IpAddr::V6(address) => add(name, Class::IN, *ttl_s, Rtype::AAAA, &address.octets())?,
            }
        }
        Ok(message.additional())
    }
}

#[cfg(test)]
mod tests {
    use dns_wire::base::{Message, MessageBuilder};
    use dns_wire::tsig::ServerTransaction;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const KEY: &str = "hmac-sha256:longshore:c2VjcmV0\n";

    /// Accepts one signed update, responds with `code`, and returns one line per change.
    async fn accept_update(listener: &TcpListener, code: Rcode, sign_response: bool) -> Vec<String> {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut packet = vec![0; stream.read_u16().await.unwrap().into()];
        stream.read_exact(&mut packet).await.unwrap();
        let (mut update, key) = (Message::from_octets(packet).unwrap(), parse_key(KEY).unwrap());
        let transaction = ServerTransaction::request(&&key, &mut update, Time48::now()).unwrap().unwrap();
        assert_eq!(update.header().opcode(), Opcode::UPDATE);
        let mut response = MessageBuilder::new_vec().start_answer(&update, code).unwrap().additional();
        if sign_response {
            transaction.answer(&mut response, Time48::now()).unwrap();
        }
        stream.write_u16(response.as_slice().len().try_into().unwrap()).await.unwrap();
        stream.write_all(response.as_slice()).await.unwrap();
        let records = update.authority().unwrap().map(Result::unwrap);
        records
            .map(|record| {
                format!("{}{} {}", if record.class() == Class::ANY { '-' } else { '+' }, record.owner(), record.rtype())
                    .replace(".example.com", "")
            })
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn update_needs_signed_response_and_deletes_old_names() {
        // A blocking task keeps the paused clock from advancing while the test waits for its sockets.
        let (_running, finished) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || finished.recv_timeout(Duration::from_mins(5)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = NameServer { address: listener.local_addr().unwrap(), over_tcp: true, recursion_desired: false };
        let mut zone = ExternalZone {
            name: "example.com".to_owned(),
            server,
            key: parse_key(KEY).unwrap(),
            pushed: Vec::new(),
            owners: BTreeSet::new(),
        };
        for (code, sign_response) in [(Rcode::REFUSED, true), (Rcode::NOERROR, false)] {
            let records = vec![Record::address("a.example.com", 30, "192.0.2.1")];
            let (pushed, _) = tokio::join!(zone.push(records), accept_update(&listener, code, sign_response));
            assert!(pushed.is_err() && zone.pushed.is_empty(), "{code}");
        }
        let records = vec![Record::address("b.example.com", 30, "2001:db8::1")];
        let (pushed, lines) = tokio::join!(zone.push(records), accept_update(&listener, Rcode::NOERROR, true));
        assert_eq!(pushed, Ok(()));
        assert_eq!(lines, ["-a A", "-a AAAA", "-b A", "-b AAAA", "+b AAAA"]);
    }
}
