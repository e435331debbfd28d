//! Reads the descriptions of repositories.

use domain::RepositoryName;

use super::{Error, View};
use crate::rows::Description;
use crate::table::read::ReadState;
use crate::table::team::description_key;

impl View {
    /// `None` if the repository has no description, or does not exist.
    pub fn description(&self, repository: &RepositoryName) -> Result<Option<Description>, Error> {
        Ok(self.rows.row(&description_key(repository))?)
    }
}
