//! The components that pages are made of. Their styles are in `assets/components.css`.

mod blocks;
mod controls;
mod icons;
mod links;
mod tables;
mod values;
mod wording;

pub(crate) use blocks::{
    badge, block_badge, card, card_with, chip, disclosure, empty, facts, meter, non_empty, notice, panel, public_badge,
    stat, stats, unapplied, warnings, without_green,
};
pub(crate) use controls::{button, command, copyable, danger_button, pager, primary_button, search, tabs};
pub(crate) use icons::{Icon, Tone, icon};
pub(crate) use links::{NamespaceTab, block_url, image_url, pulls_url, repository_url, shell, url};
pub(crate) use tables::{table, table_or};
pub(crate) use values::{
    ago, code, count, digest, duration, format_count, format_duration, format_size, none, plural, prose, sentence,
    short_digest, short_name, size, text, timestamp,
};
pub(crate) use wording::{in_past_tense, with_field_names, without_flags};
