//! Derives a dev cluster's members, ports and node configuration from the command-line options.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::args::Dev;
use crate::Failure;
use crate::commands::cert::self_signed::{CERTIFICATE_FILE, KEY_FILE};
use crate::commands::members::NewMemberArgs;
use crate::value_parsers::{member_name, region_name};

/// Region names and coordinates, in the order they are assigned.
const REGIONS: [(&str, &str); 7] = [
    ("paris", "48.86,2.35"),
    ("virginia", "38.95,-77.45"),
    ("tokyo", "35.68,139.69"),
    ("saopaulo", "-23.55,-46.63"),
    ("sydney", "-33.87,151.21"),
    ("mumbai", "19.08,72.88"),
    ("lagos", "6.52,3.38"),
];

/// One member of a dev cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberPlan {
    pub(crate) name: String,
    pub(crate) region: &'static str,
    pub(crate) coordinates: &'static str,
    pub(crate) http_port: u16,
    pub(crate) peer_port: u16,
    /// Holds the node's data, configuration and log.
    pub(crate) directory: PathBuf,
    /// The cluster was created without certificates, so nodes join without a token and clients have no login.
    pub(crate) is_insecure: bool,
}

/// The options that a restart on the same data directory must be compatible with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedOptions {
    http_port: u16,
    peer_port: u16,
    /// The region count of the last run, or 0 if it was not recorded.
    #[serde(default)]
    regions: u16,
    /// The names of the members, in the order of their ports. Earlier releases had one per region, and saved none.
    #[serde(default)]
    members: Vec<String>,
}

impl SavedOptions {
    pub(crate) fn new(options: &Dev, plans: &[MemberPlan]) -> Self {
        let members = plans.iter().map(|plan| plan.name.clone()).collect();
        SavedOptions { http_port: options.http_port, peer_port: options.peer_port, regions: options.regions, members }
    }

    fn member_names(&self) -> Vec<&str> {
        if self.members.is_empty() {
            let regions = if self.regions == 0 { REGIONS.len() } else { usize::from(self.regions) };
            return REGIONS.iter().take(regions).map(|(name, _)| *name).collect();
        }
        self.members.iter().map(String::as_str).collect()
    }

    /// Checks that `options` has the same ports, and at least as many regions and members.
    pub(crate) fn check_compatible(&self, options: &Dev, data: &Path) -> Result<(), Failure> {
        let SavedOptions { http_port, peer_port, regions, members } = self;
        if (options.http_port, options.peer_port) != (*http_port, *peer_port) {
            let message = format!("the cluster in {} was created with different ports", data.display());
            let hint =
                format!("add --http-port {http_port} --peer-port {peer_port}, or choose another directory with --data");
            return Err(Failure::failed(message, hint));
        }
        let per_region = members.len() / usize::from(*regions).max(1);
        for (flag, noun, saved, given) in [
            ("--regions", "regions", usize::from(*regions), options.regions),
            ("--members", "members per region", per_region, options.members),
        ] {
            if usize::from(given) < saved {
                let data = data.display();
                let message = format!("the cluster in {data} has {saved} {noun} and cannot restart with only {given}");
                let hint = format!("add {flag} {saved}, or choose another directory with --data");
                return Err(Failure::failed(message, hint));
            }
        }
        Ok(())
    }
}

/// Rejects overlapping HTTP and peer port ranges.
pub(crate) fn check_port_ranges(options: &Dev) -> Result<(), Failure> {
    let nodes = options.regions * options.members;
    if options.http_port.abs_diff(options.peer_port) >= nodes {
        return Ok(());
    }
    let noun = if options.members == 1 { "regions" } else { "nodes" };
    let message = format!(
        "with {nodes} {noun}, the port ranges starting at {} and {} overlap",
        options.http_port, options.peer_port
    );
    Err(Failure::usage(message, "choose --http-port and --peer-port further apart"))
}

