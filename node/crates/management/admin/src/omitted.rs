//! Completes a change with the stored values of the settings that it omits. Plans see only whole resources.
//!
//! `policy::omitted` has the names of the settings. The modules here know which stored values a change outdates.

mod access;
mod connection;
mod remotes;
mod supply_chain;
mod webhooks;

use boxed::boxed;
use state::Resource;

use crate::{Context, Error, Mutation, Plan, Write};

/// A request with a list of settings to keep.
pub(crate) trait Complete: Clone {
    /// Fills in those settings, if the resource exists.
    fn complete(&mut self, context: &Context) -> Result<(), Error>;
}

/// Runs a request that may omit settings.
pub(crate) struct Partial<R>(pub(crate) R);

impl<R: Complete> Partial<R> {
    pub(crate) fn completed(&self, context: &Context) -> Result<R, Error> {
        let mut request = self.0.clone();
        request.complete(context)?;
        Ok(request)
    }
}

#[boxed]
impl<T: Send, R: Complete + Mutation<T> + Send> Mutation<T> for Partial<R> {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        self.0.authorize(caller)
    }

    fn resource(&self, context: &Context) -> Option<Resource> {
        self.0.resource(context)
    }

    /// The plan is pinned, so that it cannot undo a concurrent change of another setting.
    async fn plan(&self, context: &Context) -> Result<Plan<T>, Error> {
        Ok(self.completed(context)?.plan(context).await?.pinned())
    }

    async fn commit(&self, write: &Write, plan: &mut Plan<T>) -> Result<u64, Error> {
        self.completed(write)?.commit(write, plan).await
    }
}
