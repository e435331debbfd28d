//! The certificate that all regions show.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::events::Asking;

#[derive(Debug, Subcommand)]
pub(crate) enum CertVerb {
    /// Show the certificate, and when it is renewed
    Show(Asking),
    /// Have the cluster get its certificates from an authority, or give it one
    Set(CertSet),
    /// Order a new one from the authority now
    Renew(Asking),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli cert set --acme https://acme.example.com/directory --agree-terms --contact ops@example.com
  cluster-cli cert set --chain fullchain.pem --key key.pem

Nodes with http.cluster_certificate = true show it. An authority needs them to answer for the name: see `dns set`.")]
pub(crate) struct CertSet {
    /// Directory of an ACME authority
    #[arg(
        long,
        value_name = "URL",
        requires = "agree_terms",
        required_unless_present = "chain",
        conflicts_with = "chain"
    )]
    pub(crate) acme: Option<String>,
    /// You agree to that authority's terms of service
    #[arg(long, requires = "acme")]
    pub(crate) agree_terms: bool,
    /// Where the authority may send mail
    #[arg(long, value_name = "ADDRESS", requires = "acme")]
    pub(crate) contact: Option<String>,
    /// Who vouches for the authority's server (PEM). Default: those that the nodes' systems believe
    #[arg(long, value_name = "FILE", requires = "acme")]
    pub(crate) ca_file: Option<PathBuf>,
    /// Certificates (PEM), the registry's own first. Nothing renews it
    #[arg(long, value_name = "FILE", requires = "key")]
    pub(crate) chain: Option<PathBuf>,
    /// Its private key (PEM)
    #[arg(long, value_name = "FILE", requires = "chain")]
    pub(crate) key: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) asking: Asking,
}
