//! The Manifest page: an image's manifest, indented for reading.

use admin::types::ShowImageRequest;
use api::resources::contents;
use maud::html;

use super::contents::download_url;
use crate::repositories::parts;
use crate::{Nav, Page, PageRequest, Tone, ui};

pub(crate) const PATH: &str = "/console/image/manifest";
const SHOWN_BYTES_MAX: usize = 256 << 10;

pub(crate) async fn page(request: PageRequest) -> Result<Page, api::Error> {
    let repository = request.get("repository");
    let reference = request.get("reference");
    let query = ShowImageRequest { repository: repository.to_owned(), reference: reference.to_owned() };
    let body = match contents::manifest(&request.api, query).await {
        Ok((digest, bytes)) => {
            let (text, is_cut) = request.api.blocking(move |_| Ok(readable(&bytes))).await?;
            let digest = digest.to_string();
            let download = ui::button("Download manifest", &download_url(repository, &digest, "manifest"));
            let note = if is_cut { "Only the start is shown." } else { "" };
            let description = format!("The download has the exact bytes of `{digest}`. {note}");
            ui::card_with("Manifest", &description, download, html! { pre { (text) } })
        }
        Err(error) if error.kind == api::ErrorKind::PermissionDenied => {
            let cause = ui::sentence(&error.message);
            ui::notice(Tone::NEUTRAL, "The manifest is hidden", &cause, &ui::sentence(error.hint()))
        }
        Err(error) => return Err(error),
    };
    let label = if reference.contains(':') { ui::short_digest(reference) } else { reference };
    let title = format!("Manifest of {}", ui::short_name(repository, reference));
    let page = Page::new(Nav::Repositories, title, body);
    let page = parts::within_repository(page, repository, "Manifest");
    Ok(page.crumb(label, &ui::image_url(repository, reference)).without_updates())
}

/// The text to show, and whether it was shortened. Only whitespace changes, so that the order and any repeated names
/// are those that a client sees.
fn readable(manifest: &[u8]) -> (String, bool) {
    let mut shown = String::new();
    let mut depth: usize = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;
    for char in String::from_utf8_lossy(manifest).chars() {
        if shown.len() >= SHOWN_BYTES_MAX {
            return (shown, true);
        }
        if is_in_string {
            is_in_string = is_escaped || char != '"';
            is_escaped = !is_escaped && char == '\\';
            shown.push(char);
            continue;
        }
        match char {
            '{' | '[' | ',' => {
                depth += usize::from(char != ',');
                shown += &format!("{char}\n{}", "  ".repeat(depth));
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                shown.truncate(shown.trim_end().len());
                if !shown.ends_with(['{', '[']) {
                    shown += &format!("\n{}", "  ".repeat(depth));
                }
                shown.push(char);
            }
            ':' => shown += ": ",
            _ if char.is_ascii_whitespace() => {}
            _ => {
                is_in_string = char == '"';
                shown.push(char);
            }
        }
    }
    (shown, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indenting_keeps_the_order_and_the_strings() {
        let expected = "{\n  \"b\": [],\n  \"a\": \"\\\" {,:\\\\\"\n}";
        assert_eq!(readable(br#"{"b":[ ], "a":"\" {,:\\"}"#), (expected.to_owned(), false));
    }

    #[test]
    fn deep_manifest_is_cut() {
        let (text, is_cut) = readable("[".repeat(100_000).as_bytes());
        assert!(is_cut && text.len() < 2 * SHOWN_BYTES_MAX);
    }
}
