//! Admin operations for the cluster-managed TLS certificate.

use admin::types::set_cert_request::Source;
use admin::types::{AcmeServer, Keep as _, ProvidedCert, SetCertRequest, SetCertResponse, ShowCertResponse, drop_if};
use admin::{Error, Services};
use consensus::{Origin, ReadConsistency};
use state::rows;
use tls::CertificatePair;

use crate::certificate::{Certificate, now};
use crate::cluster_cert::{self, AcmeClient, Secrets};

/// Limits the ACME settings, so that the chain and the key still fit in the same row.
const ACME_SETTINGS_BYTES_MAX: usize = 32 * 1024;

async fn read_row(services: &Services, consistency: ReadConsistency) -> Result<rows::Certificate, Error> {
    let view = services.metadata.view(consistency, None).await?;
    Ok(view.certificate()?.unwrap_or_default())
}

/// The options of `cert set` that are in effect.
fn acme_settings(row: &rows::Certificate, secrets: &Secrets) -> Vec<&'static str> {
    let AcmeClient { contact, authorities, .. } = &secrets.authority;
    let all = [("--acme", &row.directory), ("--contact", contact), ("--ca-file", authorities)];
    all.into_iter().filter(|(_, value)| !value.is_empty()).map(|(option, _)| option).collect()
}

pub(crate) async fn set(
    services: &Services,
    origin: Origin,
    request: SetCertRequest,
) -> Result<SetCertResponse, Error> {
    let before = read_row(services, ReadConsistency::Linearizable).await?;
    let mut secrets = Secrets::open(services, &before).unwrap_or_default();
    let mut row = rows::Certificate { is_due: true, failures: 0, failure: String::new(), ..before.clone() };
    let was_waiting = std::mem::take(&mut secrets.schedule.awaits_delegation);
    let settings_before = acme_settings(&before, &secrets);
    match request.source {
        Some(Source::Given(ProvidedCert { chain, key })) => {
            let pair = CertificatePair::parse(&chain, &key)
                .map_err(|error| Error::invalid(error, "pass a PEM certificate chain and its private key"))?;
            if !pair.is_valid_at(now()) {
                let hint = "check its dates and this node's clock";
                return Err(Error::invalid("the certificate is expired or not yet valid", hint));
            }
            if chain.contains("PRIVATE KEY") {
                let hint = "put the key in a separate file";
                return Err(Error::invalid("the chain file contains a private key, but the chain is public", hint));
            }
            row = rows::Certificate { chain, directory: String::new(), is_due: false, ..row };
            secrets = Secrets { key, ..Secrets::default() };
        }
        Some(Source::Acme(mut server)) => {
            let contact = secrets.authority.contact.clone();
            let authorities = secrets.authority.authorities.clone();
            let mut names = request.keep;
            drop_if(server.directory != before.directory, &mut names, &["ca-file"]);
            server.keep(&AcmeServer { contact, authorities, ..AcmeServer::default() }, &names);
            let AcmeServer { directory, contact, authorities: ca_bundle, awaits_delegation } = server;
            secrets.schedule.awaits_delegation = awaits_delegation;
            if !AcmeClient::is_directory_url(&directory) {
                let hint = "correct the value of --acme";
                return Err(Error::invalid("the ACME directory must be an https:// URL", hint));
            }
            if directory.len() + contact.len() + ca_bundle.len() > ACME_SETTINGS_BYTES_MAX {
                let hint = "include only the CA that signed the ACME server's certificate";
                return Err(Error::invalid("the CA bundle is larger than 32 KiB", hint));
            }
            (row.directory, secrets.authority) =
                (directory, AcmeClient { authorities: ca_bundle, contact, account: None });
        }
        None if row.directory.is_empty() => {
            let hint = "configure one with `cluster-cli cert set --acme URL`";
            return Err(Error::invalid("cannot renew the certificate: no ACME server is configured", hint));
        }
        // A renewal is already pending. Rewriting the row would discard the order in progress.
        None if row == before && !was_waiting => {
            return Ok(SetCertResponse { revision: row.changed.0, warnings: Vec::new() });
        }
        None => {}
    }
    let dropped = settings_before.into_iter().filter(|option| !acme_settings(&row, &secrets).contains(option));
    let warnings = dropped.map(|option| format!("the earlier {option} no longer applies")).collect();
    let saved = cluster_cert::save(services, origin, row, &secrets).await;
    Ok(SetCertResponse { revision: saved?.0, warnings })
}

pub(crate) async fn show(services: &Services, served: Option<&Certificate>) -> Result<ShowCertResponse, Error> {
    let row = read_row(services, ReadConsistency::Pull).await?;
    let pair = cluster_cert::pair(services, &row);
    let rows::Certificate { changed, chain, sealed: _, directory, is_due, failures: _, failure } = row;
    Ok(ShowCertResponse {
        changed: changed.0,
        chain,
        names: pair.as_ref().map(|pair| pair.names().to_vec()).unwrap_or_default(),
        not_after: pair.as_ref().map_or(0, CertificatePair::not_after),
        renews_at: pair.as_ref().map(cluster_cert::renews_at).filter(|_| !directory.is_empty()),
        directory,
        is_due,
        failure,
        is_shown: served.is_some_and(Certificate::is_cluster_managed),
    })
}
