//! The world map, with each region's state and the links between them.

mod geometry;

use api::resources::status::{Region, Status};
use itertools::Itertools as _;
use maud::{Html, html};

use self::geometry::{Canvas, Curve, Point, Rect};
use super::{figures, labels};
use crate::assets;

/// The map is laid out for each of these sizes, so that its text stays legible. The stylesheet shows one.
const LAYOUTS: [(&str, Point); 3] =
    [("map-wide", Point(1060.0, 380.0)), ("map-medium", Point(660.0, 330.0)), ("map-narrow", Point(350.0, 250.0))];
/// With more regions, only the links of one region are drawn.
const MESH_REGIONS_MAX: usize = 4;
/// With less width per region, labels have only the name. The marker's symbol still shows the state.
const CAPTION_WIDTH_MIN: f64 = 80.0;

/// `focus` is the region whose links are always drawn.
pub(super) fn render(status: &Status, focus: &str) -> Html {
    let has_land = status.regions.iter().any(|region| region.location.is_some());
    let (placed, unplaced): (Vec<_>, Vec<_>) =
        status.regions.iter().partition(|region| region.location.is_some() == has_land);
    let is_mesh = placed.len() <= MESH_REGIONS_MAX;
    html! {
        figure.card.map data-key="map" {
            div.map-canvas {
                @for (class, size) in LAYOUTS {
                    svg.(class) viewBox={ "0 0 " (size.0) " " (size.1) } role="group" aria-label="Map of the regions" {
                        (draw(status, size, &placed, (!is_mesh).then_some(focus), has_land))
                    }
                }
            }
            figcaption {
                @if placed.len() > 1 {
                    span.map-key {
                        @if status.figures.is_some() { "Round trip" } @else { "Link" }
                        @if !is_mesh { " from " (focus) }
                    }
                    span.map-key.broken { "No known contact" }
                }
                @for link in &status.broken_links {
                    span.map-key.cut {
                        "Broken: " (link.from) @if link.both_directions { " ↔ " } @else { " → " } (link.to)
                    }
                }
                @if !unplaced.is_empty() {
                    span.row {
                        "Without a location:"
                        @for region in unplaced {
                            a.chip href=(labels::url(region)) { (region.name) " · " (caption(region)) }
                        }
                    }
                }
                span.map-credit {
                    @if has_land { "Made with Natural Earth" }
                    @else { "Regions that join with " code { "--location" } " appear on a world map." }
                }
            }
        }
    }
}

fn draw(status: &Status, size: Point, regions: &[&Region], focus: Option<&str>, has_land: bool) -> Html {
    let position = |(index, region): (usize, &&Region)| match region.location {
        Some(location) => geometry::project(location.latitude, location.longitude),
        None => geometry::on_ring(index, regions.len()),
    };
    let points = regions.iter().enumerate().map(position).collect_vec();
    let mut canvas = Canvas::fit(size, &points);
    let markers = regions.iter().zip(points).map(|(region, point)| (*region, canvas.add_marker(point))).collect_vec();
    let links = (markers.iter().array_combinations())
        .map(|[one, other]| (one, other, Link::between(status, one.0, other.0)))
        .filter(|(one, other, link)| link.is_cut || focus.is_none_or(|name| one.0.name == name || other.0.name == name))
        .map(|(one, other, link)| (canvas.add_link(one.1, other.1), link))
        .collect_vec();
    let has_captions = size.0 / regions.len() as f64 >= CAPTION_WIDTH_MIN;
    let boxes =
        markers.iter().map(|(region, at)| canvas.add_label(*at, label_size(region, has_captions))).collect_vec();
    let land = canvas.land();
    html! {
        @if has_land {
            image href=(assets::url("land.svg")) transform=(translate(land.corner())) aria-hidden="true"
                width=(land.size.0.round()) height=(land.size.1.round()) {}
        }
        @for (Curve([start, control, end]), link) in &links {
            path.map-link.broken[!link.is_up].cut[link.is_cut]
                d={ "M" (pair(*start)) "Q" (pair(*control)) " " (pair(*end)) } {}
        }
        @for ((_, at), label) in markers.iter().zip(&boxes) {
            @if let Some(label) = label { path.map-stem d={ "M" (pair(*at)) " " (pair(label.center)) } {} }
        }
        @for (curve, text) in links.iter().filter_map(|(curve, link)| Some((curve, link.round_trip.as_ref()?))) {
            @if let Some(label) = canvas.add_link_label(curve, Point(52.0, 19.0)) {
                g.map-time transform=(translate(label.center)) aria-hidden="true" {
                    (frame(label.size)) text y="4" { (text) }
                }
            }
        }
        @for ((region, at), label) in markers.iter().zip(boxes) { (marker(region, *at, label, has_captions)) }
    }
}

