//! Options of `dns export --provider`.

use clap::{Args, ValueEnum};
use domain::RegionName;

use super::target::{Target, Url, hostname};
use crate::value_parsers::{duration_ms, region_name};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Provider {
    Route53,
    Google,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RoutingArgs {
    /// Route clients to the nearest ready region, with a CloudFormation template for Amazon Route 53 or a Terraform
    /// module for Google Cloud DNS
    #[arg(long, value_name = "PROVIDER")]
    pub(crate) provider: Option<Provider>,
    /// URL that clients use. Default: the name from `dns set`, with the scheme and port of http.public_url
    #[arg(long, value_name = "URL", requires = "provider", value_parser = Url::parse)]
    pub(super) url: Option<Url>,
    /// Public IP address or hostname of a region (repeatable). Default: dns.addresses, or the host of http.public_url
    #[arg(long = "address", value_name = "REGION=HOST", requires = "provider", value_parser = address)]
    pub(super) addresses: Vec<(RegionName, Target)>,
    /// Location of a region, as one of the provider's regions or as LATITUDE,LONGITUDE (repeatable). Default: the
    /// location that it joined with
    #[arg(long = "location", value_name = "REGION=LOCATION", requires = "provider", value_parser = assignment)]
    pub(super) locations: Vec<(RegionName, String)>,
    /// Send no clients to this region (repeatable)
    #[arg(long = "exclude", value_name = "REGION", requires = "provider", value_parser = region_name)]
    pub(super) excluded: Vec<RegionName>,
    /// Domain of the provider's zone, to check that the records are valid in it
    #[arg(long, value_name = "NAME", requires = "provider", value_parser = hostname)]
    pub(super) zone: Option<String>,
    /// TTL of the records, from 1s to 24h. Default: the TTL from `dns set`, or 30s
    #[arg(long = "ttl", value_name = "DURATION", requires = "provider", value_parser = ttl_s)]
    pub(super) ttl_s: Option<u32>,
}

fn assignment(text: &str) -> Result<(RegionName, String), String> {
    let (region, value) = text.split_once('=').ok_or("expected a region's name, `=` and a value")?;
    Ok((region_name(region)?, value.to_owned()))
}

fn address(text: &str) -> Result<(RegionName, Target), String> {
    let (region, host) = assignment(text)?;
    Ok((region, Target::parse(&host)?))
}

fn ttl_s(text: &str) -> Result<u32, String> {
    let seconds = u32::try_from(duration_ms(text)? / 1000).ok();
    seconds.filter(|seconds| (1..=86_400).contains(seconds)).ok_or_else(|| "expected 1s to 24h".to_owned())
}
