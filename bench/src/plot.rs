//! Takes panels of points and lines, and renders them as one SVG document.

mod labels;

use std::ops::Range;

use anyhow::{Result, anyhow};
use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint};
use plotters::coord::{CoordTranslate, Shift};
use plotters::prelude::*;

use self::labels::{Rectangle, Room};

/// Panels beside each other.
const COLUMNS: usize = 2;
/// Width and height of a panel, in points.
const PANEL: (u32, u32) = (560, 420);
/// Font sizes in points: titles, axis labels and legend, and labels of data points.
const TITLE: u32 = 17;
const TEXT: u32 = 13;
const NOTE: u32 = 11;
/// The height of a line of the caption.
const CAPTION_LINE: u32 = 18;
const FONT: &str = "sans-serif";
/// They differ in print without colour too.
const COLOURS: [RGBColor; 5] = [
    RGBColor(0, 68, 136),
    RGBColor(214, 110, 0),
    RGBColor(0, 150, 110),
    RGBColor(160, 40, 130),
    RGBColor(110, 110, 110),
];
/// How far an axis extends past its points, as a fraction of its length.
const MARGIN: f64 = 0.08;
/// So much of the upper end is left to the legend.
const HEADROOM: f64 = 0.3;
/// Ticks on an axis, at most, of values.
const TICKS: f64 = 8.0;

/// How values lie on an axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scale {
    /// From 0 on.
    Linear,
    /// Logarithmic. Values of 0 or less are not drawn.
    Log,
    /// 0, 1, 2, ... by name.
    Names,
}

/// One axis.
#[derive(Clone, Debug)]
pub(crate) struct Axis {
    /// What it shows, with its unit.
    pub(crate) label: String,
    pub(crate) scale: Scale,
    /// With [`Scale::Names`]: of the values 0, 1, 2, ...
    pub(crate) names: Vec<String>,
    /// Extra values that the axis must include, so that panels can share an axis.
    pub(crate) holds: Vec<f64>,
}

impl Axis {
    /// An axis from 0 on.
    pub(crate) fn linear(label: &str) -> Axis {
        Axis { label: label.to_owned(), scale: Scale::Linear, names: Vec::new(), holds: Vec::new() }
    }

    /// A logarithmic axis.
    pub(crate) fn log(label: &str) -> Axis {
        Axis { label: label.to_owned(), scale: Scale::Log, names: Vec::new(), holds: Vec::new() }
    }

    /// An axis of names.
    pub(crate) fn names(label: &str, names: Vec<String>) -> Axis {
        Axis { label: label.to_owned(), scale: Scale::Names, names, holds: Vec::new() }
    }
}

/// A point, and what is written beside it.
#[derive(Clone, Debug)]
pub(crate) struct Point {
    pub(crate) x: f64,
    pub(crate) y: f64,
    pub(crate) note: String,
}

/// Points that belong together.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    /// What the legend says.
    pub(crate) name: String,
    pub(crate) points: Vec<Point>,
}

/// One picture of those in the file.
#[derive(Clone, Debug)]
pub(crate) struct Panel {
    pub(crate) title: String,
    pub(crate) x: Axis,
    pub(crate) y: Axis,
    /// Whether lines join the points of a series: not where nothing lies between them.
    pub(crate) lines: bool,
    pub(crate) series: Vec<Series>,
}

impl Axis {
    /// The coordinate of a value.
    fn place(&self, value: f64) -> f64 {
        if self.scale == Scale::Log { value.log10() } else { value }
    }

    /// The coordinate range of the axis.
    fn range(&self, values: impl Iterator<Item = f64>, headroom: f64) -> Range<f64> {
        if self.scale == Scale::Names {
            return -0.5..self.names.len() as f64 - 0.5;
        }
        let values = values.chain(self.holds.iter().copied());
        let places = values.map(|value| self.place(value)).filter(|place| place.is_finite());
        let (low, high) = places
            .fold((f64::MAX, f64::MIN), |(low, high), place| (low.min(place), high.max(place)));
        if low > high {
            return 0.0..1.0;
        }
        let low = if self.scale == Scale::Linear { low.min(0.0) } else { low };
        let length = (high - low).max(if self.scale == Scale::Log { 0.3 } else { 1e-9 });
        let below = if self.scale == Scale::Log { MARGIN * length } else { 0.0 };
        low - below..high + length * (MARGIN + headroom)
    }

