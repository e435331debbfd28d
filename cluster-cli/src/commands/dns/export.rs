//! `dns export`: prints static records for an external DNS provider. [`nearest`] handles `--provider`.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use proto::admin::{DnsName, ShowDnsResponse};
use serde_json::{Value, json};

use super::nearest::args::RoutingArgs;
use super::rpc::{current_dns_status, healthy_regions};
use super::{Record, configured_zone, nearest, print_records};
use crate::output::print_json;
use crate::{CommonArgs, Failure};

/// Maximum length of one string in a TXT record (RFC 1035 §3.3).
const STRING_BYTES_MAX: usize = 255;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli dns export --provider route53 --url https://registry.example.com
  cluster-cli dns export --provider google --address paris=192.0.2.7 --location paris=europe-west9

Without --provider, the records send every client to all regions that are healthy now.
They are printed as zone file lines, or with --json as a Route 53 change batch.")]
pub(crate) struct DnsExport {
    #[command(flatten)]
    routing: RoutingArgs,
    #[command(flatten)]
    options: CommonArgs,
}

pub(crate) async fn run(DnsExport { routing, options }: DnsExport) -> Result<(), Failure> {
    if let Some(provider) = routing.provider {
        return nearest::run(provider, &routing, &options).await;
    }
    let status = current_dns_status(&options.endpoints).await?;
    let as_json = options.output.json;
    let DnsName { name, ttl_s, issuers, .. } = configured_zone(&status)?;
    let mut records = address_records(&status)?;
    records.extend(issuers.iter().map(|issuer| Record::new(&name, ttl_s, "CAA", &format!("0 issue \"{issuer}\""))));
    for txt_records in &status.texts {
        let owner = if txt_records.name.is_empty() { name.clone() } else { format!("{}.{name}", txt_records.name) };
        records
            .extend(txt_records.texts.iter().map(|text| Record::new(&owner, ttl_s, "TXT", &quote_txt(text, as_json))));
    }
    if as_json { print_json(&change_batch(&records)) } else { print_records(&records, options.output) }
}

/// Returns A and AAAA records: the registry's name points to all healthy regions, and each region has its own
/// subdomain. Fails if the registry's name would have no address.
pub(crate) fn address_records(status: &ShowDnsResponse) -> Result<Vec<Record>, Failure> {
    let DnsName { name, ttl_s, .. } = configured_zone(status)?;
    let healthy: BTreeSet<_> = healthy_regions(status).flat_map(|region| &region.addresses).collect();
    if healthy.is_empty() {
        let hint = "run `cluster-cli dns show` to see why";
        return Err(Failure::unavailable("no region is available for DNS routing", hint));
    }
    let mut records: Vec<_> = healthy.into_iter().map(|address| Record::address(&name, ttl_s, address)).collect();
    for region in &status.regions {
        let owner = format!("{}.{name}", region.region);
        records.extend(region.addresses.iter().map(|address| Record::address(&owner, ttl_s, address)));
    }
    Ok(records)
}

/// Splits a TXT value into quoted strings. Zone files use decimal escapes, while Route 53 uses octal.
fn quote_txt(text: &str, is_octal: bool) -> String {
    let escape = |byte: &u8| match byte {
        b'"' | b'\\' => format!("\\{}", char::from(*byte)),
        b' '..=b'~' => char::from(*byte).to_string(),
        _ if is_octal => format!("\\{byte:03o}"),
        _ => format!("\\{byte:03}"),
    };
    let strings: Vec<String> =
        text.as_bytes().chunks(STRING_BYTES_MAX).map(|part| part.iter().map(escape).collect()).collect();
    format!("\"{}\"", strings.join("\" \""))
}

/// Builds the `ChangeBatch` for Route 53's `ChangeResourceRecordSets` API.
fn change_batch(records: &[Record]) -> Value {
    let mut sets = BTreeMap::<_, BTreeSet<_>>::new();
    for Record { name, ttl_s, kind, data } in records {
        sets.entry((name, kind, ttl_s)).or_default().insert(data);
    }
    let changes = sets.into_iter().map(|((name, kind, ttl_s), data)| {
        let values: Vec<_> = data.into_iter().map(|data| json!({ "Value": data })).collect();
        let set = json!({ "Name": format!("{name}."), "Type": kind, "TTL": ttl_s, "ResourceRecords": values });
        json!({ "Action": "UPSERT", "ResourceRecordSet": set })
    });
    json!({ "Changes": changes.collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::failure::Exit;

    #[test]
    fn txt_values_are_escaped_and_split() {
        assert_eq!(quote_txt("a\"\\\n", false), r#""a\"\\\010""#);
        assert_eq!(quote_txt("\n", true), r#""\012""#);
        assert_eq!(quote_txt("", false), r#""""#);
        assert!(quote_txt(&"a".repeat(256), false).ends_with(r#"a" "a""#));
    }

    #[test]
    fn export_fails_without_healthy_region() {
        let mut status = super::super::tests::test_status();
        status.regions.iter_mut().for_each(|region| region.is_answered = false);
        assert_eq!(address_records(&status).unwrap_err().exit, Exit::Unavailable);
    }
}
