//! The omitted settings of gates, signers and the advisory database.

use policy::omitted::{Keep as _, contains, drop_if};

use super::Complete;
use crate::supply_chain::{gates, scan, signers};
use crate::types::{SetGateRequest, SetScanDatabaseRequest, SetSignerRequest};
use crate::{Context, Error};

impl Complete for SetGateRequest {
    fn complete(&mut self, context: &Context) -> Result<(), Error> {
        let stored = context.view().gate(&gates::settings::target(context, self)?)?;
        let Some((settings, stored)) = self.settings.as_mut().zip(stored) else { return Ok(()) };
        let mut names = self.keep.clone();
        let loses_deny = settings.deny.is_empty() && !contains(&names, "deny");
        drop_if(loses_deny, &mut names, &["fixable", "allow-artifacts", "allow-unscanned"]);
        settings.keep(&gates::settings::to_message(stored.gate), &names);
        Ok(())
    }
}

impl Complete for SetSignerRequest {
    fn complete(&mut self, context: &Context) -> Result<(), Error> {
        let stored = context.view().signer(&self.name)?.filter(|_| self.replace);
        let Some((trust, stored)) = self.trust.as_mut().zip(stored) else { return Ok(()) };
        let mut names = self.keep.clone();
        drop_if(!trust.key.is_empty(), &mut names, &["issuer", "identity", "trusted-root"]);
        drop_if(!trust.issuer.is_empty() || !trust.identity.is_empty(), &mut names, &["key-file"]);
        trust.keep(&signers::to_message(stored.trust), &names);
        Ok(())
    }
}

impl Complete for SetScanDatabaseRequest {
    fn complete(&mut self, context: &Context) -> Result<(), Error> {
        let stored = scan::database::describe(context.view())?.and_then(|database| database.settings);
        if let Some((settings, stored)) = self.settings.as_mut().zip(stored) {
            settings.keep(&stored, &self.keep);
        }
        Ok(())
    }
}
