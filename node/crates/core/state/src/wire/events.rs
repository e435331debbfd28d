//! Converts the commands for events, webhooks and edge sites to and from protobuf.

use domain::event::{Format, Kinds, Position};
use domain::site::{SiteId, SiteState};
use domain::{MemberId, NodeId, RegionId, Revision};
use proto::log::{self, events::Kind, hook_change::Kind as HookKind};

use super::Error;
use super::dns::{network, read_network};
use super::fields::{invalid_field, read_repository, read_tag, required};
use crate::command::{Arrival, DeliveryReport, EventsChange, SiteReport, WebhookChange};
use crate::rows::{Attempt, Deliveries, DeliveryProgress, Egress, SiteContact, Subscription};

pub(super) fn events(value: &EventsChange) -> log::Events {
    let kind = match value.clone() {
        EventsChange::SetRetention { events_max, age_ms_max, kinds } => {
            Kind::Keep(log::KeepEvents { events_max, age_ms_max, kinds: kinds.map(|kinds| kinds.0) })
        }
        EventsChange::SetEgress(Egress { networks, ports, plain }) => Kind::Allow(log::Egress {
            networks: networks.iter().map(network).collect(),
            ports: ports.into_iter().map(u32::from).collect(),
            plain,
        }),
        EventsChange::Webhook(name, change) => Kind::Hook(log::HookChange { name, kind: Some(hook(change)) }),
        EventsChange::Claim(node, names) => Kind::Claim(log::ClaimHooks { node: node.0, names }),
        EventsChange::Report(reports) => {
            Kind::Report(log::HookReports { reports: reports.into_iter().map(report).collect() })
        }
        EventsChange::ReportArrivals(node, arrivals) => {
            let convert = |Arrival { repository, tag, since, is_complete }| log::Arrival {
                repository: repository.to_string(),
                tag: tag.to_string(),
                since: since.0,
                is_whole: is_complete,
            };
            Kind::Arrived(log::Arrivals { node: node.0, arrivals: arrivals.into_iter().map(convert).collect() })
        }
        EventsChange::AdvanceTagScan(member) => Kind::AwaitMore(member.0),
        EventsChange::ReportSites(reports) => {
            Kind::ReportSites(log::SiteReports { reports: reports.into_iter().map(site_report).collect() })
        }
        EventsChange::RemoveSite(site) => Kind::RemoveSite(site.to_string()),
        EventsChange::ReportSiteUse(site, report) => {
            Kind::ReportSiteUse(log::SiteUse { site: site.to_string(), row: super::gates::row(&report) })
        }
    };
    log::Events { kind: Some(kind) }
}

pub(super) fn read_events(log::Events { kind }: log::Events) -> Result<EventsChange, Error> {
    Ok(match kind.ok_or(Error::NewerRelease)? {
        Kind::Keep(log::KeepEvents { events_max, age_ms_max, kinds }) => {
            EventsChange::SetRetention { events_max, age_ms_max, kinds: kinds.map(Kinds) }
        }
        Kind::Allow(log::Egress { networks, ports, plain }) => EventsChange::SetEgress(Egress {
            networks: networks.iter().map(read_network).collect::<Result<_, _>>()?,
            ports: ports.into_iter().map(u16::try_from).collect::<Result<_, _>>().map_err(|_| invalid_field("port"))?,
            plain,
        }),
        Kind::Hook(log::HookChange { name, kind }) => {
            EventsChange::Webhook(name, read_hook(kind.ok_or(Error::NewerRelease)?)?)
        }
        Kind::Claim(log::ClaimHooks { node, names }) => EventsChange::Claim(NodeId(node), names),
        Kind::Report(log::HookReports { reports }) => {
            EventsChange::Report(reports.into_iter().map(read_report).collect::<Result<_, _>>()?)
        }
        Kind::Arrived(log::Arrivals { node, arrivals }) => {
            let convert = |log::Arrival { repository, tag, since, is_whole: is_complete }| {
                let (repository, tag) = (read_repository(&repository)?, read_tag(&tag)?);
                Ok(Arrival { repository, tag, since: Revision(since), is_complete })
            };
            EventsChange::ReportArrivals(NodeId(node), arrivals.into_iter().map(convert).collect::<Result<_, Error>>()?)
        }
        Kind::AwaitMore(member) => EventsChange::AdvanceTagScan(MemberId(member)),
        Kind::ReportSites(log::SiteReports { reports }) => {
            EventsChange::ReportSites(reports.into_iter().map(read_site_report).collect::<Result<_, _>>()?)
        }
        Kind::RemoveSite(site) => EventsChange::RemoveSite(read_site(&site)?),
        Kind::ReportSiteUse(log::SiteUse { site, row }) => {
            EventsChange::ReportSiteUse(read_site(&site)?, super::gates::read_row(&row, "use")?)
        }
    })
}

fn site_report(SiteReport { site, is_new, contact }: SiteReport) -> log::SiteReport {
    log::SiteReport {
        site: site.to_string(),
        is_new,
        revision: contact.revision.0,
        at_ms: contact.at_ms,
        state: contact.state as u32,
        applied: contact.applied.map(position),
    }
}

