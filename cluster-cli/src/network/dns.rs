//! Questions about the registry's own name.

use proto::admin::set_dns_request::Change;
use proto::admin::{
    DnsKey as WireKey, DnsMapping as WireMapping, DnsName as WireName, DnsNewKey, DnsRegion as WireRegion,
    DnsTexts as WireTexts, DnsWay as WireWay, DnsWhy as WireWhy, SetDnsRequest, ShowDnsRequest, ShowDnsResponse,
};
use serde::Serialize;

use super::{Client, Endpoints, READ, WRITE};
use crate::failure::Failure;

/// What a node answers to questions for the registry's name.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Names {
    /// The region of the node that says it.
    pub(crate) answered_by: String,
    /// Where that node is asked; empty when it answers nobody.
    pub(crate) listen: String,
    /// None when the nodes answer for no name.
    pub(crate) name: Option<String>,
    pub(crate) ttl_s: u32,
    pub(crate) regions_per_answer: u32,
    pub(crate) issuers: Vec<String>,
    /// Revision of the last change.
    pub(crate) changed: u64,
    pub(crate) regions: Vec<NamedRegion>,
    pub(crate) mappings: Vec<Mapping>,
    pub(crate) texts: Vec<Texts>,
    /// The oldest first.
    pub(crate) keys: Vec<Key>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<Why>,
}

/// A region as clients are sent there.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct NamedRegion {
    pub(crate) region: String,
    pub(crate) addresses: Vec<String>,
    pub(crate) servers: Vec<String>,
    pub(crate) is_answered: bool,
    /// Why nobody is sent there.
    pub(crate) obstacle: String,
}

/// Networks whose clients are sent to a certain region.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Mapping {
    pub(crate) region: String,
    pub(crate) networks: Vec<String>,
}

/// A key of DNSSEC.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Key {
    pub(crate) tag: u32,
    /// The data of its DS record.
    pub(crate) ds: String,
    /// The node can open its private part.
    pub(crate) signs: bool,
}

/// Texts at a name.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Texts {
    pub(crate) name: String,
    pub(crate) texts: Vec<String>,
}

/// Why somebody is sent where.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Why {
    /// Everybody in there gets the same answer.
    pub(crate) network: String,
    /// mapping, measured, country or nothing.
    pub(crate) rule: String,
    /// The best first.
    pub(crate) ways: Vec<Way>,
    pub(crate) answered: Vec<String>,
}

/// The way to a region.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Way {
    pub(crate) region: String,
    pub(crate) kilometres: Option<f64>,
    pub(crate) round_trip_ms: Option<u32>,
}

fn why(WireWhy { network, rule, ways, answered }: WireWhy) -> Why {
    let way = |WireWay { region, kilometres, round_trip_ms }| Way { region, kilometres, round_trip_ms };
    Why { network, rule, ways: ways.into_iter().map(way).collect(), answered }
}

fn names(answer: ShowDnsResponse) -> Names {
    let ShowDnsResponse { answered_by, listen, name, changed, regions, mappings, texts, keys, why: explained } = answer;
    let is_named = name.is_some();
    let WireName { name, ttl_s, regions_per_answer, issuers } = name.unwrap_or_default();
    let region = |WireRegion { region, addresses, servers, is_answered, obstacle }| NamedRegion {
        region,
        addresses,
        servers,
        is_answered,
        obstacle,
    };
    Names {
        answered_by,
        listen,
        name: is_named.then_some(name),
        ttl_s,
        regions_per_answer,
        issuers,
        changed,
        regions: regions.into_iter().map(region).collect(),
        mappings: mappings.into_iter().map(|WireMapping { networks, region }| Mapping { region, networks }).collect(),
        texts: texts.into_iter().map(|WireTexts { name, texts }| Texts { name, texts }).collect(),
        keys: keys.into_iter().map(|WireKey { tag, ds, signs }| Key { tag, ds, signs }).collect(),
        why: explained.map(why),
    }
}

impl Endpoints {
    /// What is answered; with an address also why clients there are sent where they are.
    pub(crate) async fn names(&self, client: Option<std::net::IpAddr>) -> Result<Names, Failure> {
        let client = client.map(|client| client.to_string()).unwrap_or_default();
        self.show_names(ShowDnsRequest { client, current: false }).await
    }

    /// What is answered, as the first node says it that can tell which regions are well.
    pub(crate) async fn current_names(&self) -> Result<Names, Failure> {
        self.show_names(ShowDnsRequest { client: String::new(), current: true }).await
    }

    async fn show_names(&self, request: ShowDnsRequest) -> Result<Names, Failure> {
        let ask = |mut client: Client| {
            let request = request.clone();
            async move { client.show_dns(request).await }
        };
        Ok(names(self.ask(READ, ask).await?.into_inner()))
    }

    async fn change_names(&self, change: Change) -> Result<u64, Failure> {
        let request = SetDnsRequest { change: Some(change) };
        let ask = |mut client: Client| {
            let request = request.clone();
            async move { client.set_dns(request).await }
        };
        Ok(self.ask(WRITE, ask).await?.into_inner().revision)
    }

    /// Says for which name the nodes answer; for none when it is empty. Gives the revision.
    pub(crate) async fn serve_name(
        &self,
        name: String,
        ttl_s: u32,
        regions_per_answer: u32,
        issuers: Vec<String>,
    ) -> Result<u64, Failure> {
        self.change_names(Change::Name(WireName { name, ttl_s, regions_per_answer, issuers })).await
    }

    /// Sends clients of networks to a region, or wherever it is near; gives the revision.
    pub(crate) async fn map_networks(&self, networks: Vec<String>, region: String) -> Result<u64, Failure> {
        self.change_names(Change::Mapping(WireMapping { networks, region })).await
    }

    /// Has one more key sign the answers; gives the revision.
    pub(crate) async fn add_dns_key(&self) -> Result<u64, Failure> {
        self.change_names(Change::AddKey(DnsNewKey {})).await
    }

    /// Removes a key; gives the revision.
    pub(crate) async fn remove_dns_key(&self, tag: u32) -> Result<u64, Failure> {
        self.change_names(Change::RemoveKey(tag)).await
    }

    /// Puts texts at a name; gives the revision.
    pub(crate) async fn set_texts(&self, name: String, texts: Vec<String>) -> Result<u64, Failure> {
        self.change_names(Change::Texts(WireTexts { name, texts })).await
    }
}
