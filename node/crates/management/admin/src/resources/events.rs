//! The event feed, oldest event first.

use boxed::boxed;
use consensus::ReadConsistency;
use domain::event::Kind;
use domain::{ClusterId, RepositoryName, Revision};
use events::{FeedError, FeedStart, Notice};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use state::rows::EventData;

use crate::resources::paging::page_size;
use crate::{Context, Error, Page};

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct ListEvents {
    /// Only events of the repositories under this prefix.
    pub prefix: Option<String>,
    /// Only these kinds. May be repeated.
    #[serde(default)]
    #[schemars(extend("items" = kind_schema()))]
    pub kind: Vec<String>,
    /// Start at this revision, unless `after` is given.
    pub from: Option<u64>,
    /// The `next` of the previous page, or the id of the last event that was seen.
    pub after: Option<String>,
    pub limit: Option<u32>,
}

/// An event as in the feed at `/v2/_events`. Further fields, such as `repository` and `tag`, depend on its kind.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    pub id: String,
    pub kind: String,
    pub revision: u64,
    #[serde(flatten)]
    pub fields: Map<String, Value>,
}

pub(super) fn kind_schema() -> Value {
    json!({ "type": "string", "enum": Vec::from_iter(Kind::ALL.iter().map(|kind| kind.name())) })
}

fn describe(context: &Context, notice: &Notice, cluster: ClusterId) -> Result<Event, Error> {
    let shown = if context.visibility().hides_accounts() { notice.without_account() } else { notice.clone() };
    let mut event: Event = serde_json::from_value(shown.to_json(cluster)).map_err(Error::internal)?;
    let mount = notice.fact().filter(|event| event.kind == Kind::BlobMounted);
    if mount.is_some_and(|mount| context.visible_repository(&mount.name).is_err()) {
        event.fields.remove("from");
    }
    Ok(event)
}

/// Reads until the page is full, because a cursor at a hidden event would reveal it. The feed's retention bounds the
/// work.
#[boxed]
pub async fn list(context: &Context, input: ListEvents) -> Result<Page<Event>, Error> {
    let (feed, visibility) = (context.services().events.feed(), context.visibility());
    // A client that may pull nothing must not be able to make the node read the whole feed.
    if visibility.prefixes_within("").is_empty() {
        return Ok(Page { items: Vec::new(), next: None });
    }
    let is_wanted = |event: &EventData| {
        event.is_under(input.prefix.as_deref().unwrap_or_default())
            && (input.kind.is_empty() || input.kind.iter().any(|kind| kind == event.kind.name()))
    };
    let is_visible = |notice: &Notice| {
        let Some(event) = notice.fact() else { return true };
        let repository = event.repository.as_ref().map_or("", RepositoryName::as_str);
        visibility.covers(notice.restricted_to().unwrap_or(repository))
    };
    // Later events may postdate a revocation of the caller's permissions.
    let is_in_view = |notice: &Notice| notice.position().revision <= context.view().revision();
    let first = input.from.map_or(FeedStart::Oldest, |revision| FeedStart::From(Revision(revision)));
    let mut start = input.after.clone().filter(|id| !id.is_empty()).map_or(first, FeedStart::After);
    let mut found = Vec::new();
    while found.len() <= page_size(input.limit) {
        let mut page = feed.page(&start, ReadConsistency::Local).await.map_err(|error| match error {
            FeedError::InvalidId(_) => Error::not_found("`after` is not an event of this cluster", "start without it"),
            FeedError::Read(error) => error.into(),
        })?;
        let has_more = page.has_more && page.notices.last().is_some_and(is_in_view);
        page.notices.retain(|notice| is_visible(notice) && is_in_view(notice) && notice.fact().is_none_or(is_wanted));
        found.append(&mut page.notices);
        if !has_more {
            break;
        }
        start = FeedStart::After(page.next);
    }
    let page = Page::of(found, None, input.limit, |notice| notice.id(feed.cluster()));
    page.try_map(|notice| describe(context, &notice, feed.cluster()))
}
