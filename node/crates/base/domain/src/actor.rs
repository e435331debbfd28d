//! The actor in manifest, tag, trash and event rows. An operator and an account can have the same name, so from format
//! level 14 the stored text also says which of them it is.

/// What kind of actor made a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActorType {
    User,
    Robot,
    Operator,
    Anonymous,
    /// The cluster itself: retention, a cache or an import.
    System,
}

impl ActorType {
    /// The value of `actor_type` in events and responses.
    pub fn name(self) -> &'static str {
        match self {
            ActorType::User => "user",
            ActorType::Robot => "robot",
            ActorType::Operator => "operator",
            ActorType::Anonymous => "anonymous",
            ActorType::System => "system",
        }
    }
}

/// Part of format level 14. No name contains a colon. `user:` is not used, because a deletion job proposes its steps
/// with the stored text, and `apply` would authorize such an actor as a client.
const PREFIXES: [(ActorType, &str); 3] =
    [(ActorType::User, "account:"), (ActorType::Robot, "robot:"), (ActorType::Operator, "operator:")];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Actor<'a> {
    pub name: &'a str,
    /// `None` in a row from before format level 14 that names an operator or an account.
    pub kind: Option<ActorType>,
}

impl<'a> Actor<'a> {
    /// Reads the text of a row.
    pub fn parse(stored: &'a str) -> Actor<'a> {
        for (kind, prefix) in PREFIXES {
            if let Some(name) = stored.strip_prefix(prefix) {
                return Actor { name, kind: Some(kind) };
            }
        }
        let kind = match stored {
            "anonymous" => Some(ActorType::Anonymous),
            "operator" => Some(ActorType::Operator),
            "system" | "retention" => Some(ActorType::System),
            _ => stored.contains(':').then_some(ActorType::System),
        };
        Actor { name: stored, kind }
    }

    /// The text of a row, from format level 14.
    pub fn to_stored(self) -> String {
        let prefix = PREFIXES.into_iter().find(|(kind, _)| self.kind == Some(*kind));
        format!("{}{}", prefix.map_or("", |(_, prefix)| prefix), self.name)
    }

    /// Without the name of an account or operator, for a client that has not logged in.
    pub fn concealed(self) -> Actor<'a> {
        match self.kind {
            Some(ActorType::Anonymous | ActorType::System) => self,
            Some(ActorType::Operator) if self.name == ActorType::Operator.name() => self,
            Some(ActorType::User | ActorType::Robot | ActorType::Operator) | None => Actor { name: "", ..self },
        }
    }

    /// Empty if the type is unknown.
    pub fn type_name(self) -> &'static str {
        self.kind.map_or("", ActorType::name)
    }
}

/// Names an actor for a reader, given the fields `actor` and `actor_type`: `ada`, `ci (robot)` or `ada (operator)`.
/// A concealed actor is `a user` or similar.
pub fn label(name: &str, actor_type: &str) -> String {
    if name.is_empty() {
        let description = match actor_type {
            "user" => "a user",
            "robot" => "a robot",
            "operator" => "an operator",
            _ => "an account",
        };
        return description.to_owned();
    }
    let needs_type = matches!(actor_type, "robot" | "operator") && name != actor_type;
    if needs_type { format!("{name} ({actor_type})") } else { name.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concealed_actor_keeps_only_its_type() {
        for (stored, expected) in [
            ("account:ada", "a user"),
            ("account:system", "a user"),
            ("robot:team/ci", "a robot"),
            ("operator:ada", "an operator"),
            ("ada", "an account"),
            ("anonymous", "anonymous"),
            ("retention", "retention"),
        ] {
            let concealed = Actor::parse(stored).concealed().to_stored();
            let actor = Actor::parse(&concealed);
            assert_eq!(label(actor.name, actor.type_name()), expected);
        }
    }

    #[test]
    fn actors_of_one_name_differ_in_their_type() {
        for name in ["ada", "system", "operator"] {
            for kind in [ActorType::User, ActorType::Robot, ActorType::Operator] {
                let actor = Actor { name, kind: Some(kind) };
                assert_eq!(Actor::parse(&actor.to_stored()), actor);
            }
        }
    }

    #[test]
    fn text_without_a_type_is_the_name() {
        for (stored, expected) in [
            ("ada", ""),
            ("anonymous", "anonymous"),
            ("operator", "operator"),
            ("retention", "system"),
            ("import:harbor", "system"),
        ] {
            let actor = Actor::parse(stored);
            assert_eq!((actor.name, actor.type_name()), (stored, expected));
        }
    }

    #[test]
    fn label_marks_robots_and_operators() {
        assert_eq!(
            ["user", "robot", "operator", ""].map(|kind| label("ada", kind)),
            ["ada", "ada (robot)", "ada (operator)", "ada"]
        );
        assert_eq!(label("operator", "operator"), "operator");
    }
}
