//! Draws charts as SVG. A chart has its own background, title, legend and notes, so it can be
//! shown alone, on a light or a dark page.
//!
//! plotters draws the shapes, the text and the grids. The layout is ours, because plotters cuts off a
//! title or a label that is too long, and puts its legend over the data.
//!
//! Invariant: the height follows from the content, and text is wrapped or shortened to the width.

mod axis;
mod bars;
mod canvas;
mod lines;

use std::io;

pub use axis::Axis;
pub use bars::{Bar, BarRow, Bars, Scale};
use canvas::{Canvas, Font, INK, MUTED};
pub use lines::{Line, Lines, Point, Rule, Span};
use maud::{PreEscaped, html};
use plotters::style::text_anchor::HPos;

use super::document::{Marks, printable};
use super::series::Series;

/// The width of a chart that stands alone.
pub const WIDE: i32 = 860;
/// The width of a chart that shares a row with another, and is legible on a phone.
pub const NARROW: i32 = 500;

const CLASS: &str = "corestone-chart";
const PADDING: i32 = 16;
const TITLE: Font = Font::new(15, INK).bold();
const SUBTITLE: Font = Font::new(12, MUTED);
const LEGEND: Font = Font::new(13, INK);
const NOTE: Font = Font::new(11, MUTED);

/// A chart, before its width is chosen.
pub struct Chart {
    /// What the chart's file is named after.
    pub name: String,
    pub title: String,
    /// What was measured.
    pub subtitle: String,
    pub legend: Vec<Series>,
    pub plot: Plot,
    /// The marks that occur in the plot.
    pub marks: Marks,
    /// How to read the plot.
    pub notes: Vec<String>,
}

/// The data of a chart.
pub enum Plot {
    Bars(Bars),
    Lines(Lines),
}

impl Chart {
    /// The name, reduced to a bounded number of lower-case letters, digits and hyphens.
    pub fn file_stem(&self) -> String {
        let words = self.name.split(|it: char| !it.is_ascii_alphanumeric());
        let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
        words.join("-").to_ascii_lowercase().chars().take(100).collect()
    }

    /// Draws the chart, with the paragraphs of `footer` below its notes.
    pub fn svg(&self, width: i32, footer: &[String]) -> io::Result<String> {
        let inner = width - 2 * PADDING;
        let notes = [self.notes.as_slice(), &self.marks.notes(), footer].concat();
        let plot = match &self.plot {
            Plot::Bars(bars) => bars.draw(inner)?,
            Plot::Lines(lines) => lines.draw(inner)?,
        };
        let layers = [("head", self.head(inner)?), ("plot", plot), ("notes", foot(&notes, inner)?)];
        let top =
            |index: usize| PADDING + layers[..index].iter().map(|it| it.1.height).sum::<i32>();
        let height = top(layers.len()) + PADDING / 2;
        let markup = html! {
            svg class=(CLASS) xmlns="http://www.w3.org/2000/svg" role="img" width=(width)
                height=(height) viewBox={ "0 0 " (width) " " (height) } {
                title { (printable(&self.title)) }
                desc { (printable(&self.subtitle)) }
                rect x="0.5" y="0.5" width=(width - 1) height=(height - 1) rx="8" fill="#fff"
                    stroke="#d9d9d9" {}
                @for (index, (class, layer)) in layers.iter().enumerate() {
                    g class=(class) transform={ "translate(" (PADDING) " " (top(index)) ")" } {
                        (PreEscaped(&layer.svg))
                    }
                }
            }
        };
        Ok(markup.into_string())
    }

    fn head(&self, width: i32) -> io::Result<canvas::Layer> {
        let mut lines = TITLE.wrap(&self.title, width);
        lines.extend(SUBTITLE.wrap(&self.subtitle, width));
        let mut keys: Vec<(&Series, String, (i32, i32))> = Vec::new();
        let (mut x, mut y) = (0, canvas::height_of(&lines) + 16);
        for series in &self.legend {
            if keys.iter().any(|key| key.0 == series) {
                continue;
            }
            let label = LEGEND.shorten(&series.label, width - 18);
            let length = 18 + LEGEND.width(&label);
            if width < x + length {
                (x, y) = (0, y + LEGEND.line_height());
            }
            keys.push((series, label, (x, y)));
            x += length + 12;
        }
        Canvas::layer(width, y + 14, |canvas| {
            canvas.paragraphs(&lines, 0)?;
            for (series, label, (x, y)) in &keys {
                match self.plot {
                    Plot::Bars(_) => {
                        canvas.rectangle((*x, y - 6), (x + 12, y + 6), series.color)?
                    }
                    Plot::Lines(_) => canvas.marker(series, (x + 6, *y), 5, false)?,
                }
                canvas.text(label, LEGEND, (x + 18, *y), HPos::Left)?;
            }
            Ok(())
        })
    }
}

fn foot(notes: &[String], width: i32) -> io::Result<canvas::Layer> {
    let lines: Vec<_> = notes.iter().flat_map(|note| NOTE.wrap(note, width)).collect();
    Canvas::layer(width, canvas::height_of(&lines) + 8, |canvas| canvas.paragraphs(&lines, 7))
}

/// Whether `text` is a chart that this module drew.
pub fn is_chart(text: &str) -> bool {
    text.starts_with(&format!("<svg class=\"{CLASS}\""))
}
