//! The registry's TLS certificate. It is either managed by the cluster, or read from files and reloaded when they
//! change.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::clock;
use tls::{CertificatePair, Protocol, TlsServer};
use tokio_util::sync::CancellationToken;

use crate::config::{Config, ConfigErrors, Diagnostic};

const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Warn operators this many seconds before expiry. Automatic renewal should have happened by then.
const EXPIRY_WARNING_SECONDS: i64 = 14 * DAY;
const DAY: i64 = 24 * 60 * 60;

/// A reloadable certificate and its private key. Cheap to clone.
#[derive(Clone)]
pub struct Certificate(Arc<Inner>);

struct Inner {
    /// Paths of the chain and the key. `None` for a cluster-managed certificate.
    files: Option<(PathBuf, PathBuf)>,
    server: TlsServer,
    current: Mutex<Option<CertificatePair>>,
}

impl Certificate {
    /// Loads the configured certificate. Returns `None` if TLS is not configured. Blocks.
    pub fn open(config: &Config) -> Result<Option<Certificate>, String> {
        let files = config.http.certificate.clone().zip(config.http.key.clone());
        if files.is_none() && !config.http.cluster_certificate {
            return Ok(None);
        }
        // Prefer HTTP/1.1: with one connection per blob, transfers are about 50% faster than over HTTP/2.
        let server =
            TlsServer::without_certificate(&[Protocol::Http1, Protocol::Http2]).map_err(|error| error.to_string())?;
        let opened = Certificate(Arc::new(Inner { files, server, current: Mutex::default() }));
        if opened.reload()?
            && let Some(warning) = opened.expiry_warning()
        {
            tracing::warn!(code = "certificate_needs_attention", "{}", warning.text);
        }
        Ok(Some(opened))
    }

    /// The TLS acceptor for the registry listener.
    pub fn server(&self) -> TlsServer {
        self.0.server.clone()
    }

    pub fn is_cluster_managed(&self) -> bool {
        self.0.files.is_none()
    }

    /// The certificate being served, if one is installed.
    pub(crate) fn current(&self) -> Option<CertificatePair> {
        self.0.current.lock().clone()
    }

    /// Expiry time in Unix seconds, or 0 if no certificate is installed.
    pub fn not_after(&self) -> i64 {
        self.0.current.lock().as_ref().map_or(0, CertificatePair::not_after)
    }

    /// Whether a certificate is installed and within its validity period.
    pub fn is_valid(&self) -> bool {
        self.0.current.lock().as_ref().is_some_and(|pair| pair.is_valid_at(now()))
    }

    /// A warning for operators if the certificate is missing, invalid or about to expire.
    pub fn expiry_warning(&self) -> Option<CertificateWarning> {
        let Some(current) = &*self.0.current.lock() else {
            let text = "the registry has no TLS certificate yet: see `cluster-cli cert show`".to_owned();
            return Some(CertificateWarning { text, is_rejected: true });
        };
        let seconds_left = current.not_after() - now();
        // Some CAs issue certificates that last only days, so warn only in the last quarter of the lifetime.
        let is_fresh = self.is_cluster_managed() && seconds_left > (current.not_after() - current.not_before()) / 4;
        expiry_warning(current.is_valid_at(now()), seconds_left).filter(|warning| warning.is_rejected || !is_fresh)
    }

    /// Serves `pair` from now on, and returns true if it changed. An invalid certificate never replaces a valid one.
    pub fn install(&self, pair: CertificatePair) -> Result<bool, &'static str> {
        let mut current = self.0.current.lock();
        if current.as_ref() == Some(&pair) {
            return Ok(false);
        }
        if !pair.is_valid_at(now()) && current.as_ref().is_some_and(|current| current.is_valid_at(now())) {
            return Err("is expired or not yet valid, while the current certificate is valid");
        }
        for reason in pair.warnings() {
            tracing::warn!(code = "pem_block_unused", reason, "ignoring a PEM block");
        }
        self.0.server.set_certificate(&pair);
        *current = Some(pair);
        Ok(true)
    }

    /// Rereads the files, and returns true if the certificate changed. On error the current certificate stays in use.
    /// Blocks.
    pub fn reload(&self) -> Result<bool, String> {
        let Some((certificate, key)) = &self.0.files else { return Ok(false) };
        let pair = CertificatePair::read(certificate, key).map_err(|error| error.to_string())?;
        self.install(pair).map_err(|reason| format!("{} {reason}", certificate.display()))
    }

    /// Reloads from the paths that were configured at startup, and reports a failure as an error in the config `file`.
    pub(crate) async fn reload_for_config(&self, file: &Path) -> Result<(), ConfigErrors> {
        let certificate = self.clone();
        let reloaded = runtime::spawn_blocking(move || certificate.reload()).await;
        let reloaded = reloaded.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        let file = file.display().to_string();
        reloaded.map(|_is_new| ()).map_err(|problem| {
            let remedy = "provide a certificate chain and the key of its leaf; the current certificate stays in use";
            let diagnostic = Diagnostic::new(&file, "http.certificate", problem, remedy);
            ConfigErrors { file, list: vec![diagnostic] }
        })
    }

    /// Polls the files until `shutdown`. A repeated error is logged only once.
    pub(crate) async fn watch_files(self, shutdown: CancellationToken) {
        let mut last_error = String::new();
        while shutdown.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
            let certificate = self.clone();
            match runtime::spawn_blocking(move || certificate.reload()).await {
                Ok(Ok(false)) => last_error.clear(),
                Ok(Ok(true)) => {
                    last_error.clear();
                    tracing::info!(days_left = (self.not_after() - now()) / DAY, "TLS certificate reloaded");
                }
                Ok(Err(reason)) if reason != last_error => {
                    tracing::error!(
                        code = "certificate_reload_failed",
                        reason,
                        "failed to reload the TLS certificate; keeping the current one"
                    );
                    last_error = reason;
                }
                Ok(Err(_)) | Err(_) => {}
            }
        }
    }
}

/// The current time in Unix seconds.
pub(crate) fn now() -> i64 {
    i64::try_from(clock::wall_ms() / 1000).unwrap_or(i64::MAX)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateWarning {
    pub text: String,
    /// Clients already reject the certificate.
    pub is_rejected: bool,
}

fn expiry_warning(is_valid: bool, seconds_left: i64) -> Option<CertificateWarning> {
    let text = match (is_valid, seconds_left / DAY) {
        (false, _) if seconds_left > 0 => "is not valid yet: clients reject it".to_owned(),
        (false, _) => "has expired: clients reject it".to_owned(),
        (true, 0) => "expires within a day".to_owned(),
        (true, days) if seconds_left <= EXPIRY_WARNING_SECONDS => format!("expires within {} days", days + 1),
        (true, _) => return None,
    };
    Some(CertificateWarning { text: format!("the registry's TLS certificate {text}"), is_rejected: !is_valid })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_before_expiry() {
        let check = |is_valid, seconds_left| {
            expiry_warning(is_valid, seconds_left).map(|warning| (warning.text, warning.is_rejected))
        };
        let text = |end: &str| format!("the registry's TLS certificate {end}");
        assert_eq!(check(true, 30 * DAY), None);
        assert_eq!(check(true, 3 * DAY + 7), Some((text("expires within 4 days"), false)));
        assert_eq!(check(true, 7), Some((text("expires within a day"), false)));
        assert_eq!(check(false, -7), Some((text("has expired: clients reject it"), true)));
        assert_eq!(check(false, 900 * DAY), Some((text("is not valid yet: clients reject it"), true)));
    }
}
