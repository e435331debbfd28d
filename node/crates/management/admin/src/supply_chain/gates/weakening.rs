//! Says what a change of a gate lets through that the gate refused before.

use itertools::Itertools as _;
use state::rows::Gate;

/// One phrase for each protection that ends. `new` is `None` for a removal.
pub(super) fn lost_protections(old: &Gate, new: Option<&Gate>) -> Vec<String> {
    if old.observe {
        return Vec::new();
    }
    let Some(new) = new.filter(|new| !new.observe) else {
        return vec![format!("no longer guards {}", describe_targets(old))];
    };
    let tags = policy::dropped_globs(&old.tags, &new.tags);
    let mut lost = Vec::from_iter(tags.iter().map(|glob| format!("no longer guards the tags that match `{glob}`")));
    lost.extend((old.pulls && !new.pulls).then(|| "no longer guards pulls".to_owned()));
    if !old.signed_by.is_empty() {
        lost.extend(new.signed_by.is_empty().then(|| "no longer requires a signature".to_owned()));
        let added = new.signed_by.iter().filter(|signer| !old.signed_by.contains(signer));
        lost.extend(added.map(|signer| format!("starts to accept signatures by `{signer}`")));
    }
    let Some(severity) = old.deny else { return lost };
    let allowances = [
        (new.deny.is_none_or(|new| new > severity), format!("findings of severity {severity}")),
        (new.fixable && !old.fixable, "findings that have no fix".to_owned()),
        (new.allow_unscanned && !old.allow_unscanned, "images that are not scanned".to_owned()),
        (new.allow_artifacts && !old.allow_artifacts, "artifacts that are not images".to_owned()),
    ];
    let allowed = allowances.into_iter().filter(|(is_new, _)| *is_new);
    lost.extend(allowed.map(|(_, what)| format!("starts to accept {what}")));
    lost
}

fn describe_targets(gate: &Gate) -> String {
    let tags = (!gate.tags.is_empty()).then(|| format!("the tags that match `{}`", gate.tags.join("`, `")));
    tags.into_iter().chain(gate.pulls.then(|| "pulls".to_owned())).join(" and ")
}

#[cfg(test)]
mod tests {
    use domain::Severity;

    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn strict() -> Gate {
        let deny = Some(Severity::High);
        Gate { tags: words("prod* v*"), signed_by: words("ci release"), deny, pulls: true, ..Gate::default() }
    }

    #[test]
    fn every_looser_setting_ends_a_protection() {
        for new in [
            Gate { tags: words("rc-*"), ..strict() },
            Gate { tags: words("prod v*"), ..strict() },
            Gate { tags: words("prod* v* !v1"), ..strict() },
            Gate { tags: Vec::new(), ..strict() },
            Gate { signed_by: Vec::new(), ..strict() },
            Gate { signed_by: words("ci other"), ..strict() },
            Gate { deny: None, ..strict() },
            Gate { deny: Some(Severity::Critical), ..strict() },
            Gate { fixable: true, ..strict() },
            Gate { allow_unscanned: true, ..strict() },
            Gate { allow_artifacts: true, ..strict() },
            Gate { pulls: false, ..strict() },
            Gate { observe: true, ..strict() },
        ] {
            assert!(!lost_protections(&strict(), Some(&new)).is_empty(), "{new:?}");
        }
        assert_eq!(lost_protections(&strict(), None).len(), 1);
    }

    #[test]
    fn stricter_gate_and_end_of_an_observation_end_no_protection() {
        for new in [
            strict(),
            Gate { tags: words("*"), ..strict() },
            Gate { tags: words("prod* rc-* v*"), ..strict() },
            Gate { signed_by: words("ci"), ..strict() },
            Gate { deny: Some(Severity::Low), ..strict() },
        ] {
            assert_eq!(lost_protections(&strict(), Some(&new)), [""; 0], "{new:?}");
        }
        assert!(lost_protections(&Gate { signed_by: Vec::new(), ..strict() }, Some(&strict())).is_empty());
        assert!(lost_protections(&Gate { observe: true, ..strict() }, None).is_empty());
    }
}
