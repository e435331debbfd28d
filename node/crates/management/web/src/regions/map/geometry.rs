//! Projects regions onto a canvas, and finds space for their markers and labels.

use std::f64::consts::TAU;

use itertools::Itertools as _;

/// The coordinate system of assets/land.svg, which assets/make-land.py defines.
const LAND_SCALE: f64 = 720.0;
const LAND_SIZE: Point = Point(4000.0, 2000.0);
/// The coastline is too coarse for more canvas units per unit of land.
const ZOOM_MAX: f64 = 1.2;
const MARKER_SIZE: Point = Point(24.0, 24.0);
const GAP: f64 = 3.0;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Point(pub(super) f64, pub(super) f64);

#[derive(Clone, Copy, Debug)]
pub(super) struct Rect {
    pub(super) center: Point,
    pub(super) size: Point,
}

impl Rect {
    pub(super) fn corner(&self) -> Point {
        Point(self.center.0 - self.size.0 / 2.0, self.center.1 - self.size.1 / 2.0)
    }

    fn is_near(&self, other: &Rect) -> bool {
        (self.center.0 - other.center.0).abs() < (self.size.0 + other.size.0) / 2.0 + GAP
            && (self.center.1 - other.center.1).abs() < (self.size.1 + other.size.1) / 2.0 + GAP
    }
}

/// The Natural Earth projection.
pub(super) fn project(latitude: f64, longitude: f64) -> Point {
    let phi = latitude.to_radians();
    let sum = |terms: [(f64, i32); 5]| terms.iter().map(|(factor, power)| factor * phi.powi(*power)).sum::<f64>();
    let width = sum([(0.8707, 0), (-0.131979, 2), (-0.013791, 4), (0.003971, 10), (-0.001529, 12)]);
    let height = sum([(1.007226, 1), (0.015085, 3), (-0.044475, 7), (0.028874, 9), (-0.005916, 11)]);
    Point(LAND_SCALE * longitude.to_radians() * width, -LAND_SCALE * height)
}

/// A position on an ellipse, for a diagram without geography.
pub(super) fn on_ring(index: usize, count: usize) -> Point {
    let (sine, cosine) = (TAU * index as f64 / count as f64).sin_cos();
    Point(-200.0 * cosine, -110.0 * sine)
}

/// A quadratic curve: start, control point and end.
pub(super) struct Curve(pub(super) [Point; 3]);

impl Curve {
    fn at(&self, t: f64) -> Point {
        let [start, control, end] = self.0;
        let blend =
            |start: f64, control: f64, end: f64| (1.0 - t) * ((1.0 - t) * start + 2.0 * t * control) + t * t * end;
        Point(blend(start.0, control.0, end.0), blend(start.1, control.1, end.1))
    }
}

pub(super) struct Canvas {
    size: Point,
    /// The projected point in the middle of the canvas.
    focus: Point,
    zoom: f64,
    occupied: Vec<Rect>,
    markers: Vec<Point>,
    /// Points along the links, which labels avoid if they can.
    link_points: Vec<Point>,
}

impl Canvas {
    /// Zooms to the projected points, with a margin for labels.
    pub(super) fn fit(size: Point, points: &[Point]) -> Canvas {
        let range = |axis: fn(&Point) -> f64| points.iter().map(axis).minmax().into_option().unwrap_or_default();
        let ((left, right), (top, bottom)) = (range(|point| point.0), range(|point| point.1));
        let zoom = (0.7 * size.0 / (right - left)).min(0.62 * size.1 / (bottom - top));
        let zoom = if zoom.is_finite() { zoom.min(ZOOM_MAX) } else { ZOOM_MAX / 2.0 };
        // Show land rather than the empty space above the Arctic, but keep a world that fits in the middle.
        let northernmost = ((size.1 / zoom - LAND_SIZE.1) / 2.0 - 40.0).min(-250.0);
        let middle = top.midpoint(bottom).max(northernmost);
        let focus = Point(left.midpoint(right), middle.min(top + 0.33 * size.1 / zoom));
        Canvas { size, focus, zoom, occupied: Vec::new(), markers: Vec::new(), link_points: Vec::new() }
    }

    fn locate(&self, Point(x, y): Point) -> Point {
        Point((x - self.focus.0) * self.zoom + self.size.0 / 2.0, (y - self.focus.1) * self.zoom + self.size.1 / 2.0)
    }

    pub(super) fn land(&self) -> Rect {
        Rect { center: self.locate(Point(0.0, 0.0)), size: Point(LAND_SIZE.0 * self.zoom, LAND_SIZE.1 * self.zoom) }
    }

