//! Tells the paths of the management API and the web console from those of the registry.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Surface {
    Api,
    Console,
}

impl Surface {
    /// `None` for a path that the registry answers.
    pub fn of(path: &str) -> Option<Surface> {
        match (path, path.split('/').nth(1)?) {
            ("/v1/search" | "/v1/_ping", _) | (_, "api") => Some(Surface::Api),
            ("/", _) | (_, "console") => Some(Surface::Console),
            _ => None,
        }
    }

    /// The `route` label of the request metrics.
    pub fn label(self) -> &'static str {
        match self {
            Surface::Api => "api",
            Surface::Console => "console",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_segment_selects_the_surface() {
        assert_eq!(["/", "/console", "/console/api"].map(Surface::of), [Some(Surface::Console); 3]);
        assert_eq!(["/api/v1/console", "/v1/search"].map(Surface::of), [Some(Surface::Api); 2]);
        assert_eq!(["/v2/api/tags/list", "/consoles", "//console", "/v1/users", "*"].map(Surface::of), [None; 5]);
    }
}
