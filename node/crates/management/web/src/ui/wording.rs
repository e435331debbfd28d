//! Rewords the texts of an operation for a form, because they are written for the command line and for a dry run.
//!
//! Other text in backticks than the [`COMMANDS`] stays as it is. It is the user's input, or a complete command for
//! something that no form can do.

use itertools::Itertools as _;

/// Advice that names flags, and what to do in a form instead.
const ADVICE: &[(&str, &str)] = &[
    ("add --force to the `cluster-cli` command", "force the deletion with `cluster-cli`"),
    ("add --overwrite --replace", "edit the import and tick --overwrite"),
    ("add --replace to change it", "edit it"),
    ("--replace changes it", "edit it instead"),
    ("change it with --replace", "edit it"),
    ("set them again with --replace", "edit it, and enter them again"),
    ("With --replace,", "If you replace it,"),
    ("replace the mirror without --prune", "edit the mirror and untick --also-delete"),
    ("pass the login again, with --realm", "accept it as the realm with `cluster-cli`"),
    ("for a prefix, add --recursive", "only `cluster-cli` can do this for a whole prefix"),
    ("or name the first revision to undo with --since", "or restore from an earlier revision with `cluster-cli`"),
    ("for a team's gate, add --team", "a team's gate is on the page of its namespace"),
    ("for the operators' gate, omit --team", "the operators' gates are under Supply chain"),
    ("`cluster-cli robot create`, without --issuer", "create a robot with a secret"),
    ("--username and --password-stdin", "a user name and a password"),
    ("--password-stdin or --password-file", "a password"),
    (", such as --url ", ", such as "),
    ("--requests, --manifest-pushes or --bandwidth, or --unlimited for an exemption", "at least one limit"),
];

/// The commands that the console has a form for.
const COMMANDS: &[(&str, &str)] = &[
    ("gate set", "the form of the gate"),
    ("import start", "the form of the import"),
    ("mirror create", "the form of the mirror"),
    ("namespace create", "the form that creates the namespace"),
    ("namespace remove", "the form that removes the namespace"),
    ("policy set", "the form of the policy"),
    ("upstream create", "the form of the upstream"),
    ("webhook create", "the form of the webhook"),
];

/// Flags without their dashes, and the labels of their fields.
const FIELDS: &[(&str, &str)] = &[
    ("allow-http", "Allow unencrypted HTTP"),
    ("allow-network", "Private networks"),
    ("allow-port", "Other ports"),
    ("also-delete", "Also delete at the target"),
    ("bandwidth", "Bandwidth"),
    ("bandwidth-hours", "Bandwidth by UTC time"),
    ("ca-file", "CA bundle"),
    ("credential-helper", "Credential helper"),
    ("derived", "Also block the images that were built on it"),
    ("every", "Repeat every"),
    ("exclude", "Except those that match"),
    ("follow", "Follow the changes"),
    ("from", "Source"),
    ("gitlab-api", "GitLab URL"),
    ("gitlab-path", "GitLab project or group"),
    ("include", "Only repositories that match"),
    ("keep-images", "Keep the cached images"),
    ("map", "Rename"),
    ("name", "Name"),
    ("no-tags", "Copy no tags"),
    ("overwrite", "Also move tags"),
    ("password-stdin", "Password or access token"),
    ("platform", "Platforms"),
    ("prefix", "Namespace"),
    ("prune", "Delete imported tags"),
    ("pulls", "Also guard pulls"),
    ("repositories-file", "Repository names"),
    ("repository", "Repository names"),
    ("site", "Site name"),
    ("source-url", "Second address of the source"),
    ("tags", "Tags"),
    ("url", "URL"),
    ("username", "User name"),
    ("via", "Region"),
];

/// How a line of a dry run starts, and how it starts once the change is made.
const OPENINGS: &[(&str, &str)] = &[
    ("Add ", "Added "),
    ("Change ", "Changed "),
    ("Delete ", "Deleted "),
    ("End ", "Ended "),
    ("Grant ", "Granted "),
    ("Remove ", "Removed "),
    ("Revoke ", "Revoked "),
    ("The current secret stops working immediately", "The previous secret stopped working"),
    ("The current secret keeps ", "The previous secret keeps "),
    ("this overrides ", "this overrode "),
    ("this ends ", "this ended "),
    ("this removes ", "this removed "),
    ("this revokes ", "this revoked "),
];

