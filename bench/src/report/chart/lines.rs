//! Draws lines on two axes, with reference lines and with time spans above them.
//!
//! Invariant: a line is interrupted where a value is unknown, and never drawn across the gap.

use std::io;

use plotters::prelude::*;
use plotters::style::text_anchor::HPos;

use super::axis::Axis;
use super::canvas::{Canvas, Drawn, Font, GRID, INK, Layer, MUTED, Pixel};
use crate::report::series::Series;

const TICK: Font = Font::new(12, MUTED);
const ANNOTATION: Font = Font::new(11, INK);
const SPAN_HEIGHT: i32 = 14;

/// A line plot.
pub struct Lines {
    pub x: Axis,
    pub x_title: &'static str,
    pub y: Axis,
    pub y_title: &'static str,
    pub lines: Vec<Line>,
    /// Whether each point has a marker.
    pub has_markers: bool,
    pub rule: Option<Rule>,
    pub spans: Vec<Span>,
}

/// The points of one series.
pub struct Line {
    pub series: Series,
    pub points: Vec<Point>,
}

/// A point of a line.
#[derive(Clone, Copy, Default)]
pub struct Point {
    pub x: f64,
    pub y: Option<f64>,
    /// Whether the generator was the limit.
    pub is_hollow: bool,
    /// Whether it has a ring around it.
    pub is_ringed: bool,
    /// Whether it has a cross, which is at the top of the plot if `y` is unknown.
    pub has_failures: bool,
}

/// A dashed reference line.
pub enum Rule {
    /// At a value of y, with a short label in the margin.
    Horizontal(f64, &'static str),
    /// At a value of x.
    Vertical(f64),
}

/// A labelled stretch of the x axis, drawn above the plot.
pub struct Span {
    pub color: RGBColor,
    pub range: [f64; 2],
    pub label: String,
}

impl Lines {
    /// Whether any point would be drawn.
    pub fn has_points(&self) -> bool {
        let mut points = self.lines.iter().flat_map(|line| &line.points);
        points.any(|point| point.position().is_some() || point.has_failures)
    }

    pub fn draw(&self, width: i32) -> io::Result<Layer> {
        let top = 10 + SPAN_HEIGHT * self.spans.len() as i32;
        Canvas::layer(width, top + 220 + width / 12, |canvas| {
            let labels = self.y.labels().map(|(_, label)| TICK.width(&label));
            let margin = match self.rule {
                Some(Rule::Horizontal(_, label)) => ANNOTATION.width(label) + 12,
                _ => 22,
            };
            let mut chart = ChartBuilder::on(&canvas.area)
                .margin_top(top)
                .margin_right(margin)
                .x_label_area_size(40)
                .y_label_area_size(labels.max().unwrap_or(0) + 26)
                .build_cartesian_2d(self.x.clone(), self.y.clone())?;
            chart
                .configure_mesh()
                .bold_line_style(GRID)
                .axis_style(RGBColor(0xa0, 0xa0, 0xa0))
                .set_all_tick_mark_size(4)
                .label_style(TICK.style())
                .axis_desc_style(TICK.style())
                .x_desc(self.x_title)
                .y_desc(self.y_title)
                .draw()?;
            let pixel = |x: f64, y: f64| chart.backend_coord(&(x, y));
            let (left, bottom) = pixel(f64::MIN, f64::MIN);
            let (right, top) = pixel(f64::MAX, f64::MAX);
            match &self.rule {
                Some(Rule::Horizontal(y, label)) => {
                    let (_, y) = pixel(0.0, *y);
                    canvas.dashes((left, y), (right, y))?;
                    canvas.text(label, ANNOTATION, (right + 10, y), HPos::Left)?;
                }
                Some(Rule::Vertical(x)) => {
                    let (x, _) = pixel(*x, 0.0);
                    canvas.dashes((x, 0), (x, bottom))?;
                }
                None => {}
            }
            for (row, span) in (0..).zip(&self.spans) {
                let [from, to] = span.range.map(|x| pixel(x, 0.0).0);
                span.draw(canvas, [from, to.max(from + 2)], 7 + row * SPAN_HEIGHT, width)?;
            }
            // Each line has its own row for crosses, so that none hides another's.
            let mut rows = self.lines.iter().zip((top + 7..).step_by(12));
            rows.try_for_each(|(line, row)| line.draw(canvas, &pixel, self.has_markers, row))
        })
    }
}

impl Span {
    /// The label follows the span, unless it fits only before it.
    fn draw(&self, canvas: &Canvas<'_>, [from, to]: [i32; 2], y: i32, width: i32) -> Drawn {
        canvas.rectangle((from, y - 3), (to, y + 3), self.color)?;
        let (x, space, anchor) = match from.min(ANNOTATION.width(&self.label) + 5) <= width - to {
            true => (to + 5, width - to - 5, HPos::Left),
            false => (from - 5, from - 5, HPos::Right),
        };
        canvas.text(&ANNOTATION.shorten(&self.label, space), ANNOTATION, (x, y), anchor)
    }
}

impl Point {
    fn position(&self) -> Option<(f64, f64)> {
        Some((self.x, self.y?)).filter(|(x, y)| x.is_finite() && y.is_finite())
    }
}

impl Line {
    fn draw(
        &self,
        canvas: &Canvas<'_>,
        pixel: &impl Fn(f64, f64) -> Pixel,
        has_markers: bool,
        cross_row: i32,
    ) -> Drawn {
        let color = self.series.color;
        let locate = |point: &Point| point.position().map(|(x, y)| pixel(x, y));

        for run in self.points.split(|point| point.position().is_none()) {
            match run.iter().filter_map(locate).collect::<Vec<_>>()[..] {
                [] => {}
                [alone] => canvas.marker(&self.series, alone, 2, false)?,
                ref path => canvas.path(path, color, 2)?,
            }
        }
        for point in &self.points {
            let at = locate(point);
            if let Some(at) = at.filter(|_| has_markers) {
                canvas.marker(
                    &self.series,
                    at,
                    if point.is_hollow { 4 } else { 3 },
                    point.is_hollow,
                )?;
            }
            if let Some(at) = at.filter(|_| point.is_ringed) {
                canvas.area.draw(&Circle::new(at, 9, color.stroke_width(2)))?;
            }
            if point.has_failures {
                let at = at.unwrap_or((pixel(point.x, 0.0).0, cross_row));
                canvas.area.draw(&Cross::new(at, 4, color.stroke_width(2)))?;
            }
        }
        Ok(())
    }
}