/// The members in the order of their ports. Those of the `previous` run keep their names and ports, because nodes store
/// each other's addresses.
pub(crate) fn members(options: &Dev, previous: Option<&SavedOptions>, data: &Path) -> Vec<MemberPlan> {
    let existing = previous.map(SavedOptions::member_names).unwrap_or_default();
    let mut members = Vec::new();
    for (region, coordinates) in REGIONS.into_iter().take(options.regions.into()) {
        for number in 1..=options.members {
            let has_region_name = number == 1 && (options.members == 1 || existing.contains(&region));
            let name = if has_region_name { region.to_owned() } else { format!("{region}-{number}") };
            members.push((name, region, coordinates));
        }
    }
    members.sort_by_key(|(name, ..)| existing.iter().position(|known| *known == name.as_str()).unwrap_or(usize::MAX));
    let plans = (0..).zip(members).map(|(position, (name, region, coordinates)): (u16, _)| MemberPlan {
        directory: data.join(&name),
        name,
        region,
        coordinates,
        http_port: options.http_port + position,
        peer_port: options.peer_port + position,
        is_insecure: false,
    });
    plans.collect()
}

impl MemberPlan {
    pub(crate) fn new_member(&self) -> Result<NewMemberArgs, Failure> {
        let invalid = |error: String| Failure::failed(error, "");
        let region = region_name(self.region).map_err(invalid)?;
        Ok(NewMemberArgs { region, member: Some(member_name(&self.name).map_err(invalid)?), zone: None })
    }

    pub(crate) fn registry_address(&self) -> String {
        format!("127.0.0.1:{}", self.http_port)
    }

