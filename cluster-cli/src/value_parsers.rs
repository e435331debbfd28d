//! Parsers for option values. Their errors show the expected format.

use domain::{
    AvailabilityZone, Coordinates, Durability, MemberName, RegionName, RepositoryName, Tag, image_name, units,
};
pub(crate) use policy::parse_period as duration_ms;

pub(crate) fn claim(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() && !value.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE, such as ref=refs/heads/main".to_owned()),
    }
}

pub(crate) fn host_port(text: &str) -> Result<String, String> {
    let text = text.trim().trim_start_matches("http://");
    if text.strip_prefix("unix:").is_some_and(|path| path.starts_with('/')) {
        return Ok(text.to_owned());
    }
    let is_valid = text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    if is_valid { Ok(text.to_owned()) } else { Err("expected host:port, such as 127.0.0.1:7001".to_owned()) }
}

pub(crate) fn region_name(text: &str) -> Result<RegionName, String> {
    RegionName::parse(text).map_err(|error| error.to_string())
}

pub(crate) fn member_name(text: &str) -> Result<MemberName, String> {
    MemberName::parse(text).map_err(|error| error.to_string())
}

pub(crate) fn availability_zone(text: &str) -> Result<AvailabilityZone, String> {
    AvailabilityZone::parse(text).map_err(|error| error.to_string())
}

pub(crate) fn repository(text: &str) -> Result<RepositoryName, String> {
    match image_name::parse(text)? {
        (name, None) => Ok(name),
        (name, Some(_)) => Err(format!("this applies to all of `{name}`, so it takes no tag or digest")),
    }
}

/// Unlike `docker`, this does not assume `latest`.
pub(crate) fn image_target(text: &str) -> Result<(RepositoryName, String), String> {
    let (name, reference) = image_name::parse(text)?;
    Ok((name, reference.ok_or("expected REPOSITORY:TAG, such as team/api:v1.4, or REPOSITORY@DIGEST")?.to_string()))
}

/// Parses `REPOSITORY[:TAG]`.
pub(crate) fn repository_and_tag(text: &str) -> Result<(RepositoryName, Option<Tag>), String> {
    match image_name::split(text) {
        (name, given, None) => Ok((repository(name)?, given.map(tag).transpose()?)),
        _ => Err("expected REPOSITORY:TAG, without a digest".to_owned()),
    }
}

/// Parses `REPOSITORY:TAG`.
pub(crate) fn tagged_image(text: &str) -> Result<(RepositoryName, Tag), String> {
    match repository_and_tag(text)? {
        (repository, Some(tag)) => Ok((repository, tag)),
        (repository, None) => Err(format!("the tag is missing; use `{repository}:TAG`")),
    }
}

pub(crate) fn tag(text: &str) -> Result<Tag, String> {
    Tag::parse(text).map_err(|error| error.to_string())
}

pub(crate) fn durability(text: &str) -> Result<Durability, String> {
    Durability::parse(&text.to_ascii_lowercase()).map_err(|error| error.to_string())
}

/// Parses a size such as `100GB`, `1.5 TB` or `512MiB`.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    units::parse_size(text).map_err(|error| error.to_string())
}

pub(crate) fn coordinates(text: &str) -> Result<Coordinates, String> {
    let parse = || {
        let (latitude, longitude) = text.split_once(',')?;
        let micros = |text: &str, degrees_max: f64| {
            let degrees: f64 = text.trim().parse().ok()?;
            (degrees.abs() <= degrees_max).then(|| (degrees * 1e6).round() as i32)
        };
        Some(Coordinates { latitude_micros: micros(latitude, 90.0)?, longitude_micros: micros(longitude, 180.0)? })
    };
    parse().ok_or_else(|| "expected latitude and longitude in degrees, such as 48.86,2.35".to_owned())
}

/// Parses `IP` or `IP:PORT`. The default port is 53.
pub(crate) fn name_server(text: &str) -> Result<std::net::SocketAddr, &'static str> {
    let parsed = text.parse().or_else(|_| text.parse().map(|address| std::net::SocketAddr::new(address, 53)));
    parsed.map_err(|_| "expected an IP address, such as 192.0.2.53 or 192.0.2.53:5353")
}

pub(crate) fn is_dns_label(label: &str) -> bool {
    (1..=63).contains(&label.len())
        && label.trim_matches('-') == label
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn flags_accept_config_file_syntax() {
        assert_eq!(bytes("10Gi"), Ok(10 << 30));
        assert_eq!(duration_ms("1h30m"), Ok(5_400_000));
        assert_eq!(durability("Majority"), Ok(Durability::Majority));
        assert!(duration_ms("0s").is_err());
    }
}
