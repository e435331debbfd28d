//! The text output of `image list` and `image show`.

use health::images::{ImageState, block_label, describe_deployments};
use proto::admin::{ImageLayer, ImageManifest, ImageRegion, ListImagesResponse, PushInfo, ShowImageResponse};

use super::contents;
use crate::commands::listing::{self, bytes, describe_size, names, number, time};
use crate::output::units::{self, DASH};
use crate::output::{Cell, Style, table};

pub(super) fn list(response: &ListImagesResponse, colour: bool) -> String {
    let rows = response.items.iter().map(|image| {
        let pushed = time(image.pushed.as_ref().map_or(0, |pushed| pushed.at_ms));
        let tags = names(&image.tags, image.has_more_tags);
        let cells = [vec![image.digest.clone().into(), pushed.into()], listing::image_cells(image), vec![tags.into()]];
        (cells.concat(), listing::image_note(image))
    });
    let heading = ["DIGEST", "PUSHED", "CONTENT", "SIZE", "PULLS", "REPLICATION", "TAGS"];
    listing::table_with_notes("No images found.", &heading, rows, colour)
}

pub(super) fn show(name: &str, response: &ShowImageResponse, colour: bool) -> String {
    let is_partial = response.image.as_ref().is_some_and(|image| image.partly_blocked);
    let mut page = format!("{name} · revision {}\n\n", units::thousands(response.revision));
    page += &block_notice(&response.blocked, is_partial, colour);
    page += &facts(response);
    page += &contents::facts(response);
    let regions = response.regions.iter().map(|region| region_row(region, &response.blocked, is_partial));
    page += &table::section(&["REGION", "STATUS", "PULLS", "CHECKS", "LAST USE"], regions, colour);
    let manifests = response.manifests.iter().flat_map(manifest_rows);
    page += &table::section(&["CONTENT", "DIGEST", "SIZE", "NOTE"], manifests, colour);
    let attachments = response.attachments.iter().map(|item| {
        let manifest = response.manifests.iter().find(|manifest| manifest.digest == item.subject);
        let subject = manifest.map(|manifest| manifest.platform.as_str()).filter(|platform| !platform.is_empty());
        [&item.kind, &item.digest, subject.unwrap_or("image"), &item.artifact_type].map(Cell::from).into()
    });
    page += &table::section(&["ATTACHED", "DIGEST", "TO", "TYPE"], attachments, colour);
    let annotations = response.annotations.iter().map(|item| vec![Cell::from(&item.name), Cell::from(&item.value)]);
    page += &table::section(&["ANNOTATION", "VALUE"], annotations, colour);
    page += &contents::sections(response);
    page + if response.truncated {
        "\nLong lists and values were shortened. The manifest has all of them.\n"
    } else {
        ""
    }
}

/// The first line about a blocked image. Empty for any other.
pub(super) fn block_notice(reason: &str, is_partial: bool, colour: bool) -> String {
    let Some(label) = block_label(reason, is_partial) else { return String::new() };
    let text = if is_partial { "an image in this index cannot be pulled".into() } else { domain::text::escape(reason) };
    format!("  {}\n\n", Style::Bad.paint(&format!("{label}: {text}"), colour))
}

fn facts(response: &ShowImageResponse) -> String {
    let image = response.image.clone().unwrap_or_default();
    let push = |push: &PushInfo| {
        let actor = domain::actor::label(&push.actor, &push.actor_type);
        format!("{} by {actor} in {}", time(push.at_ms), push.region)
    };
    let problem = |count, noun, text| if count == 0 { String::new() } else { units::count(count, noun) + text };
    let tagged = response.tagged.as_ref().filter(|_| response.tagged != image.pushed);
    let state = ImageState::from_code(&image.availability);
    let own_digest = image.digest;
    listing::facts(&[
        ("Digest", own_digest.clone()),
        ("Type", format!("{} ({})", image.kind, image.media_type)),
        ("Tags", names(&image.tags, image.has_more_tags)),
        ("Pushed", image.pushed.as_ref().map(push).unwrap_or_default()),
        ("Tagged", tagged.map(push).unwrap_or_default()),
        ("Size", describe_size(response.size)),
        ("Pulls", units::thousands(image.pulls.unwrap_or_default().pulls)),
        ("Deployed at", describe_deployments(&response.deployed)),
        ("Blocked by", if response.blocked_by == own_digest { String::new() } else { response.blocked_by.clone() }),
        ("Part of", response.parents.join(", ")),
        ("Attached to", response.subject.clone().unwrap_or_default()),
        (
            if response.partial { "Not fetched" } else { "Missing" },
            problem(response.missing, "reference", " to content that the repository does not have"),
        ),
        (state.label(), state.reason().unwrap_or_default().to_owned()),
        ("Lost", problem(response.lost_blobs, "blob", " without a replica in any region; push the image again")),
    ])
}

fn region_row(row: &ImageRegion, block_reason: &str, is_partly_blocked: bool) -> Vec<Cell> {
    let ImageRegion { region, state, summary, pulls, .. } = row;
    let status = match state.as_str() {
        "complete" if summary == state => Cell::styled(summary, Style::Good),
        "not_placed" | "partial" => Cell::styled(summary, Style::Dim),
        "lost" | "unavailable" => Cell::styled(summary, Style::Bad),
        "paused" => Cell::styled(format!("{summary} (paused)"), Style::Warn),
        _ => Cell::styled(summary, Style::Warn),
    };
    let status = listing::unless_blocked(status, block_reason, is_partly_blocked);
    let pulls = pulls.unwrap_or_default();
    vec![region.into(), status, number(pulls.pulls), number(pulls.checks), time(pulls.last_used_at_ms).into()]
}

fn manifest_rows(manifest: &ImageManifest) -> Vec<Vec<Cell>> {
    let blob_row = |label: &str, blob: &ImageLayer| {
        let command = contents::abbreviated(&blob.command);
        let notes = [
            (!blob.title.is_empty(), blob.title.as_str()),
            (blob.shared, "shared"),
            (blob.missing, "missing"),
            (!command.is_empty(), command.as_str()),
        ];
        let notes = Vec::from_iter(notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)));
        vec![label.into(), Cell::from(&blob.digest), bytes(blob.bytes), notes.join(", ").into()]
    };
    let label = if manifest.platform.is_empty() { "manifest" } else { &manifest.platform };
    let size = if manifest.missing { Cell::number(DASH) } else { bytes(manifest.bytes) };
    let block = listing::block_note(&manifest.blocked, manifest.partly_blocked);
    let note = if block.text.is_empty() && manifest.missing { "missing".into() } else { block };
    let mut rows = vec![vec![label.into(), Cell::from(&manifest.digest), size, note]];
    rows.extend(manifest.config.iter().map(|config| blob_row("  config", config)));
    rows.extend(manifest.layers.iter().map(|layer| blob_row("  layer", layer)));
    rows
}