    pub(crate) fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.peer_port)
    }

    pub(crate) fn config_file(&self) -> PathBuf {
        self.directory.join("node.toml")
    }

    pub(crate) fn log_file(&self) -> PathBuf {
        self.directory.join("node.log")
    }

    /// Renders the node's TOML configuration.
    pub(crate) fn render_config(&self, profile: &str) -> String {
        // JSON strings are TOML strings.
        let quote = |path: &Path| serde_json::Value::from(path.display().to_string()).to_string();
        let data = quote(&self.directory.join("data"));
        let blobs = quote(&self.directory.join("blobs"));
        // All nodes share one certificate and key, stored in the parent directory.
        let shared_file = |name| quote(&self.directory.with_file_name(name));
        let (certificate, key) = (shared_file(CERTIFICATE_FILE), shared_file(KEY_FILE));
        let insecure = if self.is_insecure { "insecure = true\n" } else { "" };
        format!(
            "# Written by `cluster-cli dev` at every start.\n\
             [http]\nlisten = \"{}\"\ncertificate = {certificate}\nkey = {key}\nplain = true\n\n\
             [metrics]\nlisten = \"127.0.0.1:0\"\n\n[peer]\nlisten = \"{}\"\n{insecure}\n\
             [region]\nlocation = \"{}\"\n\n\
             [storage]\ndata = {data}\nblobs = {blobs}\nprefixes_max = \"0s\"\n\n[raft]\nprofile = \"{profile}\"\n\n\
             [backup]\nwarn_if_missing = false\n\n\
             [import]\ndirectories = [\"/\"]\n\n\
             [shutdown]\nlame_duck = \"0s\"\nhandover_max = \"0s\"\n",
            self.registry_address(),
            self.peer_address(),
            self.coordinates,
        )
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::Arguments;
    use crate::commands::CliCommand;
    use crate::failure::Exit;

    fn options(arguments: &[&str]) -> Dev {
        let all = ["cluster-cli", "dev"].iter().chain(arguments);
        let CliCommand::Dev(options) = Arguments::parse_from(all).command else {
            panic!("expected the dev subcommand")
        };
        options
    }

    fn saved_after(arguments: &[&str], previous: Option<&SavedOptions>) -> SavedOptions {
        let options = options(arguments);
        SavedOptions::new(&options, &members(&options, previous, Path::new("longshore-dev")))
    }

    #[test]
    fn members_of_a_region_get_consecutive_ports() {
        let plans = members(&options(&["--regions", "2", "--members", "2"]), None, Path::new("longshore-dev"));
        let actual: Vec<_> = plans.iter().map(|plan| (plan.name.as_str(), plan.region, plan.http_port)).collect();
        let expected = [
            ("paris-1", "paris", 5001),
            ("paris-2", "paris", 5002),
            ("virginia-1", "virginia", 5003),
            ("virginia-2", "virginia", 5004),
        ];
        assert_eq!(actual, expected);
        let overlapping = options(&["--members", "2", "--http-port", "5411", "--peer-port", "5416"]);
        assert_eq!(check_port_ranges(&overlapping).unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn existing_members_keep_their_names_and_ports_when_the_cluster_grows() {
        let old: SavedOptions = serde_json::from_str(r#"{"http_port":5001,"peer_port":7001,"regions":2}"#).unwrap();
        let grown = saved_after(&["--regions", "2", "--members", "2"], Some(&old));
        assert_eq!(grown.members, ["paris", "virginia", "paris-2", "virginia-2"]);
        assert_eq!(saved_after(&["--members", "2"], Some(&grown)).members[3..], ["virginia-2", "tokyo-1", "tokyo-2"]);
        let failure = grown.check_compatible(&options(&[]), Path::new("longshore-dev")).unwrap_err();
        assert!(failure.hint.starts_with("add --members 2"), "{failure}");
    }

    #[test]
    fn restart_requires_same_ports_and_no_fewer_regions() {
        let data = Path::new("longshore-dev");
        let saved = saved_after(&["--regions", "4"], None);
        assert_eq!(saved.check_compatible(&options(&["--regions", "5"]), data), Ok(()));
        let message = saved.check_compatible(&options(&[]), data).unwrap_err().to_string();
        assert!(message.contains("has 4 regions") && message.contains("add --regions 4"), "{message}");
        let message =
            saved.check_compatible(&options(&["--regions", "4", "--http-port", "5101"]), data).unwrap_err().to_string();
        assert!(message.contains("add --http-port 5001 --peer-port 7001"), "{message}");
        let old: SavedOptions = serde_json::from_str(r#"{"http_port":5001,"peer_port":7001}"#).unwrap();
        assert_eq!(old.check_compatible(&options(&["--regions", "1"]), data), Ok(()));
    }

    #[test]
    fn overlapping_port_ranges_are_rejected() {
        assert_eq!(check_port_ranges(&options(&[])), Ok(()));
        assert_eq!(check_port_ranges(&options(&["--http-port", "5411", "--peer-port", "5414"])), Ok(()));
        let error = check_port_ranges(&options(&["--http-port", "5411", "--peer-port", "5412"])).unwrap_err();
        assert_eq!(error.exit, Exit::Usage);
    }

    #[test]
    fn ports_and_names_are_assigned_in_order() {
        let CliCommand::Dev(options) = Arguments::parse_from(["cluster-cli", "dev", "--regions", "7"]).command else {
            panic!("expected the dev subcommand")
        };
        let plan = members(&options, None, Path::new("longshore-dev"));
        let actual: Vec<_> =
            plan.iter().map(|member| (member.name.as_str(), member.registry_address(), member.peer_port)).collect();
        assert_eq!(actual[0], ("paris", "127.0.0.1:5001".to_owned(), 7001));
        assert_eq!(actual[2], ("tokyo", "127.0.0.1:5003".to_owned(), 7003));
        assert_eq!(actual.len(), 7);
        let config = plan[1].render_config("wan");
        let expected = "\
# Written by `cluster-cli dev` at every start.
[http]
listen = \"127.0.0.1:5002\"
certificate = \"longshore-dev/registry.crt\"
key = \"longshore-dev/registry.key\"
plain = true

[metrics]
listen = \"127.0.0.1:0\"

[peer]
listen = \"127.0.0.1:7002\"

[region]
location = \"38.95,-77.45\"

[storage]
data = \"longshore-dev/virginia/data\"
blobs = \"longshore-dev/virginia/blobs\"
prefixes_max = \"0s\"

[raft]
profile = \"wan\"

[backup]
warn_if_missing = false

[import]
directories = [\"/\"]

[shutdown]
lame_duck = \"0s\"
handover_max = \"0s\"
";
        assert_eq!(config, expected);
    }
}
