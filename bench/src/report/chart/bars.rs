//! Draws horizontal bars in labelled rows, each with its value and its range over the rounds.
//!
//! Invariant: a bar starts at zero, or at 1 on a scale of ratios. An unknown value has no bar.

use std::io;

use plotters::coord::ranged1d::Ranged;
use plotters::style::text_anchor::HPos;
use plotters::style::{Color, RGBColor, WHITE};

use super::axis::Axis;
use super::canvas::{Canvas, Drawn, Font, GRID, INK, Layer, MUTED, height_of};
use crate::report::units;
use crate::results::Spread;

const LABEL: Font = Font::new(12, INK);
const HEADING: Font = Font::new(12, INK).bold();
const DETAIL: Font = Font::new(11, MUTED);
/// The distance between the bars of a row.
const PITCH: i32 = 14;
const ROW_GAP: i32 = 8;
const HEADING_HEIGHT: i32 = 24;
const AXIS_HEIGHT: i32 = 38;
/// From this width on, rows show their descriptions and bars their details.
const DETAILED_WIDTH: i32 = 700;

/// A bar plot.
pub struct Bars {
    pub rows: Vec<BarRow>,
    pub scale: Scale,
}

/// How values become lengths.
pub enum Scale {
    /// The largest value of each row fills the width.
    PerRow,
    /// The largest value of all rows fills the width.
    Shared,
    /// Logarithmic around 1, with a caption for the left side and one for the right.
    Ratio([&'static str; 2]),
}

/// The bars of one workload.
pub struct BarRow {
    /// Starts a group of rows.
    pub heading: Option<String>,
    pub name: String,
    /// Replaces the name in a wide chart.
    pub description: String,
    pub bars: Vec<Bar>,
}

/// One value.
pub struct Bar {
    pub color: RGBColor,
    pub value: Option<Spread>,
    pub text: String,
    /// Follows the text in a wide chart.
    pub detail: String,
    /// Whether the generator was the limit.
    pub is_hatched: bool,
}

/// The horizontal layout.
struct Columns {
    is_detailed: bool,
    /// Where the longest bar starts and ends.
    plot: (i32, i32),
    width: i32,
}

impl Bars {
    pub fn draw(&self, width: i32) -> io::Result<Layer> {
        let columns = self.columns(width);
        let heights: Vec<_> = self.rows.iter().map(|row| row.height(&columns)).collect();
        let headings = self.rows.iter().filter(|row| row.heading.is_some()).count() as i32;
        let bottom = heights.iter().sum::<i32>() + headings * HEADING_HEIGHT;
        let ratios = self.ratio_axis();
        let axis_height = if matches!(self.scale, Scale::Ratio(_)) { AXIS_HEIGHT } else { 0 };
        Canvas::layer(width, bottom + axis_height, |canvas| {
            if let Scale::Ratio(captions) = self.scale {
                draw_ratio_axis(canvas, &ratios, captions, columns.plot, bottom)?;
            }
            let mut top = 0;
            for (index, (row, height)) in self.rows.iter().zip(&heights).enumerate() {
                if let Some(heading) = &row.heading {
                    canvas.rectangle(
                        (0, top + 5),
                        (HEADING.width(heading), top + HEADING_HEIGHT - 2),
                        WHITE,
                    )?;
                    canvas.text(heading, HEADING, (0, top + HEADING_HEIGHT / 2 + 2), HPos::Left)?;
                    top += HEADING_HEIGHT;
                }
                if index % 2 == 0 {
                    canvas.rectangle((0, top), (width, top + height), INK.mix(0.04))?;
                }
                let lines = row.label(&columns);
                canvas.paragraphs(&lines, top + (height - height_of(&lines)) / 2)?;
                let axis = match self.scale {
                    Scale::PerRow => linear_axis(row.bars.iter()),
                    Scale::Shared => linear_axis(self.bars()),
                    Scale::Ratio(_) => ratios.clone(),
                };
                let origin = if matches!(self.scale, Scale::Ratio(_)) { 1.0 } else { 0.0 };
                let mut y = top + (height - PITCH * (row.bars.len() as i32 - 1)) / 2;
                for bar in &row.bars {
                    bar.draw(canvas, &axis, origin, &columns, y)?;
                    y += PITCH;
                }
                top += height;
            }
            Ok(())
        })
    }

    fn bars(&self) -> impl Iterator<Item = &Bar> {
        self.rows.iter().flat_map(|row| &row.bars)
    }

    fn columns(&self, width: i32) -> Columns {
        let is_detailed = DETAILED_WIDTH <= width;
        let labels = self.rows.iter().map(|row| LABEL.width(row.text(is_detailed)));
        let left = labels.max().unwrap_or(0).min(width * 42 / 100) + 10;
        let texts = self.bars().map(|bar| LABEL.width(&bar.text)).max().unwrap_or(0);
        let details = self.bars().filter(|_| is_detailed).map(|bar| DETAIL.width(&bar.detail));
        let right = (texts + details.max().unwrap_or(0) + 8).min(width * 35 / 100);
        Columns { is_detailed, plot: (left, width - right), width }
    }

    /// The axis always extends to both sides of 1, so that the side of a loss is visible.
    fn ratio_axis(&self) -> Axis {
        let values = self.bars().filter_map(|bar| bar.value).map(|value| value.median);
        Axis::logarithmic(values.chain([0.5, 2.0]), |ratio| units::times(ratio.max(ratio.recip())))
    }
}

fn linear_axis<'a>(bars: impl Iterator<Item = &'a Bar>) -> Axis {
    Axis::linear(bars.filter_map(|bar| bar.value).map(|value| value.max), units::number)
}

fn draw_ratio_axis(
    canvas: &Canvas<'_>,
    axis: &Axis,
    [left, right]: [&str; 2],
    plot: (i32, i32),
    bottom: i32,
) -> Drawn {
    for (tick, label) in axis.labels() {
        let x = axis.map(&tick, plot);
        canvas.rectangle((x, 0), (x + 1, bottom + 3), GRID)?;
        canvas.text(&label, DETAIL, (x, bottom + 12), HPos::Center)?;
    }
    let x = axis.map(&1.0, plot);
    canvas.rectangle((x, 0), (x + 1, bottom + 3), MUTED)?;
    canvas.text(&format!("← {left}"), DETAIL, (x - 8, bottom + 28), HPos::Right)?;
    canvas.text(&format!("{right} →"), DETAIL, (x + 8, bottom + 28), HPos::Left)
}

impl BarRow {
    fn text(&self, is_detailed: bool) -> &str {
        if is_detailed && !self.description.is_empty() { &self.description } else { &self.name }
    }

