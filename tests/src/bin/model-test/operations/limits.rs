//! Rate limits. They are too generous to slow down the test, so nothing else may change.

use crate::world::{Rule, Step, World};

pub(super) async fn set(world: &mut World) -> Step {
    let subject = world.pick(["*", "anonymous", "@ci"])?;
    let burst = world.pick([10_000_u64, 20_000, 30_000])?;
    let others = world.pick(["", "--observe", "--bandwidth 1GB/s", "--manifest-pushes 10000/s --bandwidth 10GB/s"])?;
    let output = world.command(&format!("limit set '{subject}' --requests 10000/s --burst {burst} {others}")).await?;
    if output.is_ok() {
        world.model.metadata.bursts.insert(subject.to_owned(), burst);
    } else {
        world.violate(Rule::NoSurprise, "a valid rate limit is accepted", output.text);
    }
    Ok(())
}

pub(super) async fn remove(world: &mut World) -> Step {
    let subject = world.pick(Vec::from_iter(world.model.metadata.bursts.keys().cloned()))?;
    world.command(&format!("limit remove '{subject}'")).await?;
    world.model.metadata.bursts.remove(&subject);
    Ok(())
}
