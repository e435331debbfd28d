//! Tests of format level 13, and the helpers that they share.

mod accounts;
mod eviction;
mod import_order;
mod imports;
mod mirrors;
mod schema1;
mod upstreams;

use domain::event::{Kind, Position};

use super::fixture::{Fixture, child, put, repo};
use crate::command::{Command, Ingest, ManifestChild, PutManifest, RemoteChange};
use crate::outcome::{Outcome, Refusal, RemoteRefusal};
use crate::rows::Upstream;
use crate::view::invariants;

fn add_upstream(name: &str, prefix: &str) -> RemoteChange {
    RemoteChange::SetUpstream(Box::new(Upstream { name: name.into(), prefix: prefix.into(), ..Upstream::default() }))
}

fn with_cache() -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.change(add_upstream("hub", "hub")).unwrap();
    fixture
}

fn cache() -> Ingest {
    Ingest::Cache { upstream: "hub".into() }
}

fn push(put: PutManifest) -> Command {
    Command::PutManifest(Box::new(put))
}

fn index(repository: &str, number: u8, children: &[u8], tags: &[&str]) -> PutManifest {
    let children = children.iter().map(|number| ManifestChild { may_be_manifest: true, ..child(*number) }).collect();
    PutManifest { children, ..put(repository, number, &[], tags) }
}

impl Fixture {
    /// Applies a command and checks the invariants. Panics on a refusal of another kind.
    fn write_as(&mut self, ingest: Option<&Ingest>, command: Command) -> Result<(), RemoteRefusal> {
        let mut proposal = self.proposal(command);
        proposal.source.ingest = ingest.cloned();
        let outcome = self.propose(&proposal).outcome;
        invariants::check(self.database.read().unwrap(), false);
        match outcome {
            Outcome::Refused(Refusal::Remote(refusal)) => Err(refusal),
            Outcome::Refused(other) => panic!("{other}"),
            _ => Ok(()),
        }
    }

    fn change(&mut self, change: RemoteChange) -> Result<(), RemoteRefusal> {
        self.write_as(None, Command::Remote(change))
    }

    /// Stores a manifest with its blobs.
    fn store_as(&mut self, ingest: Option<&Ingest>, put: PutManifest) -> Result<(), RemoteRefusal> {
        for blob in put.children.iter().filter(|child| !child.may_be_manifest) {
            self.write_as(ingest, self.record_command(put.repository.as_str(), blob.digest.raw()[0], 1, self.index))?;
        }
        self.write_as(ingest, push(put))
    }

    fn store_cached(&mut self, put: PutManifest) {
        self.store_as(Some(&cache()), put).unwrap();
    }

    fn manifest_numbers(&self, repository: &str) -> Vec<u8> {
        self.view().manifests(&repo(repository), None, 1_000).unwrap().iter().map(|digest| digest.raw()[0]).collect()
    }

    fn blob_numbers(&self) -> Vec<u8> {
        self.view().blobs(None, 1_000).unwrap().iter().map(|(digest, _)| digest.raw()[0]).collect()
    }

    fn event_kinds(&self) -> Vec<Kind> {
        self.view().events(Position::default(), 1_000).unwrap().iter().map(|event| event.data.kind).collect()
    }

    /// Returns the number of steps.
    fn clean_up(&mut self) -> usize {
        (0..100)
            .map_while(|_| self.view().next_remote_cleanup().unwrap().map(|step| self.change(step).unwrap()))
            .count()
    }
}
