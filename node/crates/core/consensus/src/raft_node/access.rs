//! Connects the permission cache to the state file.

use domain::Revision;
use runtime::clock::Instant;
use state::view::{self, Freshness, View};

use crate::model::WatchTopic;
use crate::state_machine::StateFile;

pub(crate) type AccessCache = identity::AccessCache<StateFile>;

impl identity::LocalState for StateFile {
    fn local_view(&self) -> Result<View, view::Error> {
        self.view(Freshness::Local)
    }

    fn access_version(&self) -> Result<Option<u64>, view::Error> {
        // Security control: permission-cache-version
        let version = self.cache_version(WatchTopic::Cluster)?;
        Ok(version)
    }

    fn applied_index(&self) -> u64 {
        self.last_change(WatchTopic::Applied)
    }

    fn last_tick_seen(&self) -> (Revision, Instant) {
        self.observe_last_tick()
    }
}
