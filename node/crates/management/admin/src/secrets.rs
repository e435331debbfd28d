//! The list of all secrets that the cluster's keys seal, and how to replace each after a restore without those keys.

use state::View;
use state::rows::RemoteKind;
use state::view::Error;

use crate::Services;

pub const DNSSEC_CONTEXT: &str = "dnssec";
pub const CERTIFICATE_CONTEXT: &str = "certificate";

pub struct SealedSecret {
    /// For example "mirror team".
    pub owner: String,
    repair: String,
    context: String,
    sealed: Vec<u8>,
}

impl SealedSecret {
    pub fn describe_loss(&self) -> String {
        format!("{} does not work, because its secret was not restored; {}", self.owner, self.repair)
    }
}

fn repeat(command: &str) -> String {
    format!("run `cluster-cli {command} --replace` with its secrets")
}

pub fn sealed(view: &View) -> Result<Vec<SealedSecret>, Error> {
    let mut secrets = Vec::new();
    let mut add = |owner, repair, context, sealed| secrets.push(SealedSecret { owner, repair, context, sealed });
    for (name, hook) in view.webhooks()? {
        let repair = repeat(&format!("webhook create {name} URL"));
        add(format!("webhook {name}"), repair, events::sealing_context(&name), hook.subscription.sealed);
    }
    for key in view.dns_keys()? {
        let tag = key.tag;
        let repair = format!(
            "run `cluster-cli dns create-key`, replace the DS record, then run `cluster-cli dns remove-key {tag} \
             --ds-withdrawn`"
        );
        add(format!("DNSSEC key {tag}"), repair, DNSSEC_CONTEXT.to_owned(), key.sealed);
    }
    if let Some(row) = view.certificate()? {
        let repair = "install or order a new one (`cluster-cli cert --help`)".to_owned();
        add("the cluster's TLS certificate".to_owned(), repair, CERTIFICATE_CONTEXT.to_owned(), row.sealed);
    }
    for (kind, name, remote) in view.remotes()? {
        let command = match kind {
            RemoteKind::Upstream => format!("upstream create {name} --url URL"),
            RemoteKind::Import => format!("import start {name} --from URL"),
            RemoteKind::Mirror => {
                let prefix = view.mirror(&name)?.map(|row| row.prefix).filter(|prefix| !prefix.is_empty());
                format!("mirror create {} URL --name {name}", prefix.as_deref().unwrap_or("/"))
            }
        };
        let login = if remote.username.is_empty() { "" } else { " --username USER --password-file FILE" };
        add(format!("{kind} {name}"), repeat(&(command + login)), kind.sealing_context(&name), remote.sealed);
    }
    for (name, row) in view.sso_issuers()? {
        let repair = repeat(&format!("sso create {name} --issuer URL --client-id ID --client-secret-file FILE"));
        add(format!("identity provider {name}"), repair, auth::sso::sealing_context(&name), row.sealed_secret);
    }
    secrets.retain(|secret| !secret.sealed.is_empty());
    Ok(secrets)
}

/// One message for each secret that the cluster's keys cannot decrypt. Empty while this node lacks the newest key.
pub fn lost(services: &Services) -> Result<Vec<String>, Error> {
    let Some(sealer) = services.metadata.sealer().filter(consensus::Sealer::is_current) else { return Ok(Vec::new()) };
    let mut secrets = sealed(&services.metadata.local_view()?)?;
    secrets.retain(|secret| sealer.open(&secret.context, &secret.sealed).is_none());
    Ok(secrets.iter().map(SealedSecret::describe_loss).collect())
}
