//! Arguments of `scan worker`.

use std::path::PathBuf;

use clap::Parser;
use tls::Url;

use crate::value_parsers::{bytes, duration_ms};

#[derive(Parser, Clone, Debug)]
#[command(after_help = "\
Example:
  cluster-cli robot create scanner > scanner.secret
  cluster-cli grant scanner scan /
  cluster-cli scan worker --registry https://registry.example.com --username scanner --password-file scanner.secret

The worker needs Trivy. It keeps databases and images in a new directory under $TMPDIR, and removes it on exit.
To scan faster, raise --concurrency or start more workers.")]
pub(crate) struct ScanWorker {
    /// URL of the registry. Repeat it to take jobs from several regions
    #[arg(long = "registry", value_name = "URL", required = true, value_delimiter = ',', value_parser = origin)]
    pub(crate) registries: Vec<Url>,
    /// A robot with the scan permission
    #[arg(long, value_name = "NAME", default_value = "scanner")]
    pub(crate) username: String,
    /// File with the robot's secret
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: PathBuf,
    /// CA bundle for the registry (PEM), in addition to the system trust store
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// The Trivy program: a path, or a name on the PATH
    #[arg(long, value_name = "PROGRAM", default_value = "trivy")]
    pub(crate) trivy: PathBuf,
    /// Number of scans at the same time
    #[arg(long = "concurrency", value_name = "N", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) jobs: u16,
    /// Time limit for each run of Trivy
    #[arg(long = "timeout", value_name = "DURATION", default_value = "15m", value_parser = duration_ms)]
    pub(crate) timeout_ms: u64,
    /// Memory limit for each run of Trivy
    #[arg(long, value_name = "SIZE", default_value = "4GiB", value_parser = limit)]
    pub(crate) memory: u64,
    /// Disk limit for each scan, including the image's layers, and for each database
    #[arg(long, value_name = "SIZE", default_value = "64GiB", value_parser = limit)]
    pub(crate) disk: u64,
}

fn limit(text: &str) -> Result<u64, String> {
    Some(bytes(text)?).filter(|bytes| *bytes > 0).ok_or_else(|| "the limit must be above zero".to_owned())
}

fn origin(text: &str) -> Result<Url, String> {
    let is_origin = |url: &Url| {
        matches!(url.scheme(), "http" | "https") && url.as_str() == format!("{}/", url.origin().ascii_serialization())
    };
    let expected = || "expected https://HOST[:PORT] or http://HOST[:PORT], without a path or credentials".to_owned();
    Url::parse(text).ok().filter(is_origin).ok_or_else(expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_is_only_a_scheme_and_a_host() {
        assert!(origin("https://registry.test").is_ok() && origin("http://127.0.0.1:5001/").is_ok());
        for text in ["registry.test:5000", "ftp://registry.test", "https://registry.test/v2", "http://a:b@r.test"] {
            assert!(origin(text).is_err(), "{text}");
        }
    }
}
