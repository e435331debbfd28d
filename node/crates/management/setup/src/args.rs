//! The options that say how a machine is set up.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use toml::Value;

pub const CONFIG_PATH: &str = "/etc/longshore/node.toml";

#[derive(Args, Clone, Debug, Default, PartialEq)]
#[group(conflicts_with = "node")]
pub struct SetupArgs {
    /// Address of this machine on which the node listens. Default: its only address
    #[arg(long = "address", id = "listen_address", value_name = "IP")]
    pub address: Option<IpAddr>,
    /// Address at which clients and other regions reach this machine, if it is behind NAT
    #[arg(long, value_name = "IP")]
    pub public_address: Option<IpAddr>,
    /// Store blobs in this bucket: s3://, gs:// or az://, with a prefix for this region
    #[arg(long, value_name = "URL")]
    pub bucket: Option<String>,
    /// Endpoint of the object store. Default: the provider's
    #[arg(long, value_name = "URL", requires = "bucket")]
    pub bucket_endpoint: Option<String>,
    /// Credentials file of the bucket, which is copied for the node. Default: the machine's identity
    #[arg(long, value_name = "FILE", requires = "bucket")]
    pub bucket_credentials: Option<PathBuf>,
    /// Take scheduled backups to this directory or bucket, and create their key. A bucket of the same provider as
    /// --bucket uses its endpoint and credentials
    #[arg(long, value_name = "DIR|URL", value_parser = backup_destination)]
    pub backup: Option<String>,
    /// Any other key for the configuration file, such as storage.bucket_region=eu-west-3 (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    pub settings: Vec<(String, Value)>,
    /// Write this file instead of /etc/longshore/node.toml, for a node that you start yourself
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Check this machine and print its configuration, but change nothing
    #[arg(long)]
    pub dry_run: bool,
}

impl SetupArgs {
    pub fn is_given(&self) -> bool {
        *self != SetupArgs::default()
    }
}

/// Parses `--set`. A value that is not TOML is a string.
pub fn setting(text: &str) -> Result<(String, Value), &'static str> {
    let is_word =
        |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let is_key = |key: &str| key.split_once('.').is_some_and(|(section, name)| is_word(section) && is_word(name));
    let (key, value) = text.split_once('=').filter(|(key, _)| is_key(key)).ok_or("expected SECTION.KEY=VALUE")?;
    Ok((key.to_owned(), value.parse().unwrap_or_else(|_| value.into())))
}

pub(crate) fn scheme(url: &str) -> Option<&str> {
    url.split_once("://").map(|(scheme, _)| scheme)
}

/// Parses `--backup` into a bucket's URL or an absolute path.
fn backup_destination(text: &str) -> Result<String, &'static str> {
    let expected = "expected a directory, or a URL that starts with s3://, gs:// or az://";
    match scheme(text) {
        Some("s3" | "gs" | "az") => Ok(text.to_owned()),
        Some(_) => Err(expected),
        None => {
            let path = std::path::absolute(text).map_err(|_| expected)?.display().to_string();
            // The path goes into a unit file.
            let is_plain = !path.contains(|letter: char| letter.is_control() || matches!(letter, '"' | '\'' | '\\'));
            is_plain.then_some(path).ok_or("the path must not contain quotes, backslashes or control characters")
        }
    }
}
