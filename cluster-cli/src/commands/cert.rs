//! `cert`: manages the TLS certificate that all regions serve, either uploaded or issued through ACME.

pub(crate) mod self_signed;

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::dns::name::served_names;
use super::dns::rpc::dns_status;
use clap::{Args, Subcommand};
use itertools::Itertools as _;
use policy::RiskKind;
use proto::admin::set_cert_request::Source;
use proto::admin::{AcmeAuthority, GivenCert, SetCertRequest, SetCertResponse, ShowCertRequest, ShowCertResponse};

use crate::client::{consent, omitted};
use crate::failure::describe_io_error;
use crate::output::{errln, outln, print_json, units, warn};
use crate::{Client, CommonArgs, Endpoints, Exit, Failure, Output, READ, WRITE};

pub(super) const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Polling of an ACME order. The timeout is longer than the node's own, so that the node's error is reported.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const ORDER_TIMEOUT: Duration = Duration::from_mins(6);

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Show the certificate and its next renewal time
    Show(CommonArgs),
    /// Configure ACME, or upload your own certificate
    Set(CertSet),
    /// Renew the ACME certificate now
    Renew(CommonArgs),
    /// Generate a self-signed TLS certificate for the registry
    SelfSigned(self_signed::Certificate),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli cert set --acme https://acme.example.com/directory --agree-terms --contact ops@example.com
  cluster-cli cert set --chain-file fullchain.pem --key-file key.pem

