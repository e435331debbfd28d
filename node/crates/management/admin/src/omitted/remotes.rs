//! The omitted settings of upstreams, imports and mirrors.

use policy::omitted::{Keep as _, contains, drop_if};
use state::rows::RemoteKind;

use super::Complete;
use super::connection::{self, has_login, has_new_address};
use crate::registries::remotes::{imports, mirrors, stored, upstreams};
use crate::types::{AddMirrorRequest, AddUpstreamRequest, ImportSettings, RemoteConnection, StartImportRequest};
use crate::{Context, Error};

/// These say how to read one source, or trust it to delete and overwrite. Filters and names are not among them, because
/// an import without them would copy more, or to other repositories.
const OF_IMPORT_SOURCE: &[&str] =
    &["base", "restore", "no-tags", "gitlab-api", "gitlab-path", "link-existing", "prune", "prune-max", "overwrite"];

/// Returns true if the address is new.
fn complete_connection(
    context: &Context,
    (kind, name): (RemoteKind, &str),
    given: &mut Option<RemoteConnection>,
    names: &[String],
) -> Result<bool, Error> {
    let stored = stored::read_without_lost_secrets(context.services(), context.view(), kind, name);
    let Some(stored) = stored.filter(|_| !names.is_empty()) else { return Ok(false) };
    let is_new = has_new_address(given.as_ref(), &stored);
    *given = connection::complete(given.take(), &stored, names)?;
    Ok(is_new)
}

impl Complete for AddUpstreamRequest {
    fn complete(&mut self, context: &Context) -> Result<(), Error> {
        let stored = upstreams::stored(context, &self.name)?.and_then(|status| status.settings);
        let Some(stored) = stored.filter(|_| self.replace) else { return Ok(()) };
        let mut names = self.keep.clone();
        let is_new = complete_connection(context, (RemoteKind::Upstream, &self.name), &mut self.connection, &names)?;
        drop_if(is_new, &mut names, &["unverified-ranges"]);
        let settings = self.settings.get_or_insert_default();
        settings.keep(&stored, &names);
        if settings.prefix.is_empty() {
            settings.prefix = stored.prefix;
        }
        Ok(())
    }
}

impl Complete for AddMirrorRequest {
    fn complete(&mut self, context: &Context) -> Result<(), Error> {
        let stored = mirrors::find(context, &self.name)?.and_then(|status| status.settings);
        let Some(stored) = stored.filter(|_| self.replace) else { return Ok(()) };
        complete_connection(context, (RemoteKind::Mirror, &self.name), &mut self.connection, &self.keep)?;
        self.settings.get_or_insert_default().keep(&stored, &self.keep);
        Ok(())
    }
}

/// Without `replace`, the command may repeat itself. It then keeps the connection, and must name the same settings.
impl Complete for StartImportRequest {
    fn complete(&mut self, context: &Context) -> Result<(), Error> {
        let status = imports::find(context, &self.name)?.filter(|status| status.state != "finished");
        let Some(stored) = status.and_then(|status| status.settings) else { return Ok(()) };
        let has_new_login = self.connection.as_ref().is_some_and(has_login);
        let is_new = complete_connection(context, (RemoteKind::Import, &self.name), &mut self.connection, &self.keep)?;
        let settings = self.settings.get_or_insert_default();
        if self.replace {
            complete_import(settings, &stored, self.keep.clone(), is_new);
        }
        let keeps_login = !has_new_login && self.connection.as_ref().is_some_and(has_login);
        if keeps_login && !["", &stored.gitlab_api].contains(&settings.gitlab_api.as_str()) {
            let message = "the stored login is not sent to a new --gitlab-api address";
            return Err(Error::invalid(message, "pass the login again"));
        }
        Ok(())
    }
}

fn complete_import(settings: &mut ImportSettings, stored: &ImportSettings, mut names: Vec<String>, is_new: bool) {
    drop_if(is_new, &mut names, OF_IMPORT_SOURCE);
    drop_if(!settings.repositories.is_empty(), &mut names, &["gitlab-api"]);
    drop_if(!settings.gitlab_api.is_empty(), &mut names, &["repository"]);
    drop_if(settings.gitlab_api.is_empty() && !contains(&names, "gitlab-api"), &mut names, &["gitlab-path"]);
    drop_if(!settings.follow && !contains(&names, "follow"), &mut names, &["site"]);
    settings.keep(stored, &names);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(stored: &ImportSettings, cleared: &[&str], is_new: bool) -> ImportSettings {
        let omitted = ImportSettings::NAMES.iter().filter(|name| !cleared.contains(name));
        let mut settings = ImportSettings::default();
        complete_import(&mut settings, stored, omitted.map(|name| (*name).to_owned()).collect(), is_new);
        settings
    }

    #[test]
    fn new_source_keeps_the_selection_but_not_the_trust() {
        let selection =
            ImportSettings { prefix: "old".into(), include: vec!["team".into()], every_ms: 9, ..Default::default() };
        let stored = ImportSettings {
            bases: vec!["/backup/full".into()],
            gitlab_api: "https://gitlab.test".into(),
            gitlab_path: "team".into(),
            no_tags: true,
            link_existing: true,
            prune: true,
            overwrite: true,
            ..selection.clone()
        };
        assert_eq!(completed(&stored, &[], false), stored);
        assert_eq!(completed(&stored, &[], true), selection);
    }

    #[test]
    fn cleared_setting_takes_along_those_that_need_it() {
        let stored = ImportSettings { follow: true, site: "ship".into(), ..Default::default() };
        assert_eq!(completed(&stored, &["follow"], false), ImportSettings::default());
    }
}
