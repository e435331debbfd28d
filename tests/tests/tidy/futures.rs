//! Checks that futures stay inside their crate. The header of the `boxed` crate has the reasons.

use crate::{assert_tidy, read, sources};

/// The files whose public async functions may return their own futures, and those functions.
const UNBOXED: &[(&str, &[&str])] = &[
    // These run for every request, or for every piece of a download.
    ("auth/src/foreign.rs", &["drop_foreign_credentials"]),
    ("blobs/src/read/readers.rs", &["next"]),
    // These only wait for tokio.
    ("runtime/src/tasks.rs", &["cancelled", "failed", "drain"]),
    ("runtime/src/threads.rs", &["between_steps"]),
    // The client is generic over its body.
    ("tls/src/web.rs", &["send"]),
];

/// The public async functions without `#[boxed]`. Generic functions are left out, because the caller compiles them in
/// any case.
fn unboxed_functions(text: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut previous = "";
    for line in text.lines().map(str::trim) {
        if let Some((name, _)) = line.strip_prefix("pub async fn ").and_then(|rest| rest.split_once('('))
            && previous != "#[boxed]"
            && !name.contains(char::is_uppercase)
        {
            names.push(name);
        }
        previous = line;
    }
    names
}

#[test]
fn unboxed_function_is_found_unless_it_is_generic_or_private() {
    let text = "#[boxed]\npub async fn a()\npub async fn b()\npub async fn c<T>()\nasync fn d()\npub async fn e<'a>()";
    assert_eq!(unboxed_functions(text), ["b", "e<'a>"]);
}

#[test]
fn server_crates_box_their_public_futures() {
    let mut findings = Vec::new();
    let is_product = |name: &str| name.starts_with("node/") && name.contains("/src/") && name.ends_with(".rs");
    for (relative, path) in sources().iter().filter(|(name, _)| is_product(name)) {
        let text = read(path);
        let exempt = UNBOXED.iter().find(|(file, _)| relative.ends_with(file)).map_or(&[][..], |(_, names)| names);
        for name in unboxed_functions(&text).iter().filter(|name| !exempt.contains(name)) {
            findings.push(format!("{relative}: add #[boxed] to {name}, or make it pub(crate)"));
        }
        if text.contains("async_trait]") {
            findings.push(format!("{relative}: replace #[async_trait] with #[boxed]"));
        }
    }
    assert_tidy(&findings);
}
