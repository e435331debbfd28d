//! The `tags` commands. `tags history` lists the digests that a tag has pointed to, and `tags rollback` restores one.

mod copy;
mod list;

use clap::{Args, Subcommand};
use domain::{RepositoryName, Tag};
use proto::admin::{RollbackTagRequest, RollbackTagResponse, TagHistoryRequest, TagMove};

use super::delete;
use crate::output::{Cell, Json, Style, units};
use crate::value_parsers::tagged_image;
use crate::{Client, CommonArgs, Failure, READ, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum TagsCommand {
    /// List the tags of a repository
    List(list::TagsList),
    /// Show the manifests that a tag has pointed to, newest first
    History(TagsHistory),
    /// Point a tag back to an earlier manifest
    Rollback(TagsRollback),
    /// Give an image another tag, or promote it to another repository
    Copy(copy::TagsCopy),
    /// Delete tags
    Delete(delete::TagsArgs),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli tags history team/api:latest
  cluster-cli tags history team/api:latest --limit 1 --json

Deleted tags also have a history.")]
pub(crate) struct TagsHistory {
    /// The repository and the tag
    #[arg(value_name = "REPOSITORY:TAG", value_parser = tagged_image)]
    image: (RepositoryName, Tag),
    /// Maximum number of entries to show
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli tags rollback team/api:latest                 restore the previous manifest; run again to undo
  cluster-cli tags rollback team/api:latest --to 128417     restore the tag as of revision 128417

A rollback is an ordinary tag update. It fails if the tag is immutable or is updated concurrently.")]
pub(crate) struct TagsRollback {
    /// The repository and the tag
    #[arg(value_name = "REPOSITORY:TAG", value_parser = tagged_image)]
    image: (RepositoryName, Tag),
    /// Restore the tag as of this revision. Default: restore its previous manifest
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    /// Show what would change, without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn run(command: TagsCommand) -> Result<(), Failure> {
    match command {
        TagsCommand::Delete(options) => delete::tags(options).await,
        TagsCommand::Copy(options) => copy::copy(options).await,
        TagsCommand::List(options) => list::list(options).await,
        TagsCommand::History(options) => history(options).await,
        TagsCommand::Rollback(options) => rollback(options).await,
    }
}

async fn history(TagsHistory { image, limit, common }: TagsHistory) -> Result<(), Failure> {
    let (repository, tag) = image;
    let request = TagHistoryRequest { repository: repository.to_string(), tag: tag.to_string(), limit };
    let moves = common.endpoints.call(READ, &request, Client::tag_history).await?.moves;
    let to_json = |entry| Json::of(entry).null_if_default(&["digest"]);
    common.output.print_each(moves.iter().map(to_json), |colour| history_table(&moves, colour))
}

async fn rollback(
    TagsRollback { image, to, dry_run, common: CommonArgs { endpoints, output } }: TagsRollback,
) -> Result<(), Failure> {
    let (repository, tag) = image;
    let request = RollbackTagRequest { repository: repository.to_string(), tag: tag.to_string(), to };
    let result = if dry_run {
        endpoints.call(super::listing::QUERY, &request, Client::preview_rollback).await?
    } else {
        endpoints.call(WRITE, &request, Client::rollback_tag).await?
    };
    let json = Json::of(&result).null_if_default(&["from"]);
    let describe = if dry_run { describe_dry_run } else { describe_rollback };
    output.print(&json, |_| format!("{repository}:{tag}: {}\n", describe(&result)))
}

fn describe_dry_run(RollbackTagResponse { from, to, .. }: &RollbackTagResponse) -> String {
    match from.as_str() {
        "" => format!("the deleted tag would be restored to {to}"),
        from if from == to => format!("already points to {to}"),
        from => format!("would be rolled back from {from} to {to}"),
    }
}

fn describe_rollback(RollbackTagResponse { revision, from, to }: &RollbackTagResponse) -> String {
    let revision = units::thousands(*revision);
    match from.as_str() {
        "" => format!("deleted tag restored to {to} at revision {revision}"),
        from if from == to => format!("already points to {to}, since revision {revision}"),
        from => format!("rolled back from {from} to {to} at revision {revision}"),
    }
}

fn history_table(moves: &[TagMove], colour: bool) -> String {
    let row = |change: &TagMove| {
        let TagMove { revision, digest, stored, at_ms, actor, actor_type, region, .. } = change;
        let digest = match (digest.as_str(), stored) {
            ("", _) => Cell::styled("deleted", Style::Dim),
            (digest, true) => digest.into(),
            (digest, false) => Cell::styled(format!("{digest} (manifest deleted)"), Style::Dim),
        };
        // Omit thousands separators, so that the revision can be pasted into `--to`.
        let revision = Cell::number(revision.to_string());
        let actor = domain::actor::label(actor, actor_type);
        let cells = vec![revision, units::timestamp(*at_ms).into(), actor.into(), region.clone().into(), digest];
        (cells, super::listing::block_note(&change.blocked, change.partly_blocked))
    };
    let heading = ["REVISION", "TIME", "ACTOR", "REGION", "DIGEST"];
    super::listing::table_with_notes("The tag has no history.", &heading, moves.iter().map(row), colour)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn history_marks_deleted_tags_and_manifests() {
        let step = |revision, digest: Option<&str>, stored| TagMove {
            revision,
            digest: digest.unwrap_or_default().to_owned(),
            stored,
            at_ms: 1_763_757_296_000,
            actor: "anonymous".to_owned(),
            actor_type: String::new(),
            region: "paris".to_owned(),
            ..Default::default()
        };
        let moves = [step(12, Some("sha256:ab"), true), step(9, None, false), step(3, Some("sha256:cd"), false)];
        let expected = "
  REVISION  TIME                 ACTOR      REGION  DIGEST
        12  2025-11-21 20:34:56  anonymous  paris   sha256:ab
         9  2025-11-21 20:34:56  anonymous  paris   deleted
         3  2025-11-21 20:34:56  anonymous  paris   sha256:cd (manifest deleted)
";
        assert_eq!(String::from("\n") + &history_table(&moves, false), expected);
    }

    #[test]
    fn rollback_reports_old_and_new_digest() {
        let render = |from: Option<&str>| {
            describe_rollback(&RollbackTagResponse {
                revision: 1234,
                from: from.unwrap_or_default().to_owned(),
                to: "b".to_owned(),
            })
        };
        assert_eq!(render(Some("a")), "rolled back from a to b at revision 1,234");
        assert_eq!(render(Some("b")), "already points to b, since revision 1,234");
        assert_eq!(render(None), "deleted tag restored to b at revision 1,234");
    }
}
