//! Everything that clients, operators and bad luck can do.
//!
//! To add an operation, write a function and list it in [`OPERATIONS`]. The function draws its arguments, runs its
//! commands, and tells the model what must or may have changed.

mod accidents;
mod backups;
mod disasters;
mod dns;
mod gates;
mod images;
mod in_use;
mod incidents;
mod limits;
mod nodes;
mod policy;
mod promotions;
mod remote;
mod safeguards;
mod scanning;
mod siblings;
mod teams;
mod uploads;

use futures_util::future::LocalBoxFuture;

use crate::swarm::Feature;
use crate::world::{Step, Stop, World};

/// Enough blobs that the loss of a store pauses its repair.
const INITIAL_PUSHES: usize = 6;

pub(crate) struct Operation {
    pub(crate) name: &'static str,
    feature: Feature,
    weight: u64,
    pub(crate) run: fn(&mut World) -> LocalBoxFuture<'_, Step>,
}

macro_rules! operations {
    ($($feature:ident $weight:literal $run:path,)*) => {
        &[$(Operation {
            name: stringify!($run),
            feature: Feature::$feature,
            weight: $weight,
            run: |world| Box::pin($run(world)),
        }),*]
    };
}

const OPERATIONS: &[Operation] = operations! {
    Core 8 images::push,
    Core 1 images::sign,
    Core 2 policy::remove,
    Core 1 policy::inherit,
    Core 6 nodes::start,
    Core 6 nodes::replace,
    Core 20 nodes::rejoin,
    Deletes 5 images::delete,
    Deletes 1 policy::shorten_grace,
    Trash 2 policy::set_trash,
    Trash 2 images::delete,
    Trash 4 images::restore,
    Trash 2 images::delete_and_undo,
    Trash 2 images::purge,
    Retention 4 policy::set_retention,
    Quotas 2 policy::set_quota,
    Protection 3 policy::set_immutable_tags,
    Protection 1 policy::set_durability,
    Protection 2 images::sign,
    Protection 2 images::delete,
    Placement 6 policy::set_placement,
    Placement 1 accidents::push_with_stand_in,
    Residency 3 policy::set_residency,
    Caches 4 remote::add_upstream,
    Caches 6 remote::pull_through,
    Caches 2 remote::pull_during_outage,
    Caches 2 remote::remove_upstream,
    Imports 3 remote::start_import,
    Imports 2 remote::change_source,
    Imports 3 remote::sync_import,
    Imports 1 remote::end_import,
    Mirrors 6 remote::add_mirror,
    Mirrors 2 remote::control_mirror,
    Mirrors 1 remote::push_to_target,
    Exports 3 disasters::export,
    Exports 1 disasters::back_up,
    Exports 2 disasters::lose_everything,
    Membership 3 nodes::join,
    Membership 3 nodes::leave,
    Faults 2 nodes::stop,
    Faults 2 nodes::wipe,
    Faults 2 nodes::lose_files,
    Faults 1 nodes::repair,
    Faults 1 nodes::pause_or_resume,
    Restores 2 disasters::back_up,
    Restores 2 disasters::restore,
    Restores 1 disasters::recover,
    Restores 1 disasters::confirm,
    Restores 1 disasters::drill,
    Hours 3 nodes::pass_hours,
    Limits 2 limits::set,
    Limits 1 limits::remove,
    Dns 1 dns::set,
    Dns 1 dns::map,
    Dns 1 dns::rename,
    Siblings 2 nodes::join,
    Siblings 2 nodes::leave,
    Siblings 1 nodes::stop,
    Siblings 1 nodes::wipe,
    Siblings 2 siblings::cordon,
    Siblings 1 siblings::uncordon,
    Siblings 1 siblings::merge,
    Siblings 1 policy::set_durability,
    Promotions 4 promotions::promote,
    Promotions 1 images::sign,
    Teams 4 teams::set_policy,
    Teams 1 teams::remove_namespace,
    Teams 2 images::delete,
    Teams 2 images::restore,
    Teams 1 images::delete_and_undo,
    Scans 4 scanning::work,
    Scans 1 gates::sign_upstream,
    Scans 1 images::delete_and_undo,
    LargeLayers 4 images::push_large,
    Uploads 1 uploads::push_and_delete,
    Uploads 1 uploads::exceed_quota,
    Uploads 1 uploads::retry_broken_layer,
    Uploads 1 uploads::abandon,
    Accidents 4 accidents::draw,
    InUse 3 in_use::report,
    InUse 1 in_use::remove_reporter,
    InUse 1 in_use::block,
    InUse 2 images::delete,
    Safeguards 2 policy::set_expiry,
    Safeguards 2 safeguards::expire,
    Safeguards 2 safeguards::delete_without_consent,
    Safeguards 2 safeguards::remove_secret,
    Safeguards 2 safeguards::work_while_node_is_down,
    Incidents 3 incidents::trace_and_block,
    Backups 2 backups::restore_repository,
    Backups 8 backups::restore_cluster,
};

/// Turns a seed's features on before its first step. Here the number says how often the operation runs.
const OPENING: &[Operation] = operations! {
    Safeguards 1 safeguards::expire,
    Safeguards 1 safeguards::delete_without_consent,
    Safeguards 1 safeguards::remove_secret,
    Safeguards 1 safeguards::work_while_node_is_down,
    Incidents 1 incidents::trace_and_block,
    Backups 1 backups::restore_repository,
    Uploads 1 uploads::push_and_delete,
    Uploads 1 uploads::exceed_quota,
    Uploads 1 uploads::retry_broken_layer,
    Uploads 1 uploads::abandon,
    InUse 2 in_use::report,
    Promotions 2 images::sign,
    Promotions 3 promotions::promote,
    Trash 1 policy::set_trash,
    Protection 1 policy::set_immutable_tags,
    Teams 2 teams::set_policy,
    Retention 2 policy::set_retention,
    Quotas 1 policy::set_quota,
    Placement 1 policy::set_placement,
    Residency 1 policy::set_residency,
    Caches 1 remote::add_upstream,
    Mirrors 1 remote::add_mirror,
    Limits 2 limits::set,
    Dns 3 dns::set,
    Dns 1 dns::map,
    Dns 1 dns::rename,
    Scans 1 scanning::work,
    Scans 1 gates::sign_upstream,
    Restores 1 disasters::back_up,
};

pub(crate) fn draw(world: &mut World) -> Step<&'static Operation> {
    let tickets = OPERATIONS.iter().flat_map(|operation| {
        std::iter::repeat_n(operation, (operation.weight * world.swarm.weight(operation.feature)) as usize)
    });
    world.pick(Vec::from_iter(tickets))
}

/// Creates the cluster, and gives both registries some images.
pub(crate) async fn set_up(world: &mut World) -> Step {
    nodes::init(world).await?;
    for member in 1..world.swarm.initial_members {
        if world.swarm.has(Feature::Siblings) {
            nodes::admit(world, member, "").await?;
        } else {
            nodes::join(world).await?;
        }
    }
    remote::fill(world).await;
    for _ in 0..INITIAL_PUSHES {
        world.model.step += 1;
        images::push(world).await?;
    }
    accidents::begin(world).await?;
    for operation in OPENING {
        for _ in 0..operation.weight {
            if world.swarm.has(operation.feature)
                && let Err(stop @ Stop::Inconclusive(_)) = (operation.run)(world).await
            {
                return Err(stop);
            }
        }
    }
    Ok(())
}