    fn label(&self, columns: &Columns) -> Vec<(String, Font)> {
        LABEL.wrap(self.text(columns.is_detailed), columns.plot.0 - 10)
    }

    fn height(&self, columns: &Columns) -> i32 {
        let label = height_of(&self.label(columns));
        (label + ROW_GAP / 2).max(PITCH * self.bars.len() as i32 + ROW_GAP)
    }
}

impl Bar {
    fn draw(
        &self,
        canvas: &Canvas<'_>,
        axis: &Axis,
        origin: f64,
        columns: &Columns,
        y: i32,
    ) -> Drawn {
        let x = |value: f64| axis.map(&value, columns.plot);
        let start = x(origin);
        let Some(value) = self.value else {
            canvas.rectangle((start, y - 6), (start + 2, y + 6), self.color.mix(0.4))?;
            return canvas.text(&self.text, DETAIL, (start + 6, y), HPos::Left);
        };
        let left = start.min(x(value.median));
        let right = start.max(x(value.median)).max(left + 2);
        canvas.rectangle((left, y - 6), (right, y + 6), self.color)?;
        if self.is_hatched {
            for x in (left + 1..right - 6).step_by(6) {
                canvas.path([(x, y + 5), (x + 6, y - 5)], WHITE, 1)?;
            }
        }
        let (min, max) = (x(value.min), x(value.max));
        if 2 < max - min {
            let whisker =
                [(min, y - 3), (min, y + 3), (min, y), (max, y), (max, y + 3), (max, y - 3)];
            canvas.path(whisker, INK, 1)?;
        }
        canvas.text(&self.text, LABEL, (right.max(max) + 5, y), HPos::Left)?;
        if columns.is_detailed && !self.detail.is_empty() {
            canvas.text(&self.detail, DETAIL, (columns.width, y), HPos::Right)?;
        }
        Ok(())
    }
}