struct Link {
    is_up: bool,
    /// Both ends are running, and one cannot connect to the other.
    is_cut: bool,
    round_trip: Option<String>,
}

impl Link {
    fn between(status: &Status, one: &Region, other: &Region) -> Link {
        let measured = |from: &Region, to: &Region| {
            from.figures.as_ref()?.links.iter().find(|link| link.region == to.name)?.round_trip_us
        };
        let micros = measured(one, other).into_iter().chain(measured(other, one)).min();
        let is_up = [one.reachable, other.reachable] == [Some(true); 2] && (micros.is_some() || one.figures.is_none());
        let has_end =
            |region: &Region, ends: [&String; 2]| region.members.iter().any(|member| ends.contains(&&member.name));
        let mut ends = status.broken_links.iter().map(|link| [&link.from, &link.to]);
        let is_cut = ends.any(|ends| has_end(one, ends) && has_end(other, ends));
        Link { is_up, is_cut, round_trip: micros.filter(|_| is_up && !is_cut).map(figures::round_trip) }
    }
}

fn caption(region: &Region) -> String {
    let nodes = labels::nodes(region);
    [Some(labels::states(region)[0].1), nodes.as_deref(), labels::role(region)].into_iter().flatten().join(" · ")
}

/// An estimate, because the server does not know the browser's font.
fn label_size(region: &Region, has_caption: bool) -> Point {
    let width = |char| match char {
        'm' | 'w' => 1.0,
        'i' | 'j' | 'l' | ' ' | '·' => 0.3,
        _ => 0.6,
    };
    let ems = |text: &str| text.chars().map(width).sum::<f64>();
    if !has_caption {
        return Point((13.0 * ems(&region.name)).round() + 14.0, 24.0);
    }
    Point((13.0 * ems(&region.name)).max(11.0 * ems(&caption(region))).round() + 20.0, 40.0)
}

fn marker(region: &Region, at: Point, label: Option<Rect>, has_caption: bool) -> Html {
    let tone = labels::states(region)[0].0;
    html! {
        a.map-region.(tone.class) href=(labels::url(region)) aria-label={ (region.name) " " (caption(region)) } {
            g transform=(translate(at)) {
                circle.map-halo.leader[region.is_leader] r="14" {}
                circle.map-dot r="9" {}
                path d=(tone.glyph) {}
            }
            @if let Some(label) = label {
                g transform=(translate(label.center)) {
                    (frame(label.size))
                    text.map-name y=(if has_caption { -3 } else { 4 }) { (region.name) } " "
                    @if has_caption { text.map-state y="12" { (caption(region)) } }
                }
            }
        }
    }
}

fn frame(Point(width, height): Point) -> Html {
    html! { rect x=(-width / 2.0) y=(-height / 2.0) width=(width) height=(height) rx="9" {} }
}

fn pair(Point(x, y): Point) -> String {
    format!("{} {}", x.round() as i32, y.round() as i32)
}

fn translate(to: Point) -> String {
    format!("translate({})", pair(to))
}
