//! Decides the contents of a new `node.toml`, and whether it may replace an existing one. Does no I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use itertools::Itertools as _;
use toml::{Table, Value};

use crate::args::{CONFIG_PATH, SetupArgs, scheme};

pub const PACKAGED: &str = include_str!("../../../../../config/systemd/node.toml");
/// A checksum of the other lines follows, which shows whether the file was edited.
pub const HEADER: &str = "# Written by cluster-cli. Edit it freely: `longshore-node config example` lists all keys. ";
pub(crate) const CREDENTIALS_FILE: &str = "bucket-credentials";
pub const BACKUP_KEY_FILE: &str = "backup.key";
/// The keys that say how a bucket is reached, in both `storage` and `backup`.
const BUCKET_ACCESS_KEYS: [&str; 7] = [
    "bucket_endpoint",
    "bucket_region",
    "bucket_credentials",
    "bucket_ca_file",
    "bucket_profile",
    "bucket_account",
    "bucket_virtual_hosted",
];
const DATA_PATH: &str = "/var/lib/longshore";
/// The keys that a member may change with `--address` and `--public-address`.
const ADDRESS_KEYS: [&str; 6] =
    ["http.listen", "peer.listen", "dns.listen", "peer.address", "dns.addresses", "dns.server_addresses"];
pub const HTTPS_PORT: u16 = 443;
const HTTP_PORT: u16 = 5000;
const PEER_PORT: u16 = 7000;

/// What all machines of a cluster have in common.
pub struct Service {
    pub name: String,
    pub port: u16,
    pub serves_dns: bool,
    /// The certificate is also valid for the name of this machine's region.
    pub covers_region: bool,
    /// Clients or a CA on the Internet have to reach the machine.
    pub is_public: bool,
}

/// Values by their dotted key, such as `http.listen`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeConfig(BTreeMap<String, Value>);

fn beside(path: &Path, name: &str) -> Value {
    Value::from(path.with_file_name(name).display().to_string())
}

fn data_directory(path: &Path) -> Value {
    if path == Path::new(CONFIG_PATH) { DATA_PATH.into() } else { beside(path, "data") }
}