fn read_site_report(message: log::SiteReport) -> Result<SiteReport, Error> {
    let log::SiteReport { site, is_new, revision, at_ms, state, applied } = message;
    let state = SiteState::from_ordinal(state).ok_or(Error::NewerRelease)?;
    let contact = SiteContact { revision: Revision(revision), at_ms, state, applied: applied.map(read_position) };
    Ok(SiteReport { site: read_site(&site)?, is_new, contact })
}

fn read_site(text: &str) -> Result<SiteId, Error> {
    SiteId::parse(text).ok_or_else(|| invalid_field("site"))
}

fn position(Position { revision, number }: Position) -> log::EventPosition {
    log::EventPosition { revision: revision.0, number }
}

fn read_position(log::EventPosition { revision, number }: log::EventPosition) -> Position {
    Position { revision: Revision(revision), number }
}

fn hook(change: WebhookChange) -> HookKind {
    match change {
        WebhookChange::Set { subscription, replaces } => {
            #[rustfmt::skip]
            let Subscription {
                receiver, sealed, format, kinds, prefix, tags, region, timeout_ms, threshold, backoff_ms, skip_backfill,
                belongs_to_team,
            } = *subscription;
            HookKind::Set(log::SetHook {
                replaces: replaces.map(|revision| revision.0),
                receiver,
                sealed: sealed.into(),
                format: format as u32,
                kinds: kinds.0,
                prefix,
                tags,
                region: region.map(|region| region.0),
                timeout_ms,
                threshold,
                backoff_ms,
                skip_backfill,
                belongs_to_team,
            })
        }
        WebhookChange::Remove => HookKind::Remove(log::Nothing {}),
        WebhookChange::Pause(is_paused) => HookKind::Pause(is_paused),
        WebhookChange::Replay(from) => HookKind::Replay(from.0),
        WebhookChange::Redeliver(positions) => {
            HookKind::Redeliver(log::Redeliver { events: positions.into_iter().map(position).collect() })
        }
        WebhookChange::Discard => HookKind::Discard(log::Nothing {}),
    }
}

fn read_hook(kind: HookKind) -> Result<WebhookChange, Error> {
    Ok(match kind {
        HookKind::Set(set) => {
            #[rustfmt::skip]
            let log::SetHook {
                replaces, receiver, sealed, format, kinds, prefix, tags, region, timeout_ms, threshold, backoff_ms,
                skip_backfill, belongs_to_team,
            } = set;
            let subscription = Box::new(Subscription {
                receiver,
                sealed: sealed.to_vec(),
                format: Format::from_ordinal(format).ok_or(Error::NewerRelease)?,
                kinds: Kinds(kinds),
                prefix,
                tags,
                region: region.map(RegionId),
                timeout_ms,
                threshold,
                backoff_ms,
                skip_backfill,
                belongs_to_team,
            });
            WebhookChange::Set { subscription, replaces: replaces.map(Revision) }
        }
        HookKind::Remove(log::Nothing {}) => WebhookChange::Remove,
        HookKind::Pause(is_paused) => WebhookChange::Pause(is_paused),
        HookKind::Replay(from) => WebhookChange::Replay(Revision(from)),
        HookKind::Redeliver(log::Redeliver { events }) => {
            WebhookChange::Redeliver(events.into_iter().map(read_position).collect())
        }
        HookKind::Discard(log::Nothing {}) => WebhookChange::Discard,
    })
}

fn report(
    DeliveryReport { name, fence, deliveries: Deliveries { progress, attempts } }: DeliveryReport,
) -> log::HookReport {
    let DeliveryProgress { cursor, done, dead_lettered, redeliver, delivered, failed, gaps } = progress;
    let [done, parked, again] =
        [done, dead_lettered, redeliver].map(|positions| positions.into_iter().map(position).collect());
    let attempt = |Attempt { position: event, at_ms, took_ms, result }| log::HookAttempt {
        event: Some(position(event)),
        at_ms,
        took_ms,
        result,
    };
    let (cursor, attempts) = (Some(position(cursor)), attempts.into_iter().map(attempt).collect());
    log::HookReport { name, fence: fence.0, cursor, done, parked, again, delivered, failed, gaps, attempts }
}

fn read_report(message: log::HookReport) -> Result<DeliveryReport, Error> {
    let log::HookReport { name, fence, cursor, done, parked, again, delivered, failed, gaps, attempts } = message;
    let [done, dead_lettered, redeliver] =
        [done, parked, again].map(|positions| positions.into_iter().map(read_position).collect());
    let attempt = |log::HookAttempt { event, at_ms, took_ms, result }| {
        Ok(Attempt { position: read_position(required(event, "event")?), at_ms, took_ms, result })
    };
    let cursor = read_position(required(cursor, "cursor")?);
    let progress = DeliveryProgress { cursor, done, dead_lettered, redeliver, delivered, failed, gaps };
    let attempts = attempts.into_iter().map(attempt).collect::<Result<_, Error>>()?;
    Ok(DeliveryReport { name, fence: Revision(fence), deliveries: Deliveries { progress, attempts } })
}

#[cfg(test)]
mod tests;