    /// The coordinates of the labelled ticks.
    fn ticks(&self, range: &Range<f64>) -> Vec<f64> {
        let inside = |place: &f64| range.contains(place);
        match self.scale {
            Scale::Names => (0..self.names.len()).map(|i| i as f64).collect(),
            Scale::Linear => {
                let rough = (range.end - range.start) / TICKS;
                let power = 10f64.powf(rough.log10().floor());
                let steps = [1.0, 2.0, 5.0, 10.0].map(|factor| factor * power);
                let step = steps.into_iter().find(|step| *step >= rough).unwrap_or(rough);
                let first = (range.start / step).ceil() as i64;
                (first..).map(|i| i as f64 * step).take_while(|at| *at < range.end).collect()
            }
            Scale::Log => {
                let decades = range.start.floor() as i32..=range.end.ceil() as i32;
                let within: &[f64] = match range.end - range.start {
                    length if length < 1.0 => &[1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 7.0],
                    length if length < 2.7 => &[1.0, 2.0, 5.0],
                    _ => &[1.0],
                };
                let each =
                    |decade: i32| within.iter().map(move |f| (f * 10f64.powi(decade)).log10());
                decades.flat_map(each).filter(inside).collect()
            }
        }
    }

    /// The label at a coordinate.
    fn name(&self, place: f64) -> String {
        match self.scale {
            Scale::Names => self.names.get(place.round() as usize).cloned().unwrap_or_default(),
            Scale::Linear => number(place),
            Scale::Log => number(10f64.powf(place)),
        }
    }
}

/// An axis as drawn: its coordinate range and ticks.
#[derive(Clone)]
struct Places {
    range: Range<f64>,
    ticks: Vec<f64>,
}

impl Ranged for Places {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, place: &f64, (from, to): (i32, i32)) -> i32 {
        let part = (place - self.range.start) / (self.range.end - self.range.start);
        from + (f64::from(to - from) * part).round() as i32
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        if hint.weight().allow_light_points() { Vec::new() } else { self.ticks.clone() }
    }

    fn range(&self) -> Range<f64> {
        self.range.clone()
    }
}

