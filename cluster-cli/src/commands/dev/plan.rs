//! Derives a dev cluster's regions, ports and node configuration from the command-line options.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::args::Dev;
use crate::commands::cert::self_signed::{CERTIFICATE_FILE, KEY_FILE};
use crate::failure::Failure;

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

/// One region of a dev cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RegionPlan {
    pub(crate) name: &'static str,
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
}

impl SavedOptions {
    pub(crate) fn from_options(options: &Dev) -> Self {
        SavedOptions { http_port: options.http_port, peer_port: options.peer_port, regions: options.regions }
    }

    /// Checks that `options` has the same ports and at least as many regions.
    pub(crate) fn check_compatible(&self, options: &Dev, data: &Path) -> Result<(), Failure> {
        let SavedOptions { http_port, peer_port, regions } = self;
        if (options.http_port, options.peer_port) != (*http_port, *peer_port) {
            let message = format!("the cluster in {} was created with different ports", data.display());
            let hint =
                format!("add --http-port {http_port} --peer-port {peer_port}, or choose another directory with --data");
            return Err(Failure::failed(message, hint));
        }
        if options.regions < *regions {
            let message = format!(
                "the cluster in {} has {regions} regions and cannot restart with only {}",
                data.display(),
                options.regions
            );
            let hint = format!("add --regions {regions}, or choose another directory with --data");
            return Err(Failure::failed(message, hint));
        }
        Ok(())
    }
}

/// Rejects overlapping HTTP and peer port ranges.
pub(crate) fn check_port_ranges(options: &Dev) -> Result<(), Failure> {
    if options.http_port.abs_diff(options.peer_port) >= options.regions {
        return Ok(());
    }
    let message = format!(
        "with {} regions, the port ranges starting at {} and {} overlap",
        options.regions, options.http_port, options.peer_port
    );
    Err(Failure::usage(message, "choose --http-port and --peer-port further apart"))
}

pub(crate) fn regions(options: &Dev, data: &Path) -> Vec<RegionPlan> {
    let plan = |(position, (name, coordinates)): (u16, (&'static str, &'static str))| RegionPlan {
        name,
        coordinates,
        http_port: options.http_port + position,
        peer_port: options.peer_port + position,
        directory: data.join(name),
        is_insecure: false,
    };
    (0..options.regions).zip(REGIONS).map(plan).collect()
}

impl RegionPlan {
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
        // All regions share one certificate and key, stored in the parent directory.
        let shared_file = |name| quote(&self.directory.with_file_name(name));
        let (certificate, key) = (shared_file(CERTIFICATE_FILE), shared_file(KEY_FILE));
        let insecure = if self.is_insecure { "insecure = true\n" } else { "" };
        format!(
            "# Written by `cluster-cli dev` at every start.\n\
             [http]\nlisten = \"{}\"\ncertificate = {certificate}\nkey = {key}\nplain = true\n\n\
             [operator]\nlisten = \"127.0.0.1:0\"\n\n[peer]\nlisten = \"{}\"\n{insecure}\n[region]\nplace = \"{}\"\n\n\
             [storage]\ndata = {data}\nblobs = {blobs}\nprefixes_ms_max = 0\n\n[raft]\nprofile = \"{profile}\"\n\n\
             [import]\ndirectories = [\"/\"]\n\n\
             [shutdown]\nlame_duck_ms = 0\nhandover_ms_max = 0\n",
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

    #[test]
    fn restart_requires_same_ports_and_no_fewer_regions() {
        let data = Path::new("longshore-dev");
        let saved = SavedOptions::from_options(&options(&["--regions", "4"]));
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
        let plan = regions(&options, Path::new("longshore-dev"));
        let actual: Vec<_> =
            plan.iter().map(|region| (region.name, region.registry_address(), region.peer_port)).collect();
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

[operator]
listen = \"127.0.0.1:0\"

[peer]
listen = \"127.0.0.1:7002\"

[region]
place = \"38.95,-77.45\"

[storage]
data = \"longshore-dev/virginia/data\"
blobs = \"longshore-dev/virginia/blobs\"
prefixes_ms_max = 0

[raft]
profile = \"wan\"

[import]
directories = [\"/\"]

[shutdown]
lame_duck_ms = 0
handover_ms_max = 0
";
        assert_eq!(config, expected);
    }
}
