//! Parsers for registry URLs, and for the headers and bodies that a registry sends. None of them does I/O.

mod bodies;
mod headers;
mod nested;

use domain::RepositoryName;
use tls::Url;

pub use bodies::{
    Descriptor, Token, descriptors, error_text, gitlab_values, helper_output, is_truncated, names, referrers, token,
};
pub use headers::{
    Challenge, ContentRange, challenges, content_range, next_link, rate_limit, retry_after, uploaded_bytes,
};
pub use nested::NestedObjectFilter;

use crate::error::{Error, ErrorKind};

const URL_BYTES_MAX: usize = 512;

/// The address of a registry, or of one namespace in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryUrl {
    /// Scheme, host and port.
    pub root: Url,
    /// Precedes every repository name. Empty, or ends with `/`.
    pub namespace: String,
}

impl std::fmt::Display for RegistryUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(format!("{}{}", self.root, self.namespace).trim_end_matches('/'))
    }
}

/// Parses `[https://]HOST[:PORT][/v2][/NAMESPACE]`. Errors omit the input, which may contain a password.
pub fn registry_url(text: &str) -> Result<RegistryUrl, Error> {
    let invalid = |reason: &str| Error::new(ErrorKind::Misconfigured, format!("invalid registry URL: {reason}"));
    if text.contains('@') {
        return Err(invalid("it contains a login; use --username and --password-stdin"));
    }
    let text = text.strip_prefix("docker://").unwrap_or(text);
    let is_clean =
        !text.starts_with(['/', '.']) && text.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#\\%".contains(&byte));
    let mut root = Url::parse(&format!("{}{text}", if text.contains("://") { "" } else { "https://" }))
        .ok()
        .filter(|url| is_clean && url.as_str().len() <= URL_BYTES_MAX && ["http", "https"].contains(&url.scheme()))
        .ok_or_else(|| invalid("expected https://HOST[:PORT][/NAMESPACE] in at most 512 ASCII characters"))?;
    let components = root.path().split('/').filter(|part| !part.is_empty()).skip_while(|part| *part == "v2");
    let namespace: String = components.flat_map(|part| [part, "/"]).collect();
    if namespace.strip_suffix('/').is_some_and(|name| RepositoryName::parse(name).is_err()) {
        return Err(invalid("its path is not a repository prefix such as /team"));
    }
    root.set_path("/");
    Ok(RegistryUrl { root, namespace })
}
