//! Line icons on a 16 by 16 grid, and the tones that pair a shape with a colour.

use maud::{Html, html};

/// The data of an SVG path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Icon(&'static str);

impl Icon {
    pub(crate) const ARROW: Icon = Icon("M3 8h10M9 4l4 4-4 4");
    pub(crate) const BOX: Icon = Icon("M8 1.6l5.7 3v6.8L8 14.4l-5.7-3V4.6zM2.5 4.8L8 7.8l5.5-3M8 7.8v6.4");
    pub(crate) const CHECK: Icon = Icon("M8 1.7a6.3 6.3 0 1 0 .01 0zM5.3 8.2l1.9 1.9 3.5-3.9");
    pub(crate) const CLOCK: Icon = Icon("M8 1.7a6.3 6.3 0 1 0 .01 0zM8 4.6V8l2.3 1.5");
    pub(crate) const COPY: Icon = Icon("M5.8 5.8h8v8h-8zM3.4 10.2H2.2v-8h8v1.2");
    pub(crate) const ERROR: Icon = Icon("M5.4 1.8h5.2l3.6 3.6v5.2l-3.6 3.6H5.4l-3.6-3.6V5.4zM6 6l4 4M10 6l-4 4");
    pub(crate) const FILE: Icon = Icon("M3.3 1.8h6l3.4 3.4v9H3.3zM9 2v3.5h3.5M5.8 8.6h4.4M5.8 11.2h3");
    pub(crate) const FOLDER: Icon = Icon("M1.8 3h4.3l1.6 2h6.5v8H1.8z");
    pub(crate) const GLOBE: Icon =
        Icon("M8 1.7a6.3 6.3 0 1 0 .01 0zM1.8 8h12.4M8 1.7c-3.6 3.4-3.6 9.2 0 12.6 3.6-3.4 3.6-9.2 0-12.6");
    pub(crate) const INFO: Icon = Icon("M8 1.7a6.3 6.3 0 1 0 .01 0zM8 7.6V11M8 5.1v.1");
    pub(crate) const KEY: Icon = Icon("M5 8a3 3 0 1 0 .01 0zM7.2 8.8l6-6M11.5 4.5l2 2M9.5 6.5l1.3 1.3");
    pub(crate) const LAYERS: Icon = Icon("M8 2l6 3.2-6 3.2-6-3.2zM2 8.2l6 3.2 6-3.2M2 11.1l6 3.2 6-3.2");
    pub(crate) const LIST: Icon = Icon("M5.8 3.8H14M5.8 8H14M5.8 12.2H14M2.2 3.8h.6M2.2 8h.6M2.2 12.2h.6");
    pub(crate) const LOGOUT: Icon = Icon("M6.3 2.3H2.5v11.4h3.8M6.5 8H14M11 5l3 3-3 3");
    pub(crate) const MENU: Icon = Icon("M2 4h12M2 8h12M2 12h12");
    pub(crate) const PAUSE: Icon = Icon("M2.3 2.3h11.4v11.4H2.3zM6.4 5.6v4.8M9.6 5.6v4.8");
    pub(crate) const PEOPLE: Icon = Icon(
        "M6 2.5a2.5 2.5 0 1 0 .01 0zM1.5 13.5c.3-4.8 8.7-4.8 9 0\
         M11 2.8c2.2.8 2.2 3.6 0 4.4M12.4 10q1.9 1 2.1 3.5",
    );
    pub(crate) const PLUS: Icon = Icon("M8 3v10M3 8h10");
    pub(crate) const PROGRESS: Icon =
        Icon("M2.3 7a5.8 5.8 0 0 1 10.8-1.7M13.5 2v3.5H10M13.7 9a5.8 5.8 0 0 1-10.8 1.7M2.5 14v-3.5H6");
    pub(crate) const ROBOT: Icon = Icon("M2.8 5.3h10.4v8H2.8zM8 5.3v-3h1.5M6 8.5v1.2M10 8.5v1.2M1 8.5v2M15 8.5v2");
    pub(crate) const SEARCH: Icon = Icon("M7 2.2a4.8 4.8 0 1 0 .01 0zM10.6 10.6L14 14");
    pub(crate) const SERVER: Icon = Icon("M2 2.4h12v4.5H2zM2 9.1h12v4.5H2zM4.5 4.7h.3M4.5 11.4h.3");
    pub(crate) const SHIELD: Icon = Icon("M8 1.6l5.3 2v4.2q0 4.4-5.3 6.6-5.3-2.2-5.3-6.6V3.6z");
    pub(crate) const SLIDERS: Icon =
        Icon("M2 4.6h2M7.8 4.6H14M2 11.4h6.2M12 11.4h2M5.9 2.7a1.9 1.9 0 1 0 .01 0zM10.1 9.5a1.9 1.9 0 1 0 .01 0z");
    pub(crate) const TAG: Icon = Icon("M2 2h5.8l6.4 6.4-5.8 5.8L2 7.8zM5.2 5.2h.1");
    pub(crate) const THEME: Icon = Icon("M8 1.7a6.3 6.3 0 1 0 .01 0zM8 2v12M8 6l3-3M8 9.5L13 4.5M8 13l6-6");
    pub(crate) const TRASH: Icon = Icon("M2.3 4.2h11.4M6 4V2h4v2M3.7 4.4l.7 9.6h7.2l.7-9.6M6.6 7v4.2M9.4 7v4.2");
    pub(crate) const USER: Icon = Icon("M8 2a2.8 2.8 0 1 0 .01 0zM2.8 14c.4-5.2 10-5.2 10.4 0");
    pub(crate) const WARNING: Icon = Icon("M8 2l6.6 11.6H1.4zM8 6.4v3M8 11.5v.1");
    pub(crate) const WEBHOOK: Icon = Icon("M14 2L9.8 14 7.2 8.8 2 6.2zM7.2 8.8L14 2");
}

/// A decorative icon. The text next to it carries the meaning.
pub(crate) fn icon(icon: Icon) -> Html {
    html! { svg.icon viewBox="0 0 16 16" aria-hidden="true" { path d=(icon.0) {} } }
}

/// A kind of state. Each has its own shape, so that colour is never the only difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tone {
    /// The CSS class that sets `--tone` and `--tone-soft`.
    pub(crate) class: &'static str,
    icon: Icon,
    /// The SVG path inside a region's marker on the map.
    pub(crate) glyph: &'static str,
}

impl Tone {
    pub(crate) const GOOD: Tone = Tone { class: "good", icon: Icon::CHECK, glyph: "M-3.5 0l2.5 2.5 4.5-5" };
    pub(crate) const BUSY: Tone = Tone { class: "busy", icon: Icon::PROGRESS, glyph: "M0-4v8m-3-3 3 3 3-3" };
    pub(crate) const WARNING: Tone = Tone { class: "warning", icon: Icon::WARNING, glyph: "M0-4v4.5m0 3.4v.1" };
    pub(crate) const BAD: Tone = Tone { class: "bad", icon: Icon::ERROR, glyph: "M-3-3l6 6m0-6-6 6" };
    pub(crate) const PAUSED: Tone = Tone { class: "paused", icon: Icon::PAUSE, glyph: "M-2-3v6m4-6v6" };
    pub(crate) const NEUTRAL: Tone = Tone { class: "neutral", icon: Icon::INFO, glyph: "M-3 0h6" };

    pub(crate) fn icon(self) -> Html {
        icon(self.icon)
    }
}
