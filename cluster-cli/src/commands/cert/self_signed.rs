//! `cert self-signed`: generates a self-signed TLS certificate for the registry.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use clap::Args;
use tls::{SelfSignedCertificate, generate_self_signed};

use crate::Failure;
use crate::output::{errln, outln};
use crate::value_parsers::duration_ms;

/// Names of the files that [`write_self_signed`] creates.
pub(crate) const CERTIFICATE_FILE: &str = "registry.crt";
pub(crate) const KEY_FILE: &str = "registry.key";

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Example:
  cluster-cli cert self-signed registry.example.com paris.registry.example.com --output /etc/longshore

Each client must be configured to trust the generated certificate. For a publicly trusted certificate, use a CA: see
`cluster-cli cert set --help`.")]
pub(crate) struct Certificate {
    /// Hostnames and IP addresses that clients connect to
    #[arg(value_name = "NAME", required = true)]
    pub(crate) names: Vec<String>,
    /// Time until the certificate expires, rounded up to whole days
    #[arg(long = "ttl", value_name = "DURATION", default_value = "365d", value_parser = days)]
    pub(crate) days: u32,
    /// Output directory for the certificate and key
    #[arg(long = "output", value_name = "DIR", default_value = ".")]
    pub(crate) out: PathBuf,
}

fn days(text: &str) -> Result<u32, String> {
    match duration_ms(text)?.div_ceil(86_400_000) {
        days @ 1..=825 => Ok(days as u32),
        _ => Err("expected 1d to 825d".to_owned()),
    }
}

pub(crate) async fn generate(Certificate { names, days, out }: Certificate) -> Result<(), Failure> {
    for file in [CERTIFICATE_FILE, KEY_FILE].map(|name| out.join(name)) {
        if file.exists() {
            let hint = "move the file, or choose a different directory with --output";
            return Err(Failure::refused(format!("{} already exists", file.display()), hint));
        }
    }
    let (certificate, key) = write_self_signed(&out, &names, days)?;
    outln!("http.certificate = \"{}\"", certificate.display());
    outln!("http.key = \"{}\"", key.display());
    let name = names.first().map_or("", String::as_str);
    errln!("the certificate is self-signed, so clients must trust {}", certificate.display());
    errln!(
        "for Docker, copy it to /etc/docker/certs.d/{name}/ca.crt; replace both files once a CA issues a certificate"
    );
    Ok(())
}

/// Writes a self-signed certificate for `names` and its key to `directory`. Returns their paths in that order.
pub(crate) fn write_self_signed(directory: &Path, names: &[String], days: u32) -> Result<(PathBuf, PathBuf), Failure> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let SelfSignedCertificate { certificate, key } = generate_self_signed(names, now, days).map_err(|error| {
        let hint = "specify the host names or IP addresses that clients connect to, such as registry.example.com";
        Failure::usage(format!("cannot generate the certificate: {error}"), hint)
    })?;
    let files = (directory.join(CERTIFICATE_FILE), directory.join(KEY_FILE));
    let write_files = || {
        fs::create_dir_all(directory)?;
        atomic_file::write(&files.1, &key)?;
        fs::write(&files.0, &certificate)
    };
    write_files().map_err(|error: io::Error| {
        Failure::io("write the certificate to", directory, &error, "choose a different directory with --output")
    })?;
    Ok(files)
}