/// 1500 as 1500, 80000 as 80k, 0.25 as 0.25.
fn number(value: f64) -> String {
    let short = |value: f64| {
        let text = format!("{value:.2}");
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    match value.abs() {
        v if v >= 1e6 => short(value / 1e6) + "M",
        v if v >= 1e4 => short(value / 1e3) + "k",
        _ => short(value),
    }
}

/// The panels as an SVG document. A picture travels without its table, so the lines of `caption`
/// say where it was measured.
pub(crate) fn render(panels: &[Panel], caption: &[String]) -> Result<String> {
    let mut svg = String::new();
    let columns = COLUMNS.min(panels.len()).max(1);
    let rows = panels.len().div_ceil(columns).max(1);
    let panels_height = PANEL.1 * rows as u32;
    let size = (PANEL.0 * columns as u32, panels_height + CAPTION_LINE * caption.len() as u32);
    {
        let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        // Its errors name the string's lifetime.
        let failed = |error: DrawingAreaErrorKind<_>| anyhow!("cannot draw the figures: {error}");
        root.fill(&WHITE).map_err(failed)?;
        let (above, below) = root.split_vertically(panels_height);
        for (line, text) in (0..).zip(caption) {
            let at = (12, line * CAPTION_LINE as i32);
            below.draw(&Text::new(text.as_str(), at, (FONT, TEXT))).map_err(failed)?;
        }
        for (area, panel) in above.split_evenly((rows, columns)).iter().zip(panels) {
            draw_panel(area, panel).map_err(failed)?;
        }
        root.present().map_err(failed)?;
    }
    Ok(svg)
}

type Drawn<B> = Result<(), DrawingAreaErrorKind<<B as DrawingBackend>::ErrorType>>;

fn draw_panel<B: DrawingBackend>(area: &DrawingArea<B, Shift>, panel: &Panel) -> Drawn<B> {
    let points = || panel.series.iter().flat_map(|series| &series.points);
    let xs = panel.x.range(points().map(|point| point.x), 0.0);
    let ys = panel.y.range(points().map(|point| point.y), HEADROOM);
    let (x_ticks, y_ticks) = (panel.x.ticks(&xs), panel.y.ticks(&ys));
    let mut chart = ChartBuilder::on(area)
        .caption(&panel.title, (FONT, TITLE))
        .margin(12)
        .margin_right(24)
        .x_label_area_size(44)
        .y_label_area_size(62)
        .build_cartesian_2d(
            Places { range: xs, ticks: x_ticks },
            Places { range: ys, ticks: y_ticks },
        )?;
    chart
        .configure_mesh()
        .bold_line_style(BLACK.mix(0.15))
        .light_line_style(TRANSPARENT)
        .label_style((FONT, TEXT))
        .axis_desc_style((FONT, TEXT))
        .x_desc(&panel.x.label)
        .y_desc(&panel.y.label)
        .x_label_formatter(&|place| panel.x.name(*place))
        .y_label_formatter(&|place| panel.y.name(*place))
        .draw()?;
    let placed = |point: &Point| (panel.x.place(point.x), panel.y.place(point.y));
    let there = |place: &(f64, f64)| place.0.is_finite() && place.1.is_finite();
    let pixels = chart.as_coord_spec().clone();
    let dots: Vec<_> =
        points().map(placed).filter(there).map(|place| pixels.translate(&place)).collect();
    let (x, y) = chart.plotting_area().get_pixel_range();
    let legend = legend_area((x.start, y.start), panel);
    let mut room = Room::new(Rectangle { x, y }, legend, &dots);
    for series in panel.series.iter().filter(|_| panel.lines) {
        let places = series.points.iter().map(placed).filter(there);
        let corners = Vec::from_iter(places.map(|place| pixels.translate(&place)));
        corners.windows(2).for_each(|ends| room.take_line(ends[0], ends[1]));
    }
    for (series, colour) in panel.series.iter().zip(COLOURS.iter().cycle()) {
        let places: Vec<_> = series.points.iter().map(placed).filter(there).collect();
        if panel.lines {
            chart.draw_series(LineSeries::new(places.iter().copied(), colour.stroke_width(2)))?;
        }
        chart
            .draw_series(places.iter().map(|place| Circle::new(*place, 4, colour.filled())))?
            .label(&series.name)
            .legend(|(x, y)| Circle::new((x + 9, y), 4, colour.filled()));
        let notes = series.points.iter().filter(|point| !point.note.is_empty());
        chart.draw_series(notes.filter(|point| there(&placed(point))).filter_map(|point| {
            let offset = room.place(pixels.translate(&placed(point)), &point.note, NOTE)?;
            let text =
                Text::new(point.note.clone(), offset, (FONT, NOTE).into_font().color(colour));
            Some(EmptyElement::at(placed(point)) + text)
        }))?;
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .background_style(WHITE.mix(0.85))
        .border_style(BLACK.mix(0.3))
        .label_font((FONT, TEXT))
        .draw()
}

/// The most that the legend covers, in the upper left `corner` of a panel.
fn legend_area(corner: (i32, i32), panel: &Panel) -> Rectangle {
    // plotters adds a margin, and a column for the dots.
    const FRAME: (i32, i32) = (55, 25);
    let names = panel.series.iter().map(|series| Rectangle::of_text(corner, &series.name, TEXT));
    let right = names.map(|name| name.x.end).max().unwrap_or(corner.0) + FRAME.0;
    let bottom = corner.1 + (panel.series.len() as u32 * TEXT * 5 / 4) as i32 + FRAME.1;
    Rectangle { x: corner.0..right, y: corner.1..bottom }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn panel() -> Panel {
        let point = |x, y: f64| Point { x, y, note: number(y) };
        let points = vec![point(0.0, 80.0), point(1.0, 160.0), point(2.0, 0.0)];
        let names = ["0/0", "0/4096", "a < b & c"].map(str::to_owned).to_vec();
        Panel {
            title: "Figure 3a".into(),
            x: Axis::names("payload (bytes)", names),
            y: Axis::log("latency (us)"),
            lines: true,
            series: vec![Series { name: "p50 <median>".into(), points }],
        }
    }

    #[test]
    fn what_is_written_stands_in_the_picture() {
        let svg = render(&[panel(), panel(), panel()], &["On a machine".into()]).unwrap();
        for text in [
            "Figure 3a",
            "payload (bytes)",
            "latency (us)",
            "a &lt; b &amp; c",
            "160",
            "On a machine",
        ] {
            assert!(svg.contains(text), "no {text}: {svg}");
        }
        assert!(svg.contains("width=\"1120\" height=\"858\""), "{svg}");
    }

    #[test]
    fn panels_without_points_are_drawn_too() {
        let empty = Panel { series: Vec::new(), ..panel() };
        assert!(render(&[empty], &[]).unwrap().contains("Figure 3a"));
        assert!(render(&[], &[]).is_ok());
    }

    #[test]
    fn axes_hold_their_points_and_name_round_places() {
        let axis = Axis::linear("requests/s");
        let range = axis.range([900.0, 88_000.0].into_iter(), 0.0);
        assert!(range.start == 0.0 && range.end > 88_000.0 && range.end < 100_000.0, "{range:?}");
        let names: Vec<_> = axis.ticks(&range).iter().map(|tick| axis.name(*tick)).collect();
        assert_eq!(names, ["0", "20k", "40k", "60k", "80k"]);
        let axis = Axis { holds: vec![900.0], ..Axis::log("latency (us)") };
        let range = axis.range([70.0].into_iter(), 0.0);
        let names: Vec<_> = axis.ticks(&range).iter().map(|tick| axis.name(*tick)).collect();
        assert_eq!(names, ["100", "200", "500", "1000"]);
    }

    #[test]
    fn numbers_are_short() {
        let texts = [0.0, 0.25, 1500.0, 80_000.0, 2.5e6].map(number);
        assert_eq!(texts, ["0", "0.25", "1500", "80k", "2.5M"]);
    }
}
