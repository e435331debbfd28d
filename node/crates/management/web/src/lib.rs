//! Layer 10: the web console at `/console`.
//!
//! Pages are rendered on the node, from its local state. They read and change things only through the resource
//! functions of the `api` crate, which authorize the viewer. Everything that a browser loads is in `assets/`.
//!
//! Each module depends only on modules listed below it:
//!
//! ```text
//! router                         the route table, and the checks that all routes share
//! namespace, deployed            the pages on which a team runs its namespace; deployed images
//! administration                 policies, people, gates, blocks, webhooks, the audit log and the trash
//! regions, repositories, login   the other pages
//! short_link                     leads from an image's name to its page
//! pulls, refusals                who pulled what; refused pushes and pulls, on several pages
//! action, live                   form, dry run and confirmation; live updates
//! layout                         the frame around a page
//! error_page, outage, form       errors; unreachable regions; form fields
//! ui, route, assets              components; an entry of the route table; stylesheet, script and images
//! page, request, response        what handlers take and return
//! params                         query strings and form bodies
//! ```

mod action;
mod administration;
mod assets;
mod deployed;
mod error_page;
mod form;
mod layout;
mod live;
mod login;
mod namespace;
mod outage;
mod page;
mod params;
mod pulls;
mod refusals;
mod regions;
mod repositories;
mod request;
mod response;
mod route;
mod router;
mod short_link;
mod ui;

pub use router::{Console, failure_page};
pub use short_link::is_short_link;

// The types that most modules share. They import them from the crate root.
use crate::action::{Form, Outcome};
use crate::form::Field;
use crate::page::{Nav, Page};
use crate::params::Params;
use crate::request::PageRequest;
use crate::route::Route;
use crate::ui::{Icon, NamespaceTab, Tone};
