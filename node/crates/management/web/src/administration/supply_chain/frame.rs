//! The tabs that these pages share.

use maud::{Html, html};

use crate::{Nav, Page, PageRequest, ui};

pub(super) const GATES: &str = "/console/admin/gates";
pub(super) const SIGNERS: &str = "/console/admin/signers";
pub(super) const OVERRIDES: &str = "/console/admin/overrides";
pub(super) const SCANNING: &str = "/console/admin/scanning";
pub(super) const BLOCKS: &str = "/console/admin/blocks";

/// `filter` labels the search box of a list.
pub(super) fn page(request: &PageRequest, title: &str, filter: Option<&str>, body: Html) -> Page {
    let tabs =
        [("Gates", GATES), ("Signers", SIGNERS), ("Overrides", OVERRIDES), ("Scanning", SCANNING), ("Blocks", BLOCKS)];
    let body = html! {
        div.list-controls {
            (ui::tabs("Supply chain", tabs.map(|(label, path)| (label, path.to_owned(), request.path == path))))
            @if let Some(filter) = filter { (ui::search(request, "q", filter)) }
        }
        (body)
    };
    Page::new(Nav::SupplyChain, title, body)
}
