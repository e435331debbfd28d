//! Every acknowledged push has its event and no refused one has; every event reaches every webhook, in its repository's order.

use std::collections::BTreeSet;

use tests::receiver::compare;

use crate::workload::{Came, Told};

/// How many events came twice; errors: the first counter-example, in words.
pub(super) fn check(told: &Told) -> Result<usize, String> {
    let moves = told.events.iter().filter(|event| event["kind"] == "tag-moved");
    let moves: BTreeSet<_> =
        moves.map(|event| ["repository", "tag", "digest"].map(|field| event[field].as_str())).collect();
    for push in &told.pushes {
        let image = format!("{}:{}", push.repository, push.tag);
        match (push.put.came, moves.contains(&[&*push.repository, &*push.tag, &*push.digest].map(Some))) {
            (Came::Done, false) => return Err(format!("{image} was acknowledged, and has no event.")),
            (Came::Not, true) => return Err(format!("{image} was refused, and has an event.")),
            _ => {}
        }
    }
    told.hooks
        .iter()
        .map(|(name, taken)| compare(taken, &told.events).map_err(|why| format!("Webhook {name}: {why}.")))
        .sum()
}
