//! The value types of configuration keys, and their parsers.

mod raw;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use consensus::{LeaseMode, Profile};
use domain::bandwidth::{BandwidthSchedule, TimeWindow, parse_rate};
use domain::{AvailabilityZone, Coordinates, Durability, MemberName, NodeId, RegionName, calendar, units};
use ipnet::IpNet;
use itertools::Itertools as _;

pub use self::raw::RawValue;

/// A type that a configuration key can have.
pub trait Value: Sized {
    /// The name of the type in the reference page.
    const NAME: &'static str;
    /// Describes the valid values. Completes the hint "use …".
    const ACCEPTS: &'static str = Self::NAME;

    /// Parses `raw`. Returns `None` if it does not match [`Value::ACCEPTS`].
    fn read(raw: &RawValue) -> Option<Self>;

    /// The value of a key that is not set; `None` when the key has a default instead.
    fn unset() -> Option<Self> {
        None
    }
}

impl<T: Value> Value for Option<T> {
    const NAME: &'static str = T::NAME;
    const ACCEPTS: &'static str = T::ACCEPTS;

    fn read(raw: &RawValue) -> Option<Self> {
        T::read(raw).map(Some)
    }

    fn unset() -> Option<Self> {
        Some(None)
    }
}

impl Value for bool {
    const NAME: &'static str = "boolean";
    const ACCEPTS: &'static str = "true or false";

    fn read(raw: &RawValue) -> Option<Self> {
        match raw {
            RawValue::Flag(flag) => Some(*flag),
            RawValue::Variable(text) => text.trim().to_ascii_lowercase().parse().ok(),
            _ => None,
        }
    }
}

/// A count of at least 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count(pub u64);

impl Value for Count {
    const NAME: &'static str = "count";
    const ACCEPTS: &'static str = "a whole number of at least 1";

