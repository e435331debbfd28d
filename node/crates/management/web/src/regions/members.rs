//! The members of a region as table rows, and which failures would stop writes.

use api::resources::status::{MemberSummary, Region, Status};
use health::cluster::Member;
use maud::{Html, html};

use super::labels;
use crate::ui;

/// A row for each named member. `cells` renders the columns after the name and the state.
pub(super) fn rows(region: &Region, cells: impl Fn(&MemberSummary, Option<&Member>) -> Html) -> Html {
    html! {
        @for member in region.named_members() {
            @let details = region.details_of(member);
            tr.member-row id={ "member-" (member.name) } {
                td.region-name {
                    a href={ (labels::url(region)) "#member-" (member.name) } { (member.name) }
                    @if let Some(details) = details { span.sub { (describe_role(details)) } }
                }
                td.region-state {
                    (labels::member_badges(member))
                    @if let Some(since) = labels::member_since(member) { span.sub { (since) } }
                }
                (cells(member, details))
            }
        }
    }
}

/// For example "voter, zone a".
fn describe_role(member: &Member) -> String {
    let role = if member.votes { "voter" } else { "learner" };
    member.zone.as_ref().map_or_else(|| role.to_owned(), |zone| format!("{role}, zone {zone}"))
}

/// Empty if no region has named members, and for a viewer who may not see figures.
pub(super) fn fault_tolerance(status: &Status) -> Html {
    let Some(cluster) = status.figures.as_ref().filter(|_| status.has_named_members()) else { return html! {} };
    let tolerance = &cluster.fault_tolerance;
    let description = format!("Voters up: {} of {}. Writes need a majority.", tolerance.voters_up, tolerance.voters);
    ui::card_with("Fault tolerance", &description, html! {}, html! { p { (ui::sentence(&tolerance.summary)) } })
}