fn bucket_settings(path: &Path, args: &SetupArgs) -> [(&'static str, Option<Value>); 3] {
    [
        ("storage.bucket", args.bucket.clone().map(Value::from)),
        ("storage.bucket_endpoint", args.bucket_endpoint.clone().map(Value::from)),
        ("storage.bucket_credentials", args.bucket_credentials.as_ref().map(|_| beside(path, CREDENTIALS_FILE))),
    ]
}

impl NodeConfig {
    pub fn parse(text: &str) -> Result<NodeConfig, String> {
        let mut config = NodeConfig::default();
        for (section, keys) in text.parse::<Table>().map_err(|error| error.message().to_owned())? {
            let keys = keys.as_table().ok_or_else(|| format!("`{section}` is outside any section"))?;
            config.0.extend(keys.iter().map(|(key, value)| (format!("{section}.{key}"), value.clone())));
        }
        Ok(config)
    }

    pub fn plan(path: &Path, args: &SetupArgs, service: &Service, region: &str, local: IpAddr) -> NodeConfig {
        let mut config = NodeConfig(args.settings.iter().cloned().collect());
        let public = args.public_address.unwrap_or(local);
        let port = config.listener("http").map_or(service.port, |address| address.port());
        let peer_port = config.listener("peer").map_or(PEER_PORT, |address| address.port());
        let host = if service.covers_region { format!("{region}.{}", service.name) } else { service.name.clone() };
        let url = if port == HTTPS_PORT { format!("https://{host}") } else { format!("https://{host}:{port}") };
        let socket = |ip, port| Value::from(SocketAddr::new(ip, port).to_string());
        let addresses = Value::from(vec![public.to_string()]);
        let defaults = [
            ("http.listen", Some(socket(local, port))),
            ("http.public_url", Some(url.into())),
            ("http.cluster_certificate", config.text("http.certificate").is_none().then_some(true.into())),
            ("peer.listen", Some(socket(local, peer_port))),
            ("peer.address", (public != local).then(|| socket(public, peer_port))),
            ("dns.listen", service.serves_dns.then(|| socket(local, 53))),
            ("dns.server_addresses", (service.serves_dns && public != local).then(|| addresses.clone())),
            ("dns.addresses", Some(addresses)),
            ("storage.data", Some(data_directory(path))),
        ];
        config.add_defaults(defaults.into_iter().chain(bucket_settings(path, args)));
        config.with_backup(path, args)
    }

    /// For a cluster without a name and a certificate. The node listens on loopback, unless the options say otherwise.
    pub fn plan_unnamed(path: &Path, args: &SetupArgs) -> NodeConfig {
        let mut config = NodeConfig(args.settings.iter().cloned().collect());
        let socket = |ip: Option<IpAddr>, port| Some(Value::from(SocketAddr::new(ip?, port).to_string()));
        let defaults = [
            ("http.listen", socket(args.address, HTTP_PORT)),
            ("peer.listen", socket(args.address, PEER_PORT)),
            ("peer.address", socket(args.public_address, PEER_PORT)),
            ("storage.data", Some(data_directory(path))),
        ];
        config.add_defaults(defaults);
        config
    }

    fn add_defaults(&mut self, defaults: impl IntoIterator<Item = (&'static str, Option<Value>)>) {
        for (key, value) in defaults.into_iter().filter_map(|(key, value)| Some((key, value?))) {
            self.0.entry(key.to_owned()).or_insert(value);
        }
    }

    fn with_backup(mut self, path: &Path, args: &SetupArgs) -> NodeConfig {
        let Some(destination) = args.backup.as_deref() else { return self };
        let key = if scheme(destination).is_some() { "backup.bucket" } else { "backup.directory" };
        self.0.insert(key.to_owned(), destination.into());
        self.0.entry("backup.key_file".to_owned()).or_insert_with(|| beside(path, BACKUP_KEY_FILE));
        let is_same_provider = self.text("storage.bucket").is_some_and(|url| scheme(url) == scheme(destination));
        // The store's credentials must not go to another server.
        if is_same_provider && self.text("backup.bucket_endpoint").is_none() {
            for name in BUCKET_ACCESS_KEYS {
                if let Some(value) = self.0.get(&format!("storage.{name}")).cloned() {
                    self.0.entry(format!("backup.{name}")).or_insert(value);
                }
            }
        }
        self
    }

    /// This configuration with the options of a repeated command.
    pub fn with_options(mut self, path: &Path, args: &SetupArgs) -> NodeConfig {
        let Some(listener) = self.listener("peer") else { return self };
        let local = args.address.unwrap_or(listener.ip());
        for section in ["http", "peer", "dns"] {
            if let Some(own) = self.listener(section).filter(|_| local != listener.ip()) {
                self.0.insert(format!("{section}.listen"), SocketAddr::new(local, own.port()).to_string().into());
            }
        }
        let is_behind_nat = self.text("peer.address").is_some();
        if let Some(public) = args.public_address.or((local != listener.ip() && !is_behind_nat).then_some(local)) {
            let others = self.addresses().filter(|address| address.is_ipv4() != public.is_ipv4());
            let addresses = Value::from([public].into_iter().chain(others).map(|it| it.to_string()).collect_vec());
            if public != local || is_behind_nat {
                self.0.insert("peer.address".to_owned(), SocketAddr::new(public, listener.port()).to_string().into());
                self.0.extend(self.listener("dns").map(|_| ("dns.server_addresses".to_owned(), addresses.clone())));
            }
            self.0.insert("dns.addresses".to_owned(), addresses);
        }
        self.0
            .extend(bucket_settings(path, args).into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))));
        self.0.extend(args.settings.iter().cloned());
        self.with_backup(path, args)
    }

    pub fn text(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.as_str()
    }

    pub fn listener(&self, section: &str) -> Option<SocketAddr> {
        self.text(&format!("{section}.listen"))?.parse().ok()
    }

    /// True if these are the addresses in `dns.addresses`. Without that key, any will do.
    pub fn has_addresses(&self, addresses: &[String]) -> bool {
        !addresses.is_empty() && self.addresses().all(|address| addresses.contains(&address.to_string()))
    }

    fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let listed = self.0.get("dns.addresses").and_then(Value::as_array).into_iter().flatten();
        listed.filter_map(|address| address.as_str()?.parse().ok())
    }

    pub fn data(&self) -> &Path {
        Path::new(self.text("storage.data").unwrap_or(DATA_PATH))
    }

    pub fn socket(&self) -> PathBuf {
        self.text("peer.socket").map_or_else(|| self.data().join("admin.sock"), PathBuf::from)
    }

    pub fn endpoint(&self) -> String {
        format!("unix:{}", self.socket().display())
    }

    pub fn describe_ports(&self) -> String {
        let uses = [
            ("http", "TCP to clients and the other regions"),
            ("dns", "UDP and TCP to everyone"),
            ("peer", "TCP to the other regions"),
        ];
        let mut ports =
            uses.iter().filter_map(|(section, to)| Some(format!("{}/{to}", self.listener(section)?.port())));
        format!("open these ports: {}", ports.join(", "))
    }

    pub fn render(&self) -> String {
        let lines = self.0.iter().filter_map(|(key, value)| Some((key.split_once('.')?, value)));
        let mut body = String::new();
        for (section, lines) in &lines.chunk_by(|((section, _), _)| *section) {
            body += &format!("\n[{section}]\n");
            body.extend(lines.map(|((_, key), value)| format!("{key} = {value}\n")));
        }
        format!("{HEADER}{:.8}\n{body}", blake3::hash(body.as_bytes()).to_hex().as_str())
    }
}

