//! What a page handler returns. The layout turns it into a document.

use maud::{Html, ToHtml};

/// The navigation entry that a page belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Nav {
    Regions,
    Repositories,
    Namespaces,
    Deployed,
    Pulls,
    Trash,
    Account,
    Policies,
    People,
    SupplyChain,
    Webhooks,
    Registries,
    Audit,
    RegionSettings,
    #[default]
    None,
}

#[derive(Default)]
pub(crate) struct Page {
    pub(crate) nav: Nav,
    pub(crate) status: http::StatusCode,
    pub(crate) title: String,
    pub(crate) heading: Option<Html>,
    pub(crate) subtitle: Option<Html>,
    pub(crate) actions: Option<Html>,
    /// The pages above this one, as label and URL.
    pub(crate) crumbs: Vec<(String, String)>,
    /// This page in the breadcrumbs, if the title would repeat them.
    pub(crate) last_crumb: Option<String>,
    pub(crate) body: Html,
    pub(crate) is_live: bool,
    /// False for a page that explains unreachable regions itself.
    pub(crate) has_outage_notice: bool,
}

impl Page {
    pub(crate) fn new(nav: Nav, title: impl Into<String>, body: Html) -> Page {
        Page { nav, title: title.into(), body, is_live: true, has_outage_notice: true, ..Page::default() }
    }

    /// Sets the main heading, if it differs from the title.
    pub(crate) fn heading(self, heading: Html) -> Page {
        Page { heading: Some(heading), ..self }
    }

    pub(crate) fn subtitle(self, subtitle: impl ToHtml) -> Page {
        Page { subtitle: Some(subtitle.to_html()), ..self }
    }

    /// Sets the buttons next to the heading.
    pub(crate) fn actions(self, actions: Html) -> Page {
        Page { actions: Some(actions), ..self }
    }

    pub(crate) fn crumb(mut self, label: &str, href: &str) -> Page {
        self.crumbs.push((label.to_owned(), href.to_owned()));
        self
    }

    /// Keeps the content as it was loaded. The page still says when its node stops responding.
    pub(crate) fn without_updates(self) -> Page {
        Page { is_live: false, ..self }
    }
}
