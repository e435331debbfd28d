//! Finds every stored image that the names of a report identify: by the digest of a manifest or a config, or by a
//! repository and a tag. An image too many is harmless, so every doubt counts as a match.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use domain::reference::image_name;
use domain::{Digest, Reference, RepositoryName, Tag};
use state::command::ImageName;

use super::names::{Candidates, Name, Resolver, Scope};
use crate::types::ImageNames;
use crate::{Context, Error};

/// The names of each kind in a response.
const LISTED_MAX: usize = 1_000;
/// The pairs of a name and an image or a repository that one report may cause to be examined.
const STEPS_MAX: usize = 3_000_000;

/// What becomes of the names of a report.
#[derive(Default)]
pub(super) struct Matches {
    /// The new list, with the positions of the names that lead to each entry.
    pub(super) listed: HashMap<ImageName, Vec<usize>>,
    pub(super) protected: ImageNames,
    pub(super) trashed: ImageNames,
    pub(super) not_found: ImageNames,
    /// A part of `not_found`: the digests that an import can still bring.
    pub(super) awaited: ImageNames,
    pub(super) skipped: ImageNames,
    pub(super) invalid: ImageNames,
    /// Repositories that the report names without a tag or a digest.
    pub(super) whole: BTreeSet<RepositoryName>,
    /// Repositories that the report still names, but that the caller may no longer report.
    pub(super) denied: BTreeSet<RepositoryName>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Live,
    Trashed,
    Missing,
}

struct Matcher<'a> {
    context: &'a Context,
    scope: &'a Scope,
    resolver: Resolver<'a>,
    /// The reporter's list so far.
    stored: &'a HashSet<&'a ImageName>,
    matches: Matches,
    /// What `not_found` names without being in the list.
    unknown: HashSet<ImageName>,
    steps: usize,
}

pub(super) fn find(
    context: &Context,
    texts: &[String],
    hosts: &[String],
    stored: &HashSet<&ImageName>,
) -> Result<Matches, Error> {
    let scope = &Scope::read(context, stored.iter().map(|(repository, _)| repository).collect())?;
    let resolver = Resolver::new(context, scope, hosts)?;
    let mut matcher =
        Matcher { context, scope, resolver, stored, matches: Matches::default(), unknown: HashSet::new(), steps: 0 };
    let mut names = BTreeMap::new();
    for (position, text) in texts.iter().enumerate() {
        match Name::parse(text) {
            Some(name) => _ = names.insert(position, name),
            None => note(&mut matcher.matches.invalid, text),
        }
    }
    let by_digest = matcher.find_digests(&names)?;
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    names.iter().for_each(|(position, name)| groups.entry(name.repository).or_default().push(*position));
    for (repository, positions) in groups {
        let mut candidates = matcher.resolver.resolve(repository)?;
        matcher.count_steps(candidates.similar.len())?;
        if candidates.is_foreign {
            // The digests of a name show where a mirror rule leads, however it changes the path.
            let hits = positions.iter().filter_map(|position| by_digest.get(position)).flatten();
            candidates.similar.extend(hits.map(|(repository, _)| repository.clone()));
        }
        for position in positions {
            let hits = by_digest.get(&position).map_or(&[][..], Vec::as_slice);
            if !matcher.add_name(position, &names[&position], &candidates, hits)? {
                note(&mut matcher.matches.skipped, &texts[position]);
            }
        }
    }
    Ok(matcher.matches)
}

