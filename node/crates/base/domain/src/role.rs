//! Operator roles, and the naming rules for operators, users, robots and teams.

use crate::repository::RepositoryName;

/// An operator's role. Each role includes the permissions of the roles before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{}", self.name())]
pub enum Role {
    /// Read-only access.
    View,
    /// Routine operations: policies, cordons, tags and consistency checks.
    Operate,
    /// Adding and removing regions, nodes and operators.
    Own,
}

impl Role {
    /// Ordered from least to most privileged.
    pub const ALL: [Role; 3] = [Role::View, Role::Operate, Role::Own];

    /// The name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Role::View => "view",
            Role::Operate => "operate",
            Role::Own => "own",
        }
    }

    /// Parses a name, ignoring case.
    pub fn parse(text: &str) -> Option<Role> {
        Role::ALL.into_iter().find(|role| role.name().eq_ignore_ascii_case(text))
    }
}

const OPERATOR_NAME_BYTES_MAX: usize = 64;

/// True for up to 64 letters, digits, `.`, `_`, `-` and `@`, starting with a letter or digit.
pub fn is_operator_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    text.len() <= OPERATOR_NAME_BYTES_MAX
        && text.bytes().all(is_allowed)
        && text.as_bytes().first().is_some_and(u8::is_ascii_alphanumeric)
}

const USER_NAME_CHARACTERS_MAX: usize = 128;

/// Describes [`is_user_name`] in messages.
pub const USER_NAME_RULE: &str = "up to 128 Latin letters, digits and ASCII punctuation other than colons, commas, \
    double quotes, backticks and angle brackets, not starting with . - + * or @";

/// True for a name that a user with a password may have. It covers the accounts of other registries, such as
/// `robot$project+ci`, but nothing that reads as a group, a network, an option or all clients. Part of format level 14.
pub fn is_user_name(text: &str) -> bool {
    let is_allowed = |char: char| {
        let is_accented_letter = matches!(char, '\u{c0}'..='\u{d6}' | '\u{d8}'..='\u{f6}' | '\u{f8}'..='\u{17f}');
        is_accented_letter || (char.is_ascii_graphic() && !":,\"`<>".contains(char))
    };
    (1..=USER_NAME_CHARACTERS_MAX).contains(&text.chars().count())
        && text.chars().all(is_allowed)
        && !text.starts_with(['.', '-', '+', '*', '@'])
}

/// Actors that the cluster itself puts in tag histories, events and the audit log. Part of format level 11.
pub const RESERVED_NAMES: [&str; 4] = ["system", "retention", "operator", "anonymous"];

/// Separates the user name from the robot name.
const ROBOT_SEPARATOR: char = '+';

/// The user who would own a robot of this name: `ada` for `ada+ci`. An imported user can have such a name too, so
/// decide permissions with `AccessControl::owner_of`.
pub fn robot_owner(name: &str) -> Option<&str> {
    name.split_once(ROBOT_SEPARATOR).map(|(owner, _)| owner)
}

/// True for a valid name of the form `USER+ROBOT`.
pub fn is_user_robot_name(text: &str) -> bool {
    text.split_once(ROBOT_SEPARATOR).is_some_and(|(owner, robot)| is_operator_name(owner) && is_operator_name(robot))
}

/// Describes the last component of a [`team_name`] in messages.
pub const TEAM_NAME_RULE: &str = "up to 64 lower-case letters and digits, separated by `.`, `_` or `-`";

/// Splits the name of a team's robot, group or webhook into its namespace and the rest: `payments/eu` and `ci` for
/// `payments/eu/ci`. An imported user can have such a name too. Part of format level 14.
pub fn team_name(text: &str) -> Option<(&str, &str)> {
    let (namespace, name) = text.rsplit_once('/')?;
    (name.len() <= OPERATOR_NAME_BYTES_MAX && RepositoryName::parse(text).is_ok()).then_some((namespace, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_have_an_order_and_names() {
        assert!(Role::View < Role::Operate && Role::Operate < Role::Own);
        for role in Role::ALL {
            assert_eq!(Role::parse(role.name()), Some(role));
            assert_eq!(Role::parse(&role.name().to_uppercase()), Some(role));
        }
        assert_eq!(Role::parse("admin"), None);
    }

    #[test]
    fn validates_operator_names() {
        for name in ["ada", "ada@example.com", "ci-7", &"a".repeat(64)] {
            assert!(is_operator_name(name), "{name}");
        }
        for name in ["", "ada lovelace", "-ada", "a\n", "ädä", "ada+ci", &"a".repeat(65)] {
            assert!(!is_operator_name(name), "{name}");
        }
    }

    #[test]
    fn user_name_covers_the_accounts_of_other_registries() {
        for name in ["robot$project+ci", "org+robot", "_token", "$oauthtoken", r"CORP\build", "12|ci", "équipe"] {
            assert!(is_user_name(name), "{name}");
        }
        for name in ["", "@dev", "*", "net:10.0.0.0/8", "-x", "+ci", "..", "a b", "a,b", "<token>", "\u{430}dmin"] {
            assert!(!is_user_name(name), "{name}");
        }
        assert!(is_user_name(&"é".repeat(128)) && !is_user_name(&"a".repeat(129)));
    }

    #[test]
    fn team_name_splits_at_the_last_slash() {
        assert_eq!(team_name("payments/ci"), Some(("payments", "ci")));
        assert_eq!(team_name("payments/eu/ci-7.x_y"), Some(("payments/eu", "ci-7.x_y")));
        let too_long = format!("a/{}", "b".repeat(65));
        for name in ["ci", "/ci", "a/", "a//ci", "a/CI", "A/ci", "a/b+c", "a/..", "@a/b", "net:10.0.0.0/8", &too_long] {
            assert_eq!(team_name(name), None, "{name}");
        }
    }

    #[test]
    fn user_robot_name_includes_owner() {
        assert!(is_user_robot_name("ada@example.com+ci-7"));
        assert_eq!((robot_owner("ada+ci"), robot_owner("ada")), (Some("ada"), None));
        for name in ["ada", "+ci", "ada+", "ada+ci+ci", "ada+-ci", "a b+ci"] {
            assert!(!is_user_robot_name(name), "{name}");
        }
    }
}