    fn read(raw: &RawValue) -> Option<Self> {
        u64::try_from(raw.integer()?).ok().filter(|count| *count > 0).map(Count)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteSize(pub u64);

impl Value for ByteSize {
    const NAME: &'static str = "size";
    const ACCEPTS: &'static str = "a size such as \"64MiB\", \"2GiB\" or a number of bytes";

    fn read(raw: &RawValue) -> Option<Self> {
        if let Some(number) = raw.integer() {
            return u64::try_from(number).ok().map(ByteSize);
        }
        units::parse_size(raw.text()?).ok().map(ByteSize)
    }
}

/// Bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bandwidth(pub u64);

impl Value for Bandwidth {
    const NAME: &'static str = "rate";
    const ACCEPTS: &'static str = "a rate in bytes such as \"100MiB/s\"";

    fn read(raw: &RawValue) -> Option<Self> {
        parse_rate(raw.text()?).filter(|rate| *rate > 0).map(Bandwidth)
    }
}

impl Value for BandwidthSchedule {
    const NAME: &'static str = "list of time windows";
    const ACCEPTS: &'static str = "a list of UTC time windows, each with a rate or none, such as \
         [\"mon-fri 08:00-18:00 20MB/s\", \"sat-sun none\"]";

    /// Refuses a rate of zero, because only `cluster-cli pause` stops replication.
    fn read(raw: &RawValue) -> Option<Self> {
        let parse = |text: &str| TimeWindow::parse(text).filter(|window| window.rate != Some(0));
        raw.items()?.into_iter().map(parse).collect::<Option<_>>().map(BandwidthSchedule)
    }
}

/// A duration written with its unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span(pub Duration);

impl Span {
    pub fn as_ms(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }
}

impl Value for Span {
    const NAME: &'static str = "duration";
    const ACCEPTS: &'static str = "a duration with a unit, such as \"24h\", \"15min\", \"30s\" or \"500ms\"";

    fn read(raw: &RawValue) -> Option<Self> {
        units::parse_duration_ms(raw.text()?).ok().map(|ms| Span(Duration::from_millis(ms)))
    }
}

/// How long records are kept, or `None` if none are made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention(pub Option<Span>);

impl Value for Retention {
    const NAME: &'static str = "duration or \"off\"";
    const ACCEPTS: &'static str = "a duration above zero, such as \"30d\", or \"off\"";

    fn read(raw: &RawValue) -> Option<Self> {
        if raw.text()?.trim().eq_ignore_ascii_case("off") {
            return Some(Retention(None));
        }
        Span::read(raw).filter(|period| !period.0.is_zero()).map(|period| Retention(Some(period)))
    }
}

/// The period of a background task, or `None` if it is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval(pub Option<Duration>);

impl Value for Interval {
    const NAME: &'static str = "duration or \"off\"";
    const ACCEPTS: &'static str = "a duration from \"100ms\" to \"1h\", or \"off\"";

    fn read(raw: &RawValue) -> Option<Self> {
        if raw.text()?.trim().eq_ignore_ascii_case("off") {
            return Some(Interval(None));
        }
        let Span(period) = Span::read(raw)?;
        (Duration::from_millis(100)..=Duration::from_hours(1)).contains(&period).then_some(Interval(Some(period)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnixMillis(pub u64);

impl Value for UnixMillis {
    const NAME: &'static str = "time";
    const ACCEPTS: &'static str = "a UTC time such as \"2027-01-31T12:00:00Z\"";

    fn read(raw: &RawValue) -> Option<Self> {
        calendar::parse_rfc3339(raw.text()?.trim()).map(UnixMillis)
    }
}

impl Value for RegionName {
    const NAME: &'static str = "region name";
    const ACCEPTS: &'static str = "a name of lower-case letters, digits and hyphens such as \"us-east-1\"";

    fn read(raw: &RawValue) -> Option<Self> {
        RegionName::parse(raw.text()?.trim()).ok()
    }
}

impl Value for MemberName {
    const NAME: &'static str = "member name";
    const ACCEPTS: &'static str = "a name of lower-case letters, digits and hyphens such as \"paris-1\"";

    fn read(raw: &RawValue) -> Option<Self> {
        MemberName::parse(raw.text()?.trim()).ok()
    }
}

impl Value for AvailabilityZone {
    const NAME: &'static str = "zone name";
    const ACCEPTS: &'static str = "the name of an availability zone such as \"eu-west-3a\"";

    fn read(raw: &RawValue) -> Option<Self> {
        AvailabilityZone::parse(raw.text()?.trim()).ok()
    }
}

impl Value for Durability {
    const NAME: &'static str = "durability level";
    const ACCEPTS: &'static str = "\"local\", \"majority\", \"all\" or a number of regions";

    fn read(raw: &RawValue) -> Option<Self> {
        Durability::parse(&raw.text().map_or_else(|| raw.to_string(), |text| text.trim().to_ascii_lowercase())).ok()
    }
}

impl Value for SocketAddr {
    const NAME: &'static str = "IP:port";
    const ACCEPTS: &'static str = "an IP address and a port such as \"127.0.0.1:5000\" or \"[::]:5000\"";

    fn read(raw: &RawValue) -> Option<Self> {
        raw.text()?.trim().parse().ok()
    }
}

/// A `host:port` address that other nodes dial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort(pub String);

impl HostPort {
    /// Parses `host:port`. Port 0 is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let is_valid_port = port.parse::<u16>().is_ok_and(|port| port > 0);
        let is_valid_host = !host.is_empty() && !host.contains(['/', ' ', '@']);
        (is_valid_port && is_valid_host).then(|| HostPort(text.to_owned()))
    }
}

impl Value for HostPort {
    const NAME: &'static str = "host:port";
    const ACCEPTS: &'static str = "a host and a port such as \"paris.example.com:7000\"";

    fn read(raw: &RawValue) -> Option<Self> {
        HostPort::parse(raw.text()?.trim())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPorts(pub Vec<HostPort>);

impl Value for HostPorts {
    const NAME: &'static str = "list of host:port";
    const ACCEPTS: &'static str = "a list of at most 64 addresses such as [\"10.2.0.4:7000\", \"10.3.0.4:7000\"] \
         (environment: \"10.2.0.4:7000,10.3.0.4:7000\")";

    fn read(raw: &RawValue) -> Option<Self> {
        let items = raw.items().filter(|items| items.len() <= 64)?;
        items.into_iter().map(|item| HostPort::parse(item.trim())).collect::<Option<_>>().map(HostPorts)
    }
}

/// Dial addresses by node id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Via(pub BTreeMap<NodeId, String>);

impl Value for Via {
    const NAME: &'static str = "table";
    const ACCEPTS: &'static str =
        "a table from node id to address such as { 2 = \"10.0.0.2:7000\" } (environment: \"2=10.0.0.2:7000,3=…\")";

    fn read(raw: &RawValue) -> Option<Self> {
        let parse = |node: &str, address: &str| {
            let node = node.parse::<u64>().ok().filter(|node| *node > 0)?;
            Some((NodeId(node), HostPort::parse(address)?.0))
        };
        let parse_item = |item: &str| item.split_once('=').and_then(|(node, to)| parse(node.trim(), to.trim()));
        let addresses: Vec<(NodeId, String)> = match raw {
            RawValue::Table(table) => table.iter().map(|(node, address)| parse(node, address)).collect(),
            RawValue::Variable(_) => raw.items()?.into_iter().map(parse_item).collect::<Option<_>>(),
            _ => None,
        }?;
        addresses.iter().map(|(node, _)| node).all_unique().then(|| Via(addresses.into_iter().collect()))
    }
}

/// Host names, each with an optional port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hosts(pub Vec<String>);

impl Value for Hosts {
    const NAME: &'static str = "list of hosts";
    const ACCEPTS: &'static str = "a list of HOST or HOST:PORT such as [\"old.example.com\"] (environment: \"a,b\")";

    fn read(raw: &RawValue) -> Option<Self> {
        let host = |item: &str| item.trim().parse::<http::uri::Authority>().ok().map(|host| host.to_string());
        raw.items()?.into_iter().map(host).collect::<Option<_>>().map(Hosts)
    }
}

/// Program names or absolute paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Programs(pub Vec<String>);

impl Value for Programs {
    const NAME: &'static str = "list of programs";
    const ACCEPTS: &'static str = "a list of names or absolute paths such as [\"ecr-login\"] (environment: \"a,b\")";

    fn read(raw: &RawValue) -> Option<Self> {
        let is_valid = |item: &&str| item.starts_with('/') || !(item.is_empty() || item.contains(['/', ' ']));
        let program = |item: &str| Some(item.trim()).filter(is_valid).map(str::to_owned);
        raw.items()?.into_iter().map(program).collect::<Option<_>>().map(Programs)
    }
}

/// A list of CIDR networks. A bare IP address is a network of one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(pub Vec<IpNet>);

impl Value for Networks {
    const NAME: &'static str = "list of networks";
    const ACCEPTS: &'static str = "a list of addresses and networks such as [\"10.0.0.0/8\", \"192.0.2.7\"] \
         (environment: \"10.0.0.0/8,192.0.2.7\")";

    fn read(raw: &RawValue) -> Option<Self> {
        let network = |item: &str| item.trim().parse().or_else(|_| item.trim().parse::<IpAddr>().map(IpNet::from)).ok();
        raw.items()?.into_iter().map(network).collect::<Option<_>>().map(Networks)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses(pub Vec<IpAddr>);

impl Value for Addresses {
    const NAME: &'static str = "list of IP addresses";
    const ACCEPTS: &'static str =
        "a list of addresses such as [\"192.0.2.7\", \"2001:db8::7\"] (environment: \"192.0.2.7,2001:db8::7\")";

    fn read(raw: &RawValue) -> Option<Self> {
        let Networks(networks) = Networks::read(raw)?;
        let address = |network: IpNet| (network.prefix_len() == network.max_prefix_len()).then(|| network.addr());
        networks.into_iter().map(address).collect::<Option<_>>().map(Addresses)
    }
}

impl Value for PathBuf {
    const NAME: &'static str = "path";
    const ACCEPTS: &'static str = "a path such as \"/var/lib/longshore\"";

    fn read(raw: &RawValue) -> Option<Self> {
        raw.text().filter(|text| !text.is_empty()).map(PathBuf::from)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbsolutePaths(pub Vec<PathBuf>);

impl Value for AbsolutePaths {
    const NAME: &'static str = "list of paths";
    const ACCEPTS: &'static str = "a list of at most 64 absolute paths such as [\"/var/lib/registry\"]";

    fn read(raw: &RawValue) -> Option<Self> {
        let paths: Vec<PathBuf> = raw.items()?.iter().map(|item| item.trim_start().into()).collect();
        (paths.len() <= 64 && paths.iter().all(|path| path.is_absolute())).then_some(AbsolutePaths(paths))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketUrls(pub Vec<String>);

impl Value for BucketUrls {
    const NAME: &'static str = "list of URLs";
    const ACCEPTS: &'static str = "a list of at most 64 buckets such as [\"s3://old-registry/prefix\"]";

    fn read(raw: &RawValue) -> Option<Self> {
        let urls: Vec<String> = raw.items()?.iter().map(|item| item.trim().into()).collect();
        let is_valid = |url: &str| url.strip_prefix("s3://").is_some_and(|it| it.starts_with(char::is_alphanumeric));
        (urls.len() <= 64 && urls.iter().all(|url| is_valid(url))).then_some(BucketUrls(urls))
    }
}

impl Value for String {
    const NAME: &'static str = "string";
    const ACCEPTS: &'static str = "a quoted string";

    fn read(raw: &RawValue) -> Option<Self> {
        raw.text().filter(|text| !text.trim().is_empty()).map(str::to_owned)
    }
}

/// A registry's URL as clients reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url(pub String);

impl Value for Url {
    const NAME: &'static str = "URL";
    const ACCEPTS: &'static str = "a URL without a path such as \"https://paris.registry.example.com\"";

    fn read(raw: &RawValue) -> Option<Self> {
        let Endpoint(text) = Endpoint::read(raw)?;
        (!text.split_once("://")?.1.contains('/')).then_some(Url(text))
    }
}

/// The URL of an object store or a trace receiver. It may have a path, which Azurite uses for the account name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint(pub String);

impl Value for Endpoint {
    const NAME: &'static str = "URL";
    const ACCEPTS: &'static str = "a URL such as \"https://host.example.com:9000\"";

    fn read(raw: &RawValue) -> Option<Self> {
        let text = raw.text()?.trim().trim_end_matches('/');
        let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"))?;
        let is_valid = !rest.is_empty() && !rest.starts_with('/') && !rest.contains(['?', '#', '@', ' ']);
        is_valid.then(|| Endpoint(text.to_owned()))
    }
}

impl Value for Coordinates {
    const NAME: &'static str = "coordinates";
    const ACCEPTS: &'static str = "latitude and longitude in degrees such as \"48.86,2.35\"";

    fn read(raw: &RawValue) -> Option<Self> {
        let (latitude, longitude) = raw.text()?.split_once(',')?;
        let micros = |text: &str, degrees_max: f64| {
            let degrees: f64 = text.trim().parse().ok()?;
            // The range check makes the conversion exact: at most 180,000,000 in magnitude.
            (degrees.abs() <= degrees_max).then(|| (degrees * 1e6).round() as i32)
        };
        Some(Coordinates { latitude_micros: micros(latitude, 90.0)?, longitude_micros: micros(longitude, 180.0)? })
    }
}

/// Looks up a case-insensitive keyword.
fn keyword<T, const N: usize>(raw: &RawValue, choices: [(&str, T); N]) -> Option<T> {
    let text = raw.text()?.trim();
    choices.into_iter().find_map(|(word, value)| text.eq_ignore_ascii_case(word).then_some(value))
}

impl Value for Profile {
    const NAME: &'static str = "\"auto\", \"lan\" or \"wan\"";

    fn read(raw: &RawValue) -> Option<Self> {
        keyword(raw, [("auto", Profile::Auto), ("lan", Profile::Lan), ("wan", Profile::Wan)])
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapMode {
    Manual,
    Init,
    Join,
}

impl Value for BootstrapMode {
    const NAME: &'static str = "\"manual\", \"init\" or \"join\"";

    fn read(raw: &RawValue) -> Option<Self> {
        keyword(raw, [("manual", Self::Manual), ("init", Self::Init), ("join", Self::Join)])
    }
}

/// Response to a manifest HEAD when a linearizable read is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaleHead {
    Serve,
    Refuse,
}

impl Value for StaleHead {
    const NAME: &'static str = "\"serve\" or \"refuse\"";

    fn read(raw: &RawValue) -> Option<Self> {
        keyword(raw, [("serve", StaleHead::Serve), ("refuse", StaleHead::Refuse)])
    }
}

impl Value for LeaseMode {
    const NAME: &'static str = "\"on\", \"leader\" or \"off\"";

    fn read(raw: &RawValue) -> Option<Self> {
        keyword(raw, [("on", LeaseMode::All), ("leader", LeaseMode::Leader), ("off", LeaseMode::Off)])
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    Json,
}

impl Value for LogFormat {
    const NAME: &'static str = "\"text\" or \"json\"";

    fn read(raw: &RawValue) -> Option<Self> {
        keyword(raw, [("text", LogFormat::Text), ("json", LogFormat::Json)])
    }
}

/// A fraction from 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ratio(pub f64);

impl Value for Ratio {
    const NAME: &'static str = "ratio";
    const ACCEPTS: &'static str = "a number from 0 to 1, such as 0.05";

    fn read(raw: &RawValue) -> Option<Self> {
        let ratio = match raw {
            RawValue::Float(number) => *number,
            RawValue::Integer(number) => f64::from(u8::try_from(*number).ok()?),
            _ => raw.text()?.trim().parse().ok()?,
        };
        (0.0..=1.0).contains(&ratio).then_some(Ratio(ratio))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtlpProtocol {
    Grpc,
    HttpProtobuf,
}

impl Value for OtlpProtocol {
    const NAME: &'static str = "\"grpc\" or \"http/protobuf\"";

    fn read(raw: &RawValue) -> Option<Self> {
        keyword(raw, [("grpc", OtlpProtocol::Grpc), ("http/protobuf", OtlpProtocol::HttpProtobuf)])
    }
}

/// The log filter: a level or per-module directives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLevel(pub String);

impl Value for LogLevel {
    const NAME: &'static str = "log filter";
    const ACCEPTS: &'static str = "error, warn, info, debug, trace, or directives such as \"info,consensus=debug\"";

    fn read(raw: &RawValue) -> Option<Self> {
        let directives: Vec<String> = raw.text()?.split(',').map(normalize_directive).collect::<Option<_>>()?;
        let mut modules = directives.iter().map(|directive| directive.rsplit_once('=').map(|(module, _)| module));
        modules.all_unique().then(|| LogLevel(directives.join(",")))
    }
}

/// Rewrites `level` or `module=level` as the log filter expects it.
fn normalize_directive(text: &str) -> Option<String> {
    let (module, level) = text.rsplit_once('=').unwrap_or(("", text));
    let level = level.trim().to_ascii_lowercase();
    let level = match level.as_str() {
        "warning" => "warn",
        known @ ("error" | "warn" | "info" | "debug" | "trace" | "off") => known,
        _ => return None,
    };
    Some(match module.trim() {
        "" => level.to_owned(),
        module => format!("{module}={level}"),
    })
}