Nodes with http.cluster_certificate = true serve this certificate. ACME requires the nodes to serve DNS for the
registry's hostname: see `cluster-cli dns set`.")]
#[command(group = clap::ArgGroup::new("source").args(["acme", "chain"]).required(true))]
pub(crate) struct CertSet {
    #[command(flatten)]
    source: CertSource,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
pub(super) struct CertSource {
    /// Order the certificate from this ACME directory. Without a URL, from Let's Encrypt
    #[arg(long, value_name = "URL", num_args = 0..=1, default_missing_value = LETS_ENCRYPT)]
    #[arg(requires = "agree_terms", group = "certificate")]
    acme: Option<String>,
    /// Accept the ACME provider's terms of service
    #[arg(long, requires = "acme")]
    agree_terms: bool,
    /// Contact email address for the ACME account
    #[arg(long, value_name = "ADDRESS", requires = "acme")]
    contact: Option<String>,
    /// CA bundle (PEM) for the ACME server. Default: the nodes' system trust store
    #[arg(long, value_name = "FILE", requires = "acme")]
    ca_file: Option<PathBuf>,
    /// Certificate chain (PEM), leaf certificate first. It is not renewed automatically
    #[arg(long = "chain-file", value_name = "FILE", requires = "key", group = "certificate")]
    chain: Option<PathBuf>,
    /// Private key (PEM) of the certificate
    #[arg(long = "key-file", value_name = "FILE", requires = "chain")]
    key: Option<PathBuf>,
}

impl CertSource {
    /// `None` if no option is given.
    pub(super) fn read(&self) -> Result<Option<Source>, Failure> {
        let read = |file: &Option<PathBuf>| file.as_deref().map(read_pem).transpose();
        if let Some((chain, key)) = read(&self.chain)?.zip(read(&self.key)?) {
            // Only print warnings here. The node rejects an invalid certificate or key.
            for warning in tls::CertificatePair::parse(&chain, &key).iter().flat_map(tls::CertificatePair::warnings) {
                errln!("warning: {warning}");
            }
            return Ok(Some(Source::Given(GivenCert { chain, key })));
        }
        let Some(directory) = self.acme.clone() else { return Ok(None) };
        let authorities = read(&self.ca_file)?.unwrap_or_default();
        if let Some(file) = &self.ca_file {
            tls::Client::trusting(authorities.as_bytes(), tls::Protocol::Http1)
                .map_err(|error| Failure::failed(format!("{}: {error}", file.display()), "nothing was changed"))?;
        }
        let contact = self.contact.clone().unwrap_or_default();
        Ok(Some(Source::Acme(AcmeAuthority { directory, contact, authorities, awaits_delegation: false })))
    }
}

pub(crate) async fn run(command: CertCommand) -> Result<(), Failure> {
    let (common, source) = match command {
        CertCommand::SelfSigned(options) => return self_signed::generate(options).await,
        CertCommand::Show(common) => return print(common.output, &fetch_cert(&common.endpoints).await?),
        CertCommand::Renew(common) => (common, None),
        CertCommand::Set(CertSet { source, common }) => {
            let source = source.read()?;
            if let Some(Source::Given(given)) = &source {
                confirm_lost_names(&common.endpoints, given).await?;
            }
            (common, source)
        }
    };
    let is_order = !matches!(source, Some(Source::Given(_)));
    let SetCertResponse { revision, warnings } =
        common.endpoints.call(WRITE, &SetCertRequest { source, keep: omitted::settings() }, Client::set_cert).await?;
    warn(&warnings);
    if is_order {
        errln!("ordering a certificate; the order continues after Ctrl-C (check with `cluster-cli cert show`)");
    }
    let cert = tokio::time::timeout(ORDER_TIMEOUT, wait_for_certificate(common.endpoints.quiet(), revision)).await;
    let hint = "run `cluster-cli cert show` to check its status";
    let cert = cert.map_err(|_| Failure::unavailable("timed out waiting for the ACME order", hint))??;
    print(common.output, &cert)
}

/// Warns about the names that clients could no longer use with this certificate.
async fn confirm_lost_names(endpoints: &Endpoints, given: &GivenCert) -> Result<(), Failure> {
    let Ok(pair) = tls::CertificatePair::parse(&given.chain, &given.key) else { return Ok(()) };
    let status = dns_status(endpoints, None).await?;
    let lost = served_names(&status).filter(|name| !pair.covers(name)).join(", ");
    if lost.is_empty() {
        return Ok(());
    }
    let text = format!("the certificate does not cover {lost}");
    warn([&text]);
    consent::obtain(&[RiskKind::LocksOut.of(text)]).map(drop)
}

fn read_pem(file: &Path) -> Result<String, Failure> {
    let read_error =
        |error| Failure::usage(format!("cannot read {}: {}", file.display(), describe_io_error(&error)), "");
    std::fs::read(file).map(|bytes| tls::pem_text(&bytes)).map_err(read_error)
}

/// Polls until the change made at `revision` has produced a certificate or failed.
async fn wait_for_certificate(endpoints: Endpoints, revision: u64) -> Result<ShowCertResponse, Failure> {
    loop {
        match fetch_cert(&endpoints).await {
            Ok(cert) if cert.changed >= revision && !cert.failure.is_empty() => {
                let hint = "the leader retries automatically; run `cluster-cli dns check` to verify the delegation";
                return Err(Failure::failed(format!("no certificate was issued: {}", cert.failure), hint));
            }
            Ok(cert) if cert.changed >= revision && !cert.is_due => return Ok(cert),
            Err(failure) if failure.exit != Exit::Unavailable => return Err(failure),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// `names` is empty if the certificate has only IP addresses.
fn describe_names(names: &[String]) -> String {
    if names.is_empty() {
        return "certificate without DNS names".to_owned();
    }
    format!("certificate for {}", names.join(", "))
}

fn print(output: Output, cert: &ShowCertResponse) -> Result<(), Failure> {
    if output.json {
        return print_json(cert);
    }
    let time = |seconds: i64| units::timestamp(seconds.unsigned_abs() * 1000);
    if cert.not_after > 0 {
        outln!("{}, valid until {} UTC", describe_names(&cert.names), time(cert.not_after));
    } else if cert.chain.is_empty() {
        outln!("the cluster has no certificate");
    } else {
        outln!("this node lacks the key to decrypt the certificate; replace it with `cluster-cli cert set`");
    }
    match cert.renews_at {
        _ if !cert.failure.is_empty() => outln!("the last ACME order from {} failed: {}", cert.directory, cert.failure),
        _ if cert.is_due => outln!("ordering a new certificate from {}", cert.directory),
        Some(at) => outln!("automatic renewal through {} starts at {} UTC", cert.directory, time(at)),
        None => {
            outln!("automatic renewal is off; use `cluster-cli cert set` to upload a certificate or configure ACME")
        }
    }
    if !cert.is_shown {
        outln!("the queried node does not serve the cluster certificate; set http.cluster_certificate = true");
    }
    Ok(())
}

pub(super) async fn fetch_cert(endpoints: &Endpoints) -> Result<ShowCertResponse, Failure> {
    endpoints.call(READ, &ShowCertRequest {}, Client::show_cert).await
}

#[cfg(test)]
mod tests {
    use super::describe_names;

    #[test]
    fn certificate_without_dns_names_is_described_as_such() {
        assert_eq!(describe_names(&[]), "certificate without DNS names");
        assert_eq!(describe_names(&["a.test", "b.test"].map(str::to_owned)), "certificate for a.test, b.test");
    }
}