/// Returns the text that the file should have, or the keys that prevent its use. Only the package's file is replaced,
/// or that of an earlier attempt if it loses no key. A member can only change its addresses, and add backups. Any
/// other file stays, and must have the planned values.
pub(crate) fn reconcile(existing: Option<&str>, planned: &NodeConfig, has_joined: bool) -> Result<String, Vec<String>> {
    let Some(text) = existing else { return Ok(planned.render()) };
    let current = NodeConfig::parse(text).map_err(|error| vec![error])?;
    let differing = planned.0.iter().filter(|(key, value)| current.0.get(*key) != Some(value));
    let adds_backup = |key: &str| key.starts_with("backup.") && !current.0.contains_key(key);
    let is_allowed =
        !has_joined || differing.clone().all(|(key, _)| ADDRESS_KEYS.contains(&key.as_str()) || adds_backup(key));
    let differing = differing.map(|(key, value)| format!("these options need {key} = {value}")).collect_vec();
    let dropped = current.0.keys().filter(|key| !planned.0.contains_key(*key)).collect_vec();
    if differing.is_empty() {
        Ok(text.to_owned())
    } else if is_allowed && dropped.is_empty() && (text == PACKAGED || text == current.render()) {
        Ok(planned.render())
    } else {
        Err(differing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::setting;

    fn plan(args: &SetupArgs, region: &str) -> NodeConfig {
        let service =
            Service { name: "example.com".into(), port: 443, serves_dns: true, covers_region: true, is_public: false };
        NodeConfig::plan(Path::new(CONFIG_PATH), args, &service, region, [10, 0, 0, 1].into())
    }

    #[test]
    fn machine_behind_nat_listens_privately_and_advertises_its_public_address() {
        let text =
            plan(&SetupArgs { public_address: Some([192, 0, 2, 1].into()), ..SetupArgs::default() }, "paris").render();
        for line in text.lines().filter(|line| line.contains(".0.")) {
            assert_eq!(line.starts_with("listen"), line.contains("10.0.0.1"), "{text}");
        }
        assert_eq!(text.matches("192.0.2.1").count(), 3, "{text}");
    }

    #[test]
    fn member_can_change_its_addresses_but_not_its_bucket() {
        let joined = plan(&SetupArgs::default(), "paris");
        let repeat = |args: &SetupArgs| {
            reconcile(Some(&joined.render()), &joined.clone().with_options(Path::new(CONFIG_PATH), args), true)
        };
        let behind_nat = SetupArgs { public_address: Some([192, 0, 2, 1].into()), ..SetupArgs::default() };
        assert_eq!(repeat(&behind_nat), Ok(plan(&behind_nat, "paris").render()));
        let moved = repeat(&SetupArgs { address: Some([10, 0, 0, 2].into()), ..SetupArgs::default() }).unwrap();
        assert!(moved.matches("10.0.0.2").count() == 4 && !moved.contains("10.0.0.1"), "{moved}");
        assert!(repeat(&SetupArgs { bucket: Some("s3://a/b".into()), ..behind_nat }).is_err());
    }

    fn backup_to(destination: &str) -> SetupArgs {
        SetupArgs { backup: Some(destination.to_owned()), ..SetupArgs::default() }
    }

    #[test]
    fn member_can_add_backups_but_not_redirect_them() {
        let first = plan(&backup_to("/mnt/first"), "paris");
        assert_eq!(first.text("backup.key_file"), Some("/etc/longshore/backup.key"));
        assert_eq!(reconcile(Some(&plan(&SetupArgs::default(), "paris").render()), &first, true), Ok(first.render()));
        assert!(reconcile(Some(&first.render()), &plan(&backup_to("/mnt/second"), "paris"), true).is_err());
    }

    #[test]
    fn backup_bucket_gets_the_credentials_of_the_store_only_at_the_same_server() {
        let credentials = |destination: &str, settings: &[&str]| {
            let args = SetupArgs {
                bucket: Some("s3://blobs/paris".into()),
                bucket_credentials: Some("file".into()),
                settings: settings.iter().map(|text| setting(text).unwrap()).collect(),
                ..backup_to(destination)
            };
            plan(&args, "paris").text("backup.bucket_credentials").map(str::to_owned)
        };
        assert_eq!(credentials("s3://backups", &[]).as_deref(), Some("/etc/longshore/bucket-credentials"));
        assert_eq!(credentials("s3://backups", &["backup.bucket_endpoint=https://other.example.com"]), None);
        assert_eq!(credentials("gs://backups", &[]), None);
        assert_eq!(credentials("/mnt/backups", &[]), None);
    }

    #[test]
    fn only_an_unedited_file_of_an_unjoined_node_is_replaced() {
        let planned = plan(&SetupArgs::default(), "paris");
        let mistyped = plan(&SetupArgs::default(), "pairs").render();
        for text in [PACKAGED, &mistyped] {
            assert_eq!(reconcile(Some(text), &planned, false), Ok(planned.render()));
            assert!(reconcile(Some(text), &planned, true).is_err());
            assert!(reconcile(Some(&format!("{text}# mine\n")), &planned, false).is_err());
        }
        assert!(reconcile(Some(&planned.render().replace(":443", ":444")), &planned, false).is_err());
        let extended = planned.render() + "cache_bytes = 0\n";
        assert_eq!(reconcile(Some(&extended), &planned, true), Ok(extended));
        let with_bucket = plan(&SetupArgs { bucket: Some("s3://a/b".into()), ..SetupArgs::default() }, "pairs");
        assert!(reconcile(Some(&with_bucket.render()), &planned, false).is_err());
    }
}
