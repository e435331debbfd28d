//! The omitted settings of grants and rate limits.

use domain::rate_limit::parse_subject;
use policy::omitted::{Keep as _, drop_if};
use policy::rate_limits::{from_message, to_message};

use super::Complete;
use crate::types::set_rate_limit_request::Change;
use crate::types::{SetGrantRequest, SetRateLimitRequest};
use crate::{Context, Error};

impl Complete for SetGrantRequest {
    fn complete(&mut self, context: &Context) -> Result<(), Error> {
        let Some(grant) = context.access().grant(&self.prefix, &self.grantee) else { return Ok(()) };
        let stored = SetGrantRequest { tags: grant.tags.clone(), ..SetGrantRequest::default() };
        let mut names = self.keep.clone();
        // Tags limit only pushes and deletions, and never those of an admin.
        let takes_tags = self.actions.is_some_and(|actions| !actions.admin && (actions.push || actions.delete));
        drop_if(!takes_tags, &mut names, &["tags"]);
        self.keep(&stored, &names);
        Ok(())
    }
}

impl Complete for SetRateLimitRequest {
    fn complete(&mut self, context: &Context) -> Result<(), Error> {
        let Some(Change::Set(rule)) = &mut self.change else { return Ok(()) };
        let stored = parse_subject(&rule.subject).ok().and_then(|subject| context.access().rate_limits.get(&subject));
        if let Some(stored) = stored {
            let mut names = self.keep.clone();
            let loses_requests = rule.requests_per_hour.is_none() && !policy::omitted::contains(&names, "requests");
            drop_if(loses_requests, &mut names, &["burst"]);
            rule.keep(&to_message(&rule.subject, *stored), &names);
        }
        // An exemption must be asked for, and keeps nothing.
        if !self.keep.is_empty() && from_message(rule).is_unlimited() {
            let hint = "pass --requests, --manifest-pushes or --bandwidth, or --unlimited for an exemption";
            return Err(Error::invalid("the rule has no rate or bandwidth", hint));
        }
        Ok(())
    }
}
