//! The input of a deletion, a restore or a purge.

use domain::{Digest, Reference, Revision};
use health::images::image_name;
use itertools::Itertools;
use state::command::TrashChange;
use state::rows::TrashAction;

use super::wording::Target;
use crate::parse::{parse_repository, parse_tag};
use crate::{CliCommand, Error, Visibility};

/// Tags in one deletion.
pub const TAGS_MAX: usize = 100;

pub struct TrashRequest {
    pub repository: String,
    pub scope: Scope,
    /// Also deletes deployed images.
    pub is_forced: bool,
}

/// A reference is a tag or a digest. Without one, a restore or purge covers the whole repository.
pub enum Scope {
    Repository,
    Image(String),
    /// Unlike [`Scope::Tags`], this has the version of the tag.
    Tag(String),
    Tags(Vec<String>),
    /// A dry run assumes that the `earlier` repositories have been restored first.
    Restore {
        reference: Option<String>,
        since: Option<u64>,
        earlier: Vec<String>,
    },
    Purge(Option<String>),
}

impl Scope {
    pub fn of(self, repository: String) -> TrashRequest {
        TrashRequest { repository, scope: self, is_forced: false }
    }
}

impl TrashRequest {
    pub fn forced(self, is_forced: bool) -> TrashRequest {
        TrashRequest { is_forced, ..self }
    }

    pub(super) fn target(&self) -> Result<(Target, TrashChange), Error> {
        let (action, reference, since) = match &self.scope {
            Scope::Repository => (TrashAction::Delete, None, None),
            Scope::Image(reference) => (TrashAction::Delete, Some(reference.as_str()), None),
            Scope::Tag(tag) => return self.tags(std::slice::from_ref(tag)),
            Scope::Tags(tags) => return self.tags(tags),
            Scope::Restore { reference, since, .. } => (TrashAction::Restore, reference.as_deref(), *since),
            Scope::Purge(reference) => (TrashAction::Purge, reference.as_deref(), None),
        };
        let target = parse_target(action, &self.repository, reference)?;
        let change = target.change(since.map(Revision));
        Ok((target, change))
    }

    fn tags(&self, tags: &[String]) -> Result<(Target, TrashChange), Error> {
        if !(1..=TAGS_MAX).contains(&tags.len()) {
            let message = format!("cannot delete {} tags in one request", tags.len());
            return Err(Error::invalid(message, "name between 1 and 100 tags"));
        }
        let tags: Vec<_> = tags.iter().unique().map(|tag| parse_tag(tag)).try_collect()?;
        let target = Target { tags: tags.clone(), ..parse_target(TrashAction::Delete, &self.repository, None)? };
        let change = TrashChange::DeleteTags { repository: target.repository.clone(), tags };
        Ok((target, change))
    }

    pub(super) fn command(&self) -> CliCommand {
        let on = |name, reference: Option<&String>| {
            CliCommand::new(name).arg(image_name(&self.repository, reference.map_or("", String::as_str)))
        };
        match &self.scope {
            Scope::Repository => on("repo delete", None).flag("--yes"),
            Scope::Image(reference) => on("image delete", Some(reference)).flag("--yes"),
            Scope::Tag(tag) => on("tags delete", None).arg(tag),
            Scope::Tags(tags) => tags.iter().fold(on("tags delete", None), CliCommand::arg),
            Scope::Restore { reference, since, .. } => {
                on("trash restore", reference.as_ref()).options("--since", since)
            }
            Scope::Purge(reference) => on("trash purge", reference.as_ref()).flag("--yes"),
        }
    }
}

pub(super) fn parse_target(action: TrashAction, repository: &str, reference: Option<&str>) -> Result<Target, Error> {
    let reference = match reference {
        Some(text) if text.contains(':') => {
            Some(Reference::Digest(Digest::parse(text).map_err(|error| Error::invalid(error, "use the full digest"))?))
        }
        Some(text) => Some(Reference::Tag(parse_tag(text)?)),
        None => None,
    };
    let repository = parse_repository(repository)?;
    Ok(Target { action, repository, reference, tags: Vec::new(), visibility: Visibility::none() })
}
