//! The syntax of names. Each has a pattern for the OpenAPI document, and a parser that accepts the same texts.

use domain::event::Position;
use domain::limits::REPOSITORY_NAME_BYTES_MAX;
use domain::role::{TEAM_NAME_RULE, USER_NAME_RULE, is_operator_name, is_user_name, is_user_robot_name, team_name};
use domain::{Digest, MemberName, RegionName, RepositoryName, ShortDigest, Tag};

use crate::Error;

/// Stands for the empty prefix in a path, where a segment cannot be empty.
pub const ROOT_PREFIX: &str = "_";

pub fn describe_prefix(prefix: &str) -> &str {
    if prefix.is_empty() { "all repositories" } else { prefix }
}

pub struct Syntax {
    pub pattern: &'static str,
    /// Completes the sentence "The value must be …".
    pub expected: &'static str,
    pub is_valid: fn(&str) -> bool,
}

impl Syntax {
    pub fn check(&self, text: &str) -> Result<(), Error> {
        let invalid = || Error::invalid(format!("`{text:.100}` is invalid"), format!("use {}", self.expected));
        (self.is_valid)(text).then_some(()).ok_or_else(invalid)
    }
}

pub const ALL: [Syntax; 21] = [
    REMOTE,
    WINDOW,
    REPOSITORY,
    PREFIX,
    PREFIX_FIELD,
    PATH_PREFIX,
    TAG,
    DIGEST,
    REFERENCE,
    REGION,
    MEMBER,
    NAME,
    GROUP,
    USER,
    ROBOT,
    ACCOUNT,
    GRANTEE,
    SUBJECT,
    GLOB,
    POLICY_GLOB,
    EVENT,
];

pub const REPOSITORY: Syntax = Syntax {
    pattern: "^[a-z0-9]+(([._/]|__|-+)[a-z0-9]+)*$",
    expected: "a lowercase name such as team/api",
    is_valid: |text| RepositoryName::parse(text).is_ok(),
};
pub const PREFIX: Syntax = Syntax {
    pattern: "^([a-z0-9]+(([._/]|__|-+)[a-z0-9]+)*)?$",
    expected: "complete lowercase path components such as team/api, or nothing for all repositories",
    is_valid: |text| text.is_empty() || (REPOSITORY.is_valid)(text),
};
pub const PREFIX_FIELD: Syntax = Syntax {
    pattern: "^([a-z0-9]+(([._/]|__|-+)[a-z0-9]+)*)?$|^/$",
    expected: "complete lowercase path components such as team/api, or / for all repositories",
    is_valid: |text| text == "/" || (PREFIX.is_valid)(text),
};
pub const PATH_PREFIX: Syntax = Syntax {
    pattern: "^(_|[a-z0-9]+(([._/]|__|-+)[a-z0-9]+)*)$",
    expected: "complete lowercase path components such as team/api, or _ for all repositories",
    is_valid: |text| text == ROOT_PREFIX || (REPOSITORY.is_valid)(text),
};
pub const TAG: Syntax = Syntax {
    pattern: "^[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}$",
    expected: "a tag such as v1.2",
    is_valid: |text| Tag::parse(text).is_ok(),
};

/// Adds short digests to a released pattern.
macro_rules! or_short_digest {
    ($pattern:literal) => {
        concat!($pattern, "|^(sha256:[0-9a-f]{8,63}|sha512:[0-9a-f]{8,127})…?$")
    };
}

pub const DIGEST: Syntax = Syntax {
    pattern: or_short_digest!("^(sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128})$"),
    expected: "a sha256 or sha512 digest, with at least its first 8 digits",
    is_valid: |text| Digest::parse(text).is_ok() || ShortDigest::parse(text).is_some(),
};
pub const REFERENCE: Syntax = Syntax {
    pattern: or_short_digest!("^([A-Za-z0-9_][A-Za-z0-9_.-]{0,127}|sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128})$"),
    expected: "a tag, or a digest with at least its first 8 digits",
    is_valid: |text| (TAG.is_valid)(text) || (DIGEST.is_valid)(text),
};
pub const REGION: Syntax = Syntax {
    pattern: policy::REGION_PATTERN,
    expected: "a region name such as eu-west",
    is_valid: |text| RegionName::parse(text).is_ok(),
};
/// The grammar of [`REGION`]. The pattern is spelled differently, because validation finds a rule by its pattern.
pub const MEMBER: Syntax = Syntax {
    pattern: "^([a-z0-9]|[a-z0-9][a-z0-9-]{0,30}[a-z0-9])$",
    expected: "a member name such as eu-west-2",
    is_valid: |text| MemberName::parse(text).is_ok(),
};
/// A group that operators manage.
pub const NAME: Syntax = Syntax {
    pattern: "^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$",
    expected: "up to 64 letters, digits and . _ - @, starting with a letter or digit",
    is_valid: is_operator_name,
};

/// Adds the names of users to a released pattern, which must stay an alternative of its own.
macro_rules! or_user {
    ($pattern:literal) => {
        concat!($pattern, "|^[!#-)/-9;=?A-_a-~À-ÖØ-öø-ſ][!#-+./-9;=?-_a-~À-ÖØ-öø-ſ-]{0,127}$")
    };
}

/// Adds `NAMESPACE/NAME`, after an optional mark, to a released pattern.
macro_rules! or_team {
    ($pattern:expr, $mark:literal) => {
        concat!($pattern, "|^", $mark, "[a-z0-9]+(([._/]|__|-+)[a-z0-9]+)*/[a-z0-9]+(([._]|__|-+)[a-z0-9]+)*$")
    };
}