    /// Occupies the first candidate that is free and on the canvas.
    fn occupy(&mut self, size: Point, centers: impl IntoIterator<Item = Point>) -> Option<Rect> {
        let found = centers.into_iter().map(|center| Rect { center, size }).find(|rect| {
            let Point(left, top) = rect.corner();
            let margin = left.min(top).min(self.size.0 - left - size.0).min(self.size.1 - top - size.1);
            margin >= GAP && !self.occupied.iter().any(|other| other.is_near(rect))
        });
        self.occupied.extend(found);
        found
    }

    /// Shifts a marker if its place is taken.
    pub(super) fn add_marker(&mut self, projected: Point) -> Point {
        let exact = self.locate(projected);
        let nearby = (0..16).map(|step| 7.0 * f64::from(step)).flat_map(|reach| around(exact, Point(reach, reach)));
        let marker = self.occupy(MARKER_SIZE, nearby).map_or(exact, |rect| rect.center);
        self.markers.push(marker);
        marker
    }

    /// Bows the link upwards, unless it would then seem to pass through another region.
    pub(super) fn add_link(&mut self, one: Point, other: Point) -> Curve {
        let (start, end) = if one.0 <= other.0 { (one, other) } else { (other, one) };
        let bowed = |bow: f64| {
            let x = start.0.midpoint(end.0) + bow * (end.1 - start.1);
            Curve([start, Point(x, start.1.midpoint(end.1) - bow * (end.0 - start.0)), end])
        };
        let samples = |curve: Curve| (1..32).map(move |step| curve.at(f64::from(step) / 32.0));
        let is_clear = |point: Point| {
            let mut others = self.markers.iter().filter(|marker| ![start, end].contains(marker));
            point.1 > 12.0 && others.all(|marker| (marker.0 - point.0).hypot(marker.1 - point.1) > 34.0)
        };
        let bow = [0.18, -0.2, -0.36].into_iter().find(|bow| samples(bowed(*bow)).all(is_clear)).unwrap_or(0.18);
        self.link_points.extend(samples(bowed(bow)));
        bowed(bow)
    }

    /// Places a label as near to its marker as possible. `None` if the canvas is full.
    pub(super) fn add_label(&mut self, marker: Point, size: Point) -> Option<Rect> {
        (0..12).find_map(|step| {
            let distance = 17.0 + 14.0 * f64::from(step);
            let mut centers = around(marker, Point(size.0 / 2.0 + distance, size.1 / 2.0 + distance));
            centers.sort_by_cached_key(|center| {
                let is_covered = |point: &&Point| {
                    (point.0 - center.0).abs() < size.0 / 2.0 + GAP && (point.1 - center.1).abs() < size.1 / 2.0 + GAP
                };
                self.link_points.iter().filter(is_covered).count()
            });
            self.occupy(size, centers)
        })
    }

    pub(super) fn add_link_label(&mut self, curve: &Curve, size: Point) -> Option<Rect> {
        self.occupy(size, [0.5, 0.42, 0.58, 0.34, 0.66, 0.26, 0.74].map(|t| curve.at(t)))
    }
}

/// Points on a rectangle around `center`: first the middles of its sides, last its corners.
fn around(center: Point, reach: Point) -> [Point; 12] {
    [(0, 2), (0, -2), (2, 0), (-2, 0), (1, 2), (-1, 2), (1, -2), (-1, -2), (2, 2), (-2, 2), (2, -2), (-2, -2)]
        .map(|(x, y)| Point(center.0 + f64::from(x) * reach.0 / 2.0, center.1 + f64::from(y) * reach.1 / 2.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_readable(size: Point, points: &[Point]) {
        let mut canvas = Canvas::fit(size, points);
        let markers = points.iter().map(|point| canvas.add_marker(*point)).collect_vec();
        let mut shapes = markers.iter().map(|center| Rect { center: *center, size: MARKER_SIZE }).collect_vec();
        shapes.extend(markers.iter().map(|marker| canvas.add_label(*marker, Point(80.0, 38.0)).expect("has space")));
        assert!(shapes.iter().array_combinations().all(|[one, other]| !one.is_near(other)), "{shapes:?}");
    }

    #[test]
    fn regions_in_one_city_are_readable_on_a_phone() {
        assert_readable(Point(350.0, 280.0), &[project(48.9, 2.4); 5]);
    }

    proptest::proptest! {
        #[test]
        fn labels_never_collide(places in proptest::collection::vec((-90.0..90.0, -180.0..180.0), 1..10)) {
            let points = places.into_iter().map(|(latitude, longitude)| project(latitude, longitude)).collect_vec();
            assert_readable(Point(1060.0, 400.0), &points);
        }
    }
}
