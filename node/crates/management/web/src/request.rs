//! What a page handler knows about its request.

use std::sync::Arc;

use admin::visibility::Visibility;
use api::resources::short_digest;
use domain::Role;

pub(crate) use crate::params::Params;
use crate::params::encode;

/// Who asks for which page. Unlike a [`PageRequest`], it holds no state open, so a live view can keep it.
#[derive(Clone)]
pub(crate) struct PageTarget {
    pub(crate) backend: Arc<api::Backend>,
    pub(crate) viewer: auth::Viewer,
    pub(crate) address: String,
    pub(crate) origin: String,
    /// The path and the query string.
    pub(crate) url: String,
}

impl PageTarget {
    /// Checks the login again, and opens the newest local state.
    pub(crate) fn open(&self) -> Result<PageRequest, api::Error> {
        let api = api::Context::new(&self.backend, self.viewer.clone(), &self.address)?.with_origin(&self.origin);
        let viewer = api.viewer().clone();
        let (path, query) = self.url.split_once('?').unwrap_or((&self.url, ""));
        let params = Params::parse(query.as_bytes());
        if is_hidden(api.visibility(), &params) {
            api.require_account()?;
        }
        Ok(PageRequest {
            api,
            viewer,
            backend: Arc::clone(&self.backend),
            origin: self.origin.clone(),
            url: self.url.clone(),
            path: path.to_owned(),
            params,
        })
    }
}

/// True if the viewer may see nothing of what the address names, whether or not that exists.
fn is_hidden(visibility: &Visibility, params: &Params) -> bool {
    let mut names = [params.get("repository"), params.get("name")].into_iter().filter(|name| !name.is_empty());
    let prefix = params.get("prefix").trim_end_matches('*').trim_matches('/');
    visibility.prefixes_within(prefix).is_empty() || names.any(|name| !visibility.covers(name))
}

#[derive(Clone)]
pub(crate) struct PageRequest {
    pub(crate) api: api::Context,
    pub(crate) backend: Arc<api::Backend>,
    pub(crate) viewer: auth::Viewer,
    /// The `scheme://host` that the browser dialled.
    pub(crate) origin: String,
    /// The path and the query string.
    pub(crate) url: String,
    pub(crate) path: String,
    /// The entered values of an action, followed by the query string.
    pub(crate) params: Params,
}

impl PageRequest {
    /// A parameter without surrounding whitespace, or an empty string.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.params.get(name)
    }

    pub(crate) fn optional(&self, name: &str) -> Option<String> {
        Some(self.get(name).to_owned()).filter(|value| !value.is_empty())
    }

    /// A field in which the user may have pasted an image's name, without this registry's address.
    pub(crate) fn local_name(&self, field: &str) -> Result<&str, api::Error> {
        api::resources::inventory::local_name(&self.api, self.get(field))
    }

    /// The repository in `field`, and the tag or digest that was pasted with it, or else is in `reference_field`.
    pub(crate) fn image(&self, field: &str, reference_field: &str) -> Result<(String, String), api::Error> {
        let (repository, tag, digest) = domain::image_name::split(self.local_name(field)?);
        Ok((repository.to_owned(), digest.or(tag).unwrap_or(self.get(reference_field)).to_owned()))
    }

    /// This request with complete digests in place of short ones.
    pub(crate) async fn with_complete_digests(mut self) -> Result<PageRequest, api::Error> {
        for name in short_digest::FIELDS {
            if let Some(complete) = short_digest::complete(&self.api, self.get(name), self.get("repository")).await? {
                let pairs =
                    self.params.iter().map(|pair| if pair.0 == name { (name, complete.as_str()) } else { pair });
                self.params = pairs.collect();
            }
        }
        Ok(self)
    }

    pub(crate) fn all(&self, name: &str) -> Vec<String> {
        self.params.all(name)
    }

    pub(crate) fn is_checked(&self, name: &str) -> bool {
        !self.get(name).is_empty()
    }

    /// The registry's address, as it appears in image names.
    pub(crate) fn host(&self) -> &str {
        self.api.host()
    }

    /// Chooses the wording for a preview or for a result.
    pub(crate) fn tense<'a>(&self, preview: &'a str, result: &'a str) -> &'a str {
        if self.api.is_dry_run() { preview } else { result }
    }

    /// Decides only which links to offer. The `api` crate authorizes.
    pub(crate) fn can_view(&self) -> bool {
        self.api.has_role(Role::View)
    }

    /// Decides only which buttons to offer. The `api` crate authorizes.
    pub(crate) fn can_operate(&self) -> bool {
        self.api.has_role(Role::Operate)
    }

    /// True for the namespace's admins and the role `operate`. Decides only which buttons to offer.
    pub(crate) fn can_manage(&self, namespace: &str) -> bool {
        self.can_operate() || self.api.administers(namespace)
    }

    /// This page's URL with one parameter replaced. An empty value removes it.
    pub(crate) fn url_with(&self, name: &str, value: &str) -> String {
        let others = self.params.iter().filter(|(other, _)| *other != name);
        let query = encode(others.chain((!value.is_empty()).then_some((name, value))));
        if query.is_empty() { self.path.clone() } else { format!("{}?{query}", self.path) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_of_something_private_is_hidden_although_something_else_is_public() {
        let visibility = Visibility::under(&["shop/public".to_owned()].into());
        let hides = |query: &str| is_hidden(&visibility, &Params::parse(query.as_bytes()));
        assert_eq!(["repository=shop/api&reference=1", "name=shop", "prefix=payments"].map(hides), [true; 3]);
        assert_eq!(["", "q=api", "prefix=shop/", "name=shop/public/web"].map(hides), [false; 4]);
    }
}
