//! Which steps are sent together.

use super::plan_between;
use crate::commands::policies::apply::steps::waves;

const NOTHING: &str = "robot = []";

fn wave_names(before: &str, after: &str) -> Vec<Vec<String>> {
    let plan = plan_between(before, after, true);
    let mut names = Vec::new();
    for wave in waves(&plan.steps) {
        let mut wave = Vec::from_iter(wave.iter().map(|step| format!("{} {}", step.id.section, step.id.name)));
        wave.sort();
        names.push(wave);
    }
    names
}

#[test]
fn number_of_waves_does_not_grow_with_the_entries() {
    let entries = |number: usize| {
        format!(
            "[[policy]]\nprefix = 't{number}'\nquota = '1GB'\n[[policy]]\nprefix = 't{number}/app'\ntrash = '9d'\n\
             [[robot]]\nname = 'ci{number}'\n[[group]]\nname = 'g{number}'\nmembers = 'ci{number}'\n\
             [[grant]]\ngrantee = '@g{number}'\nprefix = 't{number}'\npermissions = 'push'\n"
        )
    };
    let [few, many] = [2, 200].map(|count| wave_names(NOTHING, &(0..count).map(entries).collect::<String>()));
    assert_eq!(few.len(), many.len());
    assert_eq!(many.concat().len(), 100 * few.concat().len());
}

#[test]
fn policy_is_never_sent_with_its_parent() {
    let file = "policy = [{ prefix = 'a', quota = '1GB' }, { prefix = 'a/x', quota = '1MB' }, \
                { prefix = 'b', quota = '1GB' }, { prefix = 'b/y', quota = '1MB' }]";
    assert_eq!(wave_names(NOTHING, file), [["policy a/x", "policy b/y"], ["policy a", "policy b"]]);
}

#[test]
fn new_robot_waits_for_the_revocation_of_a_grant_to_its_name() {
    let before = "grant = [{ grantee = 'ci', prefix = 'old', permissions = 'push' }]";
    let after = "robot = [{ name = 'ci' }]\ngrant = [{ grantee = 'ci', prefix = 'new', permissions = 'push' }]";
    assert_eq!(wave_names(before, after), [["grant ci"], ["robot ci"], ["grant ci"]]);
}