/// Replaces each flag that has a field with the field's label.
pub(crate) fn with_field_names(text: &str) -> String {
    let text = ADVICE.iter().fold(text.to_owned(), |text, (flags, form)| text.replace(flags, form));
    replace_flags(&text, |flag| FIELDS.iter().find(|(name, _)| *name == flag).map(|(_, label)| format!("“{label}”")))
}

/// Like [`with_field_names`], and names any other flag as the setting that it stands for.
pub(crate) fn without_flags(text: &str) -> String {
    let text = with_field_names(&replace_commands(text));
    replace_flags(&text, |flag| Some(format!("the setting “{}”", flag.replace('-', " "))))
}

/// Names the form in place of a command with flags, followed by what to enter there.
fn replace_commands(text: &str) -> String {
    // A command after a colon has no backticks, and ends the text.
    let mut text = match text.split_once(": cluster-cli ") {
        Some((before, command)) => format!("{before}: `cluster-cli {command}`"),
        None => text.to_owned(),
    };
    for quoted in text.clone().split('`').skip(1).step_by(2) {
        let Some((command, flags)) = quoted.strip_prefix("cluster-cli ").and_then(|rest| rest.split_once(" --")) else {
            continue;
        };
        let Some((_, form)) = COMMANDS.iter().find(|(name, _)| command.starts_with(name)) else { continue };
        let settings = flags.split(" --").filter(|flag| !["replace", "yes"].contains(flag)).join(", ");
        let form = if settings.is_empty() { (*form).to_owned() } else { format!("{form} ({settings})") };
        text = text.replace(&format!("run `{quoted}`"), &format!("use {form}")).replace(&format!("`{quoted}`"), &form);
    }
    text
}

fn replace_flags(text: &str, replacement: impl Fn(&str) -> Option<String>) -> String {
    let replace_word = |word: &str| {
        let (before, rest) = word.split_once("--").filter(|(before, _)| matches!(*before, "" | "("))?;
        let end = rest.find(|letter: char| !letter.is_ascii_lowercase() && letter != '-').unwrap_or(rest.len());
        let (flag, after) = rest.split_at(end);
        let label = replacement(flag).filter(|_| flag.starts_with(char::is_alphabetic))?;
        Some(format!("{before}{label}{after}"))
    };
    let replace_prose =
        |prose: &str| prose.split(' ').map(|word| replace_word(word).unwrap_or_else(|| word.to_owned())).join(" ");
    text.split('`')
        .enumerate()
        .map(|(index, part)| if index % 2 == 0 { replace_prose(part) } else { part.to_owned() })
        .join("`")
}

/// Turns an effect or a warning of a dry run into a report of what was done.
pub(crate) fn in_past_tense(line: &str) -> String {
    let opened = OPENINGS.iter().find_map(|(present, past)| Some(format!("{past}{}", line.strip_prefix(present)?)));
    // Rules delete in the background, so what the dry run expects is still to come.
    opened.unwrap_or_else(|| line.to_owned()).replace(" would ", " will ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_become_the_labels_of_fields() {
        for (text, expected) in [
            ("add --pulls", "add “Also guard pulls”"),
            ("invalid --prefix: too long", "invalid “Namespace”: too long"),
            ("more than 5% (--prune-max)", "more than 5% (the setting “prune max”)"),
            ("upstream `hub` already exists; --replace changes it", "upstream `hub` already exists; edit it instead"),
        ] {
            assert_eq!(without_flags(text), expected);
        }
    }

    #[test]
    fn commands_with_a_form_become_that_form() {
        for (text, expected) in [
            ("run `cluster-cli webhook create --replace`", "use the form of the webhook"),
            ("see: cluster-cli policy set a --scan on --trash 7d", "see: the form of the policy (scan on, trash 7d)"),
        ] {
            assert_eq!(without_flags(text), expected);
        }
    }

    #[test]
    fn commands_and_input_keep_their_dashes() {
        for text in ["run `cluster-cli webhook allow --http`", "`--tags` is no name", "a--b -- -----BEGIN"] {
            assert_eq!(without_flags(text), text);
        }
    }

    #[test]
    fn finished_effects_are_in_the_past_tense() {
        assert_eq!(in_past_tense("Delete the robot ci"), "Deleted the robot ci");
        assert_eq!(in_past_tense("2 tags would be deleted now"), "2 tags will be deleted now");
        assert_eq!(in_past_tense("Grants: 2"), "Grants: 2");
    }
}
