//! The resources of the API and the console, in their JSON form.
//!
//! A query authorizes its caller. A change only translates its input, and leaves all rules to the runner.

pub mod audit;
pub mod blocks;
pub mod ci_issuers;
pub mod contents;
pub mod deletions;
pub mod deployed;
pub mod descriptions;
pub mod download;
pub mod events;
pub mod export;
pub mod gates;
pub mod grants;
pub mod groups;
pub mod identity;
pub mod inventory;
pub mod namespaces;
pub mod paging;
pub mod policies;
pub mod pulls;
pub mod rate_limits;
pub mod refusals;
pub mod regions;
pub mod remotes;
pub mod retag;
pub mod robots;
pub mod scan;
pub mod short_digest;
pub mod signers;
pub mod sites;
pub mod status;
pub mod trash;
pub mod users;
pub mod webhooks;
pub mod whoami;

/// Defines resource functions that only name an action for the function `act` of their module.
macro_rules! actions {
    ($($name:ident($input:ident { $subject:ident $(, $field:ident)* }) = $action:expr;)*) => {$(
        #[boxed]
        pub async fn $name(context: &Context, $input { $subject $(, $field)* }: $input) -> Result<Change, Error> {
            Ok(act(context, &$subject, $action).await?.map(drop))
        }
    )*};
}
use actions;