impl Matcher<'_> {
    /// The manifests that the digest of each name identifies, by the name's position.
    fn find_digests(&mut self, names: &BTreeMap<usize, Name<'_>>) -> Result<HashMap<usize, Vec<ImageName>>, Error> {
        let view = self.context.view();
        // Every short digest has its first four bytes.
        let mut by_start = HashMap::<Vec<u8>, Vec<usize>>::new();
        let mut has_blobs = false;
        for (position, name) in names {
            let start = match (&name.digest, &name.short) {
                (Some(digest), _) => digest.raw().to_vec(),
                (None, Some(short)) => short.key_prefix().split_off(1),
                (None, None) => continue,
            };
            has_blobs = has_blobs || !view.blobs_with_digest_prefix(&start)?.is_empty();
            by_start.entry(start[..4].to_vec()).or_default().push(*position);
        }
        let positions = |digest: Digest| {
            let candidates = by_start.get(&digest.raw()[..4]).into_iter().flatten();
            candidates.filter(move |position| names[*position].has_digest(&digest))
        };
        let is_wanted = |digest: &Digest| positions(*digest).next().is_some();
        let mut hits = HashMap::<usize, Vec<ImageName>>::new();
        let scope = self.scope;
        for repository in scope.repositories.iter().filter(|_| !by_start.is_empty()) {
            let manifests = view.select_manifests(repository, &is_wanted)?.into_iter().map(|digest| (digest, digest));
            let by_config = if has_blobs { view.select_by_config(repository, &is_wanted)? } else { Vec::new() };
            for (named, manifest) in manifests.chain(by_config) {
                for position in positions(named) {
                    self.count_steps(1)?;
                    hits.entry(*position).or_default().push((repository.clone(), Reference::Digest(manifest)));
                }
            }
        }
        Ok(hits)
    }

    /// Returns false if the name means nothing here. `hits` are the manifests that its digest identifies.
    fn add_name(
        &mut self,
        position: usize,
        name: &Name<'_>,
        candidates: &Candidates,
        hits: &[ImageName],
    ) -> Result<bool, Error> {
        let view = self.context.view();
        let is_unspecific = name.tag.is_none() && name.digest.is_none() && name.short.is_none();
        let tag = name.tag.clone().or_else(|| Tag::parse("latest").ok().filter(|_| is_unspecific)).map(Reference::Tag);
        let mut images = hits.to_vec();
        for repository in candidates.expected.union(&candidates.similar) {
            images.extend(tag.clone().map(|tag| (repository.clone(), tag)));
            // `docker ps` prints only the repository of a container that was started by digest.
            if is_unspecific && !self.scope.denied.contains(repository) {
                let manifests = view.select_manifests(repository, &|_| true)?;
                self.matches.whole.extend((!manifests.is_empty()).then(|| repository.clone()));
                images.extend(manifests.into_iter().map(|digest| (repository.clone(), Reference::Digest(digest))));
            }
        }
        let mut is_known = false;
        for image in images {
            is_known |= self.add(position, image, false)?;
        }
        // A runtime can report the digest of a config under a repository's name.
        let is_config = name
            .digest
            .is_some_and(|digest| !hits.is_empty() && hits.iter().all(|(_, hit)| *hit != Reference::Digest(digest)));
        let digest = name.digest.filter(|_| !is_config).map(Reference::Digest);
        for reference in tag.into_iter().chain(digest) {
            for repository in &candidates.expected {
                is_known |= self.add(position, (repository.clone(), reference.clone()), true)?;
            }
            if let Some(own) = candidates.own.as_ref().filter(|own| !is_known && !candidates.expected.contains(own))
                && self.unknown.insert((own.clone(), reference.clone()))
            {
                note(&mut self.matches.not_found, &image_name(own.as_str(), &reference.to_string()));
            }
        }
        Ok(is_known || candidates.own.is_some())
    }

    /// Lists an image if it is stored or `is_expected`. Returns true if the report accounts for it.
    fn add(&mut self, position: usize, image: ImageName, is_expected: bool) -> Result<bool, Error> {
        self.count_steps(1)?;
        if self.scope.denied.contains(&image.0) {
            // The caller learns nothing new about a repository that it has lost.
            let is_named = is_expected || self.stored.contains(&image);
            self.matches.denied.extend(is_named.then_some(image.0));
            return Ok(is_named);
        }
        if let Some(positions) = self.matches.listed.get_mut(&image) {
            positions.push(position);
            return Ok(true);
        }
        let text = image_name(image.0.as_str(), &image.1.to_string());
        match self.presence(&image)? {
            Presence::Live => note(&mut self.matches.protected, &text),
            Presence::Trashed => note(&mut self.matches.trashed, &text),
            Presence::Missing if is_expected => {
                note(&mut self.matches.not_found, &text);
                if matches!(image.1, Reference::Digest(_)) && self.resolver.is_awaited(&image.0) {
                    note(&mut self.matches.awaited, &text);
                }
            }
            Presence::Missing => return Ok(false),
        }
        self.matches.listed.insert(image, vec![position]);
        Ok(true)
    }

    /// The trash counts only if the caller may see all of it.
    fn presence(&self, (repository, reference): &ImageName) -> Result<Presence, Error> {
        let view = self.context.view();
        if view.contains(repository, reference)? {
            return Ok(Presence::Live);
        }
        let is_trashed = match reference {
            Reference::Tag(tag) => view.trashed_tag(repository, tag)?.is_some(),
            Reference::Digest(digest) => view.is_in_trash(repository, digest)?,
        };
        let is_visible = is_trashed && self.context.visibility().trash_start(view, repository)?.is_none();
        Ok(if is_visible { Presence::Trashed } else { Presence::Missing })
    }

    fn count_steps(&mut self, steps: usize) -> Result<(), Error> {
        self.steps += steps;
        if self.steps > STEPS_MAX {
            return Err(Error::invalid(
                format!("the names of the report could mean more than {STEPS_MAX} images"),
                "split it between several reporters, and pass each address of this registry with --host",
            ));
        }
        Ok(())
    }
}

pub(super) fn note(names: &mut ImageNames, name: &str) {
    names.count += 1;
    if names.names.len() < LISTED_MAX {
        names.names.push(format!("{name:.500}"));
    }
}
