//! One level of the prefix tree, with sizes and quotas.

use std::collections::HashMap;

use boxed::boxed;
use itertools::Itertools as _;
use proto::admin::{PrefixUsage, ShowUsageRequest, ShowUsageResponse};

use super::page::{Page, PageRequest, SortKey, check_choice, parse_prefix};
use super::query::{self, quota_usage};
use crate::local::inventory_index::index::Repository;
use crate::local::inventory_index::sizes::Sizer;
use crate::{Context, Error};

#[boxed]
pub async fn usage(context: &Context, request: ShowUsageRequest) -> Result<ShowUsageResponse, Error> {
    check_choice("sort", &request.sort, &["name", "size"])?;
    let (prefix, is_by_size) = (parse_prefix(&request.prefix)?, request.sort == "size");
    let page = PageRequest::parse(&request.after, request.limit)?;
    let access = context.services().metadata.access()?;
    let stand_ins = if context.visibility().is_all() { context.services().availability.held() } else { Vec::new() };
    query::run(context, move |view, index, visibility| {
        let mut sizer = Sizer::new(&index, visibility);
        let below = index.repositories(visibility, &prefix).filter(|(name, _)| name.len() > prefix.len());
        let branches = below.chunk_by(|(name, _)| branch(&prefix, name));
        let Page { items, total, next } = page.select(branches.into_iter().map(|(branch, members)| {
            let bytes = if is_by_size { sizer.measure(members.map(|(_, entry)| entry)).0.bytes } else { 0 };
            (SortKey(u64::MAX - bytes, branch, &[]), ())
        }));
        let quotas: HashMap<_, _> = view.quotas()?.into_iter().collect();
        let mut trash = HashMap::<String, u64>::new();
        for (name, usage) in visibility.trash_usage_under(view, &prefix)? {
            for above in policy::ancestors(name.as_str()) {
                *trash.entry(above.to_owned()).or_default() += usage.bytes;
            }
        }
        let mut describe = |prefix| PrefixUsage {
            quotas: quotas.get::<str>(prefix).map(|row| quota_usage(visibility, prefix, row)).unwrap_or_default(),
            public: access.is_public(prefix),
            trash_bytes: trash.get::<str>(prefix).copied().unwrap_or(0),
            ..measure(&mut sizer, prefix, index.repositories(visibility, prefix))
        };
        let mut items: Vec<_> = items.into_iter().map(|(key, ())| describe(key.1)).collect();
        let mut summary = Some(describe(&prefix));
        for usage in items.iter_mut().chain(&mut summary).filter(|usage| visibility.covers(&usage.prefix)) {
            usage.quota_bytes += view.team_trash_bytes(&usage.prefix)?;
            usage.deleted_bytes = view.deleted_bytes(&usage.prefix)?;
        }
        Ok(ShowUsageResponse { revision: view.revision().0, summary, items, total, next, stand_ins })
    })
    .await
}

/// The start of a name, up to one level below `prefix`.
fn branch<'a>(prefix: &str, name: &'a str) -> &'a str {
    let start = prefix.len() + 1;
    name.bytes().skip(start).position(|byte| byte == b'/').map_or(name, |end| &name[..start + end])
}

fn measure<'a>(
    sizer: &mut Sizer<'a>,
    prefix: &str,
    members: impl Iterator<Item = (&'a str, &'a Repository)>,
) -> PrefixUsage {
    let mut usage = PrefixUsage { prefix: prefix.to_owned(), ..PrefixUsage::default() };
    let (size, quota_bytes) = sizer.measure(members.map(|(name, entry)| {
        usage.is_repository |= name.len() == prefix.len();
        usage.has_children |= name.len() > prefix.len();
        usage.repositories += 1;
        usage.tags += entry.tags.len() as u64;
        usage.manifests += entry.manifests.len() as u64;
        usage.pushed_at_ms = usage.pushed_at_ms.max(entry.pushed_at_ms());
        entry
    }));
    PrefixUsage { size: Some(size), quota_bytes, ..usage }
}