/// True for the form `NAMESPACE/NAME`. Like the pattern, this accepts a name that is too long for a robot or group.
fn is_team_form(text: &str) -> bool {
    text.rsplit_once('/').is_some_and(|parts| <[&str; 2]>::from(parts).into_iter().all(REPOSITORY.is_valid))
}

/// The namespace of a team's robot or group. `None` for a name without a slash.
pub fn team_namespace(name: &str) -> Result<Option<&str>, Error> {
    match team_name(name) {
        None if is_team_form(name) => Err(Error::precondition("the name is too long", format!("use {TEAM_NAME_RULE}"))),
        parts => Ok(parts.map(|(namespace, _)| namespace)),
    }
}

pub const GROUP: Syntax = Syntax {
    pattern: or_team!("^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$", ""),
    expected: "up to 64 letters, digits and . _ - @, or a lowercase NAMESPACE/NAME for a team's group",
    is_valid: |text| is_operator_name(text) || is_team_form(text),
};
pub const USER: Syntax = Syntax {
    pattern: or_user!("^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$"),
    expected: USER_NAME_RULE,
    is_valid: is_user_name,
};
pub const ROBOT: Syntax = Syntax {
    pattern: or_team!("^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}([+][A-Za-z0-9][A-Za-z0-9._@-]{0,63})?$", ""),
    expected: "NAME or USER+NAME, each of up to 64 letters, digits and . _ - @, or a lowercase NAMESPACE/NAME",
    is_valid: |text| is_operator_name(text) || is_user_robot_name(text) || is_team_form(text),
};
pub const ACCOUNT: Syntax = Syntax {
    pattern: or_team!(or_user!("^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}([+][A-Za-z0-9][A-Za-z0-9._@-]{0,63})?$"), ""),
    expected: "the name of a user or robot",
    is_valid: |text| is_user_name(text) || is_user_robot_name(text) || is_team_form(text),
};
/// `@` and the longest name of a team's group.
pub const GRANTEE_CHARS_MAX: usize = 1 + REPOSITORY_NAME_BYTES_MAX;
pub const GRANTEE: Syntax = Syntax {
    pattern: or_team!(
        or_user!(
            "^([*]|net:[0-9a-f.:/]{1,43}|(@|[A-Za-z0-9][A-Za-z0-9._@-]{0,63}[+])?[A-Za-z0-9][A-Za-z0-9._@-]{0,63})$"
        ),
        "@?"
    ),
    expected: "a user or robot name, @GROUP, * for all clients, or a network such as net:10.0.0.0/8",
    is_valid: |text| match text.strip_prefix(state::access::NETWORK_PREFIX) {
        Some(rest) => (1..=43).contains(&rest.len()) && rest.bytes().all(|byte| b"0123456789abcdef.:/".contains(&byte)),
        None => {
            let is_team_group = text.strip_prefix('@').is_some_and(is_team_form);
            state::access::is_grantee(text) || (ACCOUNT.is_valid)(text) || is_team_group
        }
    },
};
/// Whom a rate limit applies to.
pub const SUBJECT: Syntax = Syntax {
    pattern: or_user!("^([*]|@?[A-Za-z0-9][A-Za-z0-9._@-]{0,63})$"),
    expected: "a user (with all their robots), a robot without a user, @GROUP, anonymous, or * for the default",
    is_valid: |text| domain::rate_limit::is_subject(text) || is_user_name(text),
};
pub const GLOB: Syntax = Syntax {
    pattern: "^[A-Za-z0-9_.*?-]{1,128}$",
    expected: "a glob such as v* or 1.?",
    is_valid: |text| Tag::parse(&text.replace(['*', '?', '.', '-'], "_")).is_ok(),
};
pub const POLICY_GLOB: Syntax = Syntax {
    pattern: policy::GLOB_PATTERN,
    expected: "a glob such as v*, or an exclusion such as !latest",
    is_valid: |text| (GLOB.is_valid)(text.strip_prefix('!').unwrap_or(text)),
};
pub const WINDOW: Syntax = Syntax {
    pattern: "^[1-9][0-9]{0,5}(ms|s|m|min|h|d|w|y)$",
    expected: "a whole number with a unit, such as 90d or 12h",
    is_valid: |text| {
        let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
        let is_number = (1..=6).contains(&number.len()) && !number.starts_with('0');
        is_number && ["ms", "s", "m", "min", "h", "d", "w", "y"].contains(&unit)
    },
};
pub const EVENT: Syntax = Syntax {
    pattern: "^([0-9a-f-]+/)?[0-9]{1,18}/[0-9]{1,9}$",
    expected: "an event id, or its end such as 128/2",
    is_valid: |text| text.parse::<Position>().is_ok(),
};
/// An upstream, an import or a mirror.
pub const REMOTE: Syntax = Syntax {
    pattern: "^[a-z0-9][a-z0-9._:-]{0,127}$",
    expected: "up to 128 lowercase letters, digits and . _ - :, starting with a letter or digit",
    is_valid: |text| {
        let is_alphanumeric = |char: char| char.is_ascii_lowercase() || char.is_ascii_digit();
        text.len() <= 128
            && text.starts_with(is_alphanumeric)
            && text.chars().all(|char| is_alphanumeric(char) || "._:-".contains(char))
    },
};
