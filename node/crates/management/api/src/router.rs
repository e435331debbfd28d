//! The route table, and the matching of paths against it.

use std::sync::LazyLock;

use http::Method;
use itertools::Itertools as _;

use crate::route::Route;

/// Parameters whose values may contain plain slashes. In a path with several, only the first may.
const NESTED_PARAMETERS: [&str; 7] =
    ["{repository}", "{reporter}", "{prefix}", "{namespace}", "{robot}", "{group}", "{webhook}"];

pub(crate) static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let mut routes = crate::routes::routes();
    for index in routes.iter().positions(|route| route.method == Method::PUT).collect_vec() {
        let put = &routes[index];
        let get = routes.iter().find(|get| get.method == Method::GET && get.path == put.path);
        let returned = get.into_iter().flat_map(Route::output_fields).chain(["as_of".to_owned()]);
        let read_only = returned.filter(|name| put.is_in_path(name) || put.input["properties"][name].is_null());
        routes[index].read_only = read_only.collect();
    }
    routes
});

pub(crate) struct Match<'a> {
    pub(crate) template: &'a str,
    pub(crate) parameters: Vec<(&'a str, String)>,
}

impl Match<'_> {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(parameter, _)| *parameter == name).map(|(_, value)| value.as_str())
    }
}

/// Finds the template for a path, whatever the method.
///
/// Slashes in a name need not be encoded, because some proxies decode `%2F`. If a path can then be read in several
/// ways, the template with the most fixed segments wins: `a/tags` is never the repository of that name.
pub(crate) fn find<'a>(templates: impl Iterator<Item = &'a str>, path: &str) -> Option<Match<'a>> {
    let segments = path.split('/').collect_vec();
    templates.filter_map(|template| capture_segments(template, &segments)).max_by_key(|found| {
        let length = found.template.split('/').count();
        (length - found.parameters.len(), length)
    })
}

/// Reads a path by one template.
pub(crate) fn capture<'a>(template: &'a str, path: &str) -> Option<Match<'a>> {
    capture_segments(template, &path.split('/').collect_vec())
}

fn capture_segments<'a>(template: &'a str, mut segments: &[&str]) -> Option<Match<'a>> {
    let mut surplus = segments.len().checked_sub(template.split('/').count())?;
    let mut parameters = Vec::new();
    for part in template.split('/') {
        let extra = if NESTED_PARAMETERS.contains(&part) { std::mem::take(&mut surplus) } else { 0 };
        let taken = segments.split_off(..1 + extra)?;
        match part.strip_prefix('{').and_then(|part| part.strip_suffix('}')) {
            Some(name) if !taken.contains(&"") => {
                parameters
                    .push((name, percent_encoding::percent_decode_str(&taken.join("/")).decode_utf8_lossy().into()));
            }
            None if taken == [part] => {}
            _ => return None,
        }
    }
    segments.is_empty().then_some(Match { template, parameters })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEMPLATES: [&str; 3] = ["/r/{repository}/tags/{tag}", "/r/{repository}/tags", "/r/{repository}"];

    fn parameters(path: &str) -> Option<String> {
        Some(find(TEMPLATES.into_iter(), path)?.parameters.into_iter().map(|(_, value)| value).join(" "))
    }

    #[test]
    fn slashes_may_be_plain_or_encoded() {
        for path in ["/r/team/api/tags/v1", "/r/team%2Fapi/tags/v1", "/r/team%2fapi/tags/v1"] {
            assert_eq!(parameters(path).unwrap(), "team/api v1");
        }
    }

    #[test]
    fn fixed_segment_is_part_of_a_name_only_if_encoded() {
        assert_eq!(parameters("/r/team/tags").unwrap(), "team");
        assert_eq!(parameters("/r/team/tags/tags").unwrap(), "team tags");
        assert_eq!(parameters("/r/team%2Ftags/tags").unwrap(), "team/tags");
    }

    #[test]
    fn only_the_first_nested_parameter_takes_plain_slashes() {
        let found = capture("/n/{namespace}/robots/{robot}", "/n/a/b/robots/ci").unwrap();
        assert_eq!((found.get("namespace"), found.get("robot")), (Some("a/b"), Some("ci")));
    }

    #[test]
    fn empty_segment_matches_nothing() {
        assert_eq!([parameters("/r/team/tags/"), parameters("/r/team/"), parameters("/r/")], [None, None, None]);
    }

    #[test]
    fn routes_are_unique_and_take_their_path_parameters() {
        assert!(ROUTES.iter().map(|route| route.id).all_unique());
        assert!(ROUTES.iter().map(|route| (&route.method, &route.path)).all_unique());
        for route in ROUTES.iter() {
            let found = find(ROUTES.iter().map(|route| route.path.as_str()), &route.path).unwrap();
            assert_eq!(found.template, route.path);
            assert!(
                found.parameters.iter().all(|(name, _)| route.input["properties"][name].is_object()),
                "{}",
                route.id
            );
        }
    }

    #[test]
    fn names_of_teams_are_accepted_up_to_the_length_that_their_schema_states() {
        use crate::schema::{properties, validate};
        use admin::syntax::{ACCOUNT, GRANTEE, GROUP, ROBOT};

        let name = |length: u64| format!("{}/b", "a".repeat(usize::try_from(length).unwrap() - 2)).into();
        let mut checked = 0;
        for (id, field) in ROUTES.iter().flat_map(|route| properties(&route.input).map(|(_, field)| (route.id, field)))
        {
            let schema = field.get("items").unwrap_or(field);
            if [ACCOUNT, GRANTEE, GROUP, ROBOT].iter().any(|syntax| schema["pattern"] == syntax.pattern) {
                let length = schema["maxLength"].as_u64().unwrap_or_else(|| panic!("{id} states no length"));
                assert!(validate(schema, &name(length), id).is_ok(), "{id}");
                assert!(validate(schema, &name(length + 1), id).is_err(), "{id}");
                checked += 1;
            }
        }
        assert!(checked >= 4);
    }
}
