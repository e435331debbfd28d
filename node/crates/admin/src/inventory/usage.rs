//! One level of the prefix tree, with sizes and quotas.

use std::collections::HashMap;

use proto::admin::{PrefixUsage, ShowUsageRequest, ShowUsageResponse};

use super::page::{Page, PageRequest, SortKey, check_choice, parse_prefix};
use super::query::{self, quota_usage};
use crate::error::Error;
use crate::inventory_index::index::Repository;
use crate::inventory_index::sizes::Sizer;
use crate::phase::Services;
use crate::visibility::Visibility;

/// A repository under the requested prefix.
struct Member<'a> {
    /// The start of its name, up to one level below the prefix.
    branch: &'a str,
    name_bytes: usize,
    entry: &'a Repository,
}

pub async fn usage(
    services: &Services,
    visibility: &Visibility,
    request: ShowUsageRequest,
) -> Result<ShowUsageResponse, Error> {
    check_choice("sort", &request.sort, &["name", "size"])?;
    let (prefix, is_by_size) = (parse_prefix(&request.prefix)?, request.sort == "size");
    let page = PageRequest::parse(&request.after, request.limit)?;
    query::run(services, visibility, move |view, index, visibility| {
        let members = index.repositories(visibility, &prefix);
        let mut members: Vec<_> = members
            .map(|(name, entry)| Member { branch: branch(&prefix, name), name_bytes: name.len(), entry })
            .collect();
        // A branch is not contiguous in name order, where `team-b` is between `team` and `team/api`.
        members.sort_by_key(|member| member.branch);
        let mut sizer = Sizer::new(&index, visibility);
        let branches = members.chunk_by(|a, b| a.branch == b.branch).filter(|members| members[0].branch != prefix);
        let Page { items, total, next } = page.select(branches.map(|members| {
            let bytes = if is_by_size { sizer.measure(members.iter().map(|member| member.entry)).0.bytes } else { 0 };
            (SortKey(u64::MAX - bytes, members[0].branch, &[]), members)
        }));
        let quotas: HashMap<_, _> = view.quotas()?.into_iter().collect();
        let mut describe = |prefix: &str, members| PrefixUsage {
            quotas: quotas.get(prefix).map(|row| quota_usage(visibility, prefix, row)).unwrap_or_default(),
            ..measure(&mut sizer, prefix, members)
        };
        let items = items.into_iter().map(|(key, members)| describe(key.1, members)).collect();
        let summary = Some(describe(&prefix, &members));
        Ok(ShowUsageResponse { revision: view.revision().0, summary, items, total, next })
    })
    .await
}

fn branch<'a>(prefix: &str, name: &'a str) -> &'a str {
    let start = prefix.len() + 1;
    name.bytes().skip(start).position(|byte| byte == b'/').map_or(name, |end| &name[..start + end])
}

fn measure<'a>(sizer: &mut Sizer<'a>, prefix: &str, members: &[Member<'a>]) -> PrefixUsage {
    let mut usage = PrefixUsage { prefix: prefix.to_owned(), ..PrefixUsage::default() };
    let (size, quota_bytes) = sizer.measure(members.iter().map(|Member { name_bytes, entry, .. }| {
        usage.is_repository |= *name_bytes == prefix.len();
        usage.has_children |= *name_bytes > prefix.len();
        usage.repositories += 1;
        usage.tags += entry.tags.len() as u64;
        usage.manifests += entry.manifests.len() as u64;
        usage.pushed_at_ms = usage.pushed_at_ms.max(entry.pushed_at_ms());
        *entry
    }));
    PrefixUsage { size: Some(size), quota_bytes, ..usage }
}
