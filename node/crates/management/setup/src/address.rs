//! Chooses the address on which a new node listens.

use std::net::IpAddr;

use itertools::Itertools as _;
use nix::net::if_::InterfaceFlags;

use crate::report::Error;

/// Interfaces that lead only to containers and virtual machines.
const INTERNAL_PREFIXES: [&str; 8] = ["docker", "br-", "virbr", "podman", "cni", "flannel", "lxcbr", "lxdbr"];

/// Each address of this machine, with the name of its interface.
pub fn interfaces() -> Result<Vec<(String, IpAddr)>, Error> {
    let all = nix::ifaddrs::getifaddrs()
        .map_err(|error| Error::failed(format!("cannot list this machine's addresses: {error}"), ""))?;
    let found = all.filter(|it| it.flags.contains(InterfaceFlags::IFF_UP)).filter_map(|it| {
        let ipv4 = it.address?.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
        Some((it.interface_name, ipv4.or_else(|| Some(it.address?.as_sockaddr_in6()?.ip().into()))?))
    });
    Ok(found.collect())
}

fn is_usable(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_link_local || address.is_unspecified() || address.is_multicast())
}

pub fn choose(interfaces: &[(String, IpAddr)], given: Option<IpAddr>, public: Option<IpAddr>) -> Result<IpAddr, Error> {
    let is_local = |address: &IpAddr| address.is_loopback() || interfaces.iter().any(|(_, own)| own == address);
    let mut choices =
        interfaces.iter().filter(|(_, address)| is_usable(*address) && !address.is_loopback()).collect_vec();
    choices.retain(|(name, _)| !INTERNAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix)));
    if choices.iter().any(|(_, address)| address.is_ipv4()) {
        choices.retain(|(_, address)| address.is_ipv4());
    }
    let unusable = given.into_iter().chain(public).find(|address| !is_usable(*address));
    let message = match (unusable, given.or(public.filter(is_local)), &choices[..]) {
        (Some(address), ..) => format!("other machines cannot connect to {address}"),
        (_, Some(address), _) if is_local(&address) => return Ok(address),
        (_, Some(address), _) => format!("{address} is not an address of this machine"),
        (_, None, [(_, only)]) => return Ok(*only),
        (_, None, []) => "this machine has no address that others can reach".to_owned(),
        (_, None, _) => "this machine has several addresses".to_owned(),
    };
    let lines = choices.iter().map(|(name, address)| format!("--address {address}   ({name})")).collect();
    Err(Error::usage(message, "choose one with --address; behind NAT, add --public-address").with_details(lines))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_address_names_the_choices() {
        let all = [
            ("lo", "127.0.0.1"),
            ("docker0", "172.17.0.1"),
            ("eth0", "2001:db8::1"),
            ("eth0", "192.0.2.1"),
            ("wg0", "10.0.0.1"),
        ];
        let all = all.map(|(name, address)| (name.to_owned(), address.parse().unwrap()));
        assert_eq!(choose(&all[..3], None, None), Ok(all[2].1));
        assert_eq!(choose(&all[..4], None, "198.51.100.1".parse().ok()), Ok(all[3].1));
        assert_eq!(choose(&all, None, Some(all[3].1)), Ok(all[3].1));
        for given in [None, "198.51.100.1".parse().ok(), "0.0.0.0".parse().ok()] {
            let choices = choose(&all, given, None).unwrap_err().details;
            assert_eq!(choices, ["--address 192.0.2.1   (eth0)", "--address 10.0.0.1   (wg0)"]);
        }
    }
}
