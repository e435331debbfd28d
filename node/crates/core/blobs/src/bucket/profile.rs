//! Parses credentials files: `name = value` lines, optionally grouped into `[profile]` sections. Errors never quote a
//! value.

use std::collections::BTreeMap;

use domain::text::{escape, strip_bom};

const DEFAULT: &str = "default";

/// Which profile of a file to use.
#[derive(Clone, Debug, Default)]
pub(super) struct ProfileChoice {
    /// See [`super::BucketConfig::section`].
    pub(super) section: &'static str,
    /// The `bucket_profile` key. The file must have it.
    pub(super) configured: Option<String>,
    /// `AWS_PROFILE`. It may be meant for another file, so it only chooses among several profiles.
    pub(super) environment: Option<String>,
}

/// The settings of one profile, by lowercase name.
pub(super) struct Profile {
    name: String,
    settings: BTreeMap<String, String>,
}

impl Profile {
    pub(super) fn parse(text: &str, choice: &ProfileChoice) -> Result<Profile, String> {
        let mut profiles = parse_all(text)?;
        let names: Vec<&str> = profiles.keys().copied().collect();
        let name = match (&choice.configured, names.as_slice()) {
            (_, []) => return Err("the file has no `name = value` lines".to_owned()),
            (Some(configured), _) => configured.as_str(),
            (None, [only]) => only,
            (None, _) => choice.environment.as_deref().unwrap_or(DEFAULT),
        };
        let settings = profiles.remove(name).ok_or_else(|| {
            let names = names.join(", ");
            let key = format!("{}.bucket_profile", choice.section);
            escape(&format!("there is no profile [{name}]; set {key} to one of: {names}")).into_owned()
        })?;
        Ok(Profile { name: escape(name).into_owned(), settings })
    }

    pub(super) fn get(&self, setting: &str) -> Option<String> {
        self.settings.get(setting).filter(|value| !value.is_empty()).cloned()
    }

    pub(super) fn require(&self, setting: &str) -> Result<String, String> {
        self.get(setting).ok_or_else(|| format!("profile [{}] has no line `{setting} = …`", self.name))
    }
}

/// Lines before the first section belong to `default`.
fn parse_all(text: &str) -> Result<BTreeMap<&str, BTreeMap<String, String>>, String> {
    let (mut profiles, mut current) = (BTreeMap::<_, BTreeMap<_, _>>::new(), DEFAULT);
    for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        // Files that were concatenated have byte order marks in the middle.
        let line = strip_bom(line).trim();
        if let Some(header) = line.strip_prefix('[') {
            let name = header.split_once(']').ok_or_else(|| format!("line {number} has no closing `]`"))?.0.trim();
            current = parse_value(name.strip_prefix("profile ").unwrap_or(name));
            profiles.entry(current).or_default();
        } else if let Some((name, value)) = line.split_once(['=', ':']).filter(|_| !line.starts_with(['#', ';'])) {
            let name = name.strip_prefix("export ").unwrap_or(name).trim().to_ascii_lowercase();
            profiles.entry(current).or_default().insert(name, parse_value(value).to_owned());
        }
    }
    Ok(profiles)
}

/// Removes quotes, and a comment that follows white space.
fn parse_value(text: &str) -> &str {
    let text = text.trim();
    let unquote = |quote| {
        let (value, rest) = text.strip_prefix(quote)?.split_once(quote)?;
        (rest.is_empty() || rest.trim_start().starts_with(['#', ';'])).then_some(value)
    };
    unquote('"').or_else(|| unquote('\'')).unwrap_or_else(|| {
        let mut before_marks = text.match_indices(['#', ';']).map(|(offset, _)| &text[..offset]);
        before_marks.find(|value| value.ends_with(char::is_whitespace)).unwrap_or(text).trim_end()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEVERAL: &str = "[ci]\nkey = c\n[default]\nkey = d\n[profile staging]\nkey = s\ntoken = t\n";

    fn read(text: &str, configured: Option<&str>, environment: Option<&str>) -> Result<String, String> {
        let choice = ProfileChoice {
            section: "storage",
            configured: configured.map(Into::into),
            environment: environment.map(Into::into),
        };
        Profile::parse(text, &choice)?.require("key")
    }

    #[test]
    fn profile_is_chosen_by_config_then_environment_then_default() {
        assert_eq!(read(SEVERAL, Some("staging"), Some("ci")).unwrap(), "s");
        assert_eq!(read(SEVERAL, None, Some("ci")).unwrap(), "c");
        assert_eq!(read(SEVERAL, None, None).unwrap(), "d");
        assert_eq!(read("[only]\nkey = o", None, Some("ci")).unwrap(), "o");
    }

    #[test]
    fn profiles_do_not_share_settings() {
        assert_eq!(Profile::parse(SEVERAL, &ProfileChoice::default()).unwrap().get("token"), None);
    }

    #[test]
    fn unclear_file_is_refused_with_the_cause() {
        for (text, configured, cause) in [
            (SEVERAL, Some("prod"), "ci, default, staging"),
            ("[a]\nkey = 1\n[b]\nkey = 2", None, "no profile [default]"),
            ("[default]\n[b]\nkey = 2", None, "[default] has no line"),
            ("key = 1\r\n[b\r\nkey = 2", None, "line 2"),
        ] {
            assert!(read(text, configured, None).unwrap_err().contains(cause), "{cause}");
        }
    }

    #[test]
    fn formatting_does_not_change_a_value() {
        for text in [
            "\u{feff}key=a#b=\r\n",
            "# key = old\r[ default ] ; main\r\tKEY: a#b=  # rotated\r;key = older",
            "[other]\nkey = x\n\u{feff}[default]\nexport KEY=\"a#b=\" # quoted",
        ] {
            assert_eq!(read(text, None, None).unwrap(), "a#b=", "{text:?}");
        }
    }
}
