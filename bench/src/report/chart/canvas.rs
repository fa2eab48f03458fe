//! Text and shapes at pixel positions, drawn with plotters.
//!
//! The viewer supplies the font, so the width of a text is an estimate that errs on the wide side.

use std::io;

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::report::document::printable;
use crate::report::series::{Series, Shape};

pub const INK: RGBColor = RGBColor(0x22, 0x22, 0x22);
pub const MUTED: RGBColor = RGBColor(0x5f, 0x5f, 0x5f);
pub const GRID: RGBColor = RGBColor(0xe8, 0xe8, 0xe8);

/// A position in pixels, from the top left.
pub type Pixel = (i32, i32);
/// The result of drawing.
pub type Drawn = Result<(), DrawingAreaErrorKind<io::Error>>;

/// The size, weight and colour of text.
#[derive(Clone, Copy)]
pub struct Font {
    pixels: i32,
    color: RGBColor,
    is_bold: bool,
}

impl Font {
    pub const fn new(pixels: i32, color: RGBColor) -> Font {
        Font { pixels, color, is_bold: false }
    }

    pub const fn bold(self) -> Font {
        Font { is_bold: true, ..self }
    }

    pub fn style(self) -> TextStyle<'static> {
        let weight = if self.is_bold { FontStyle::Bold } else { FontStyle::Normal };
        // The SVG backend divides sizes by 1.24.
        let size = f64::from(self.pixels) * 1.24;
        let mut style =
            TextStyle::from(FontDesc::new("Helvetica,Arial,sans-serif".into(), size, weight));
        style.color = self.color.to_backend_color();
        style
    }

    pub fn line_height(self) -> i32 {
        self.pixels * 7 / 5
    }

    pub fn width(self, text: &str) -> i32 {
        text.chars().map(|character| self.advance(character)).sum::<f64>().ceil() as i32
    }

    fn advance(self, character: char) -> f64 {
        let em = match character {
            'i' | 'j' | 'l' | ' ' | '\u{a0}' | '.' | ',' | ':' | ';' | '\'' | 'I' => 0.3,
            'f' | 'r' | 't' | '-' | '/' | '(' | ')' => 0.38,
            'm' | 'w' | 'M' | 'W' | '%' | '@' => 0.95,
            'A'..='Z' | '&' => 0.75,
            '\0'..='\u{24f}' | '†' | '‡' => 0.6,
            _ => 1.05,
        };
        em * f64::from(self.pixels) * if self.is_bold { 1.08 } else { 1.0 }
    }

    /// The length in bytes of the longest start of `text` that fits in `width`.
    fn fitting(self, text: &str, width: i32) -> usize {
        let mut used = 0.0;
        let overflow = text.char_indices().find(|&(_, character)| {
            used += self.advance(character);
            f64::from(width) < used
        });
        overflow.map_or(text.len(), |(index, _)| index)
    }

    /// `text`, cut with an ellipsis if it is wider than `width`.
    pub fn shorten(self, text: &str, width: i32) -> String {
        if self.width(text) <= width {
            return text.to_owned();
        }
        format!("{}…", &text[..self.fitting(text, width - self.pixels)])
    }

    /// Breaks `text` into lines no wider than `width`, at spaces where it can.
    pub fn wrap(self, text: &str, width: i32) -> Vec<(String, Font)> {
        let mut lines = Vec::new();
        let mut rest = text.trim();
        while let Some(first) = rest.chars().next() {
            let mut end = self.fitting(rest, width).max(first.len_utf8());
            if end < rest.len() {
                end = rest[..end].rfind(' ').unwrap_or(end);
            }
            lines.push((rest[..end].to_owned(), self));
            rest = rest[end..].trim_start();
        }
        lines
    }
}

/// The height of wrapped lines.
pub fn height_of(lines: &[(String, Font)]) -> i32 {
    lines.iter().map(|(_, font)| font.line_height()).sum()
}

/// A finished horizontal band of a chart.
pub struct Layer {
    /// An `svg` element.
    pub svg: String,
    pub height: i32,
}

/// The surface of a layer.
pub struct Canvas<'a> {
    pub area: DrawingArea<SVGBackend<'a>, Shift>,
}

impl Canvas<'_> {
    pub fn layer(
        width: i32,
        height: i32,
        draw: impl FnOnce(&Canvas<'_>) -> Drawn,
    ) -> io::Result<Layer> {
        let mut svg = String::new();
        let size = (width.unsigned_abs(), height.unsigned_abs());
        let canvas = Canvas { area: SVGBackend::with_string(&mut svg, size).into_drawing_area() };
        draw(&canvas).and_then(|()| canvas.area.present()).map_err(io::Error::other)?;
        drop(canvas);
        Ok(Layer { svg, height })
    }

    /// Draws one line of text, centred vertically on `at`.
    pub fn text(&self, text: &str, font: Font, at: Pixel, anchor: HPos) -> Drawn {
        let style = font.style().pos(Pos::new(anchor, VPos::Center));
        self.area.draw_text(&printable(text), &style, at)
    }

    /// Draws wrapped lines from `top` down.
    pub fn paragraphs(&self, lines: &[(String, Font)], mut top: i32) -> Drawn {
        for (line, font) in lines {
            self.text(line, *font, (0, top + font.line_height() / 2), HPos::Left)?;
            top += font.line_height();
        }
        Ok(())
    }

    pub fn rectangle(&self, top_left: Pixel, bottom_right: Pixel, color: impl Color) -> Drawn {
        self.area.draw(&Rectangle::new([top_left, bottom_right], color.filled()))
    }

    pub fn path(&self, points: impl Into<Vec<Pixel>>, color: RGBColor, width: u32) -> Drawn {
        self.area.draw(&PathElement::new(points, color.stroke_width(width)))
    }

    pub fn dashes(&self, from: Pixel, to: Pixel) -> Drawn {
        let style = MUTED.stroke_width(1);
        self.area.draw(&plotters::element::DashedPathElement::new([from, to], 6, 4, style))
    }

    pub fn marker(&self, series: &Series, (x, y): Pixel, radius: i32, is_hollow: bool) -> Drawn {
        let fill = if is_hollow { WHITE } else { series.color }.filled();
        let (r, long) = (radius, radius + 1);
        let corners = match series.shape {
            Shape::Circle => {
                self.area.draw(&Circle::new((x, y), r, fill))?;
                return self.area.draw(&Circle::new((x, y), r, series.color.stroke_width(1)));
            }
            Shape::Square => vec![(-r, -r), (r, -r), (r, r), (-r, r)],
            Shape::Triangle => vec![(0, -long), (long, r), (-long, r)],
            Shape::Diamond => vec![(0, -long), (long, 0), (0, long), (-long, 0)],
            Shape::Wedge => vec![(0, long), (long, -r), (-long, -r)],
        };
        let mut corners: Vec<_> = corners.iter().map(|(dx, dy)| (x + dx, y + dy)).collect();
        self.area.draw(&Polygon::new(corners.clone(), fill))?;
        corners.push(corners[0]);
        self.path(corners, series.color, 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_and_shortened_text_fits() {
        let font = Font::new(12, INK);
        let text = format!("a few words, {} and 数据库集群的名字很长", "x".repeat(60));
        let lines = font.wrap(&text, 100);
        assert!(lines.iter().all(|(line, _)| font.width(line) <= 100));
        let joined: String = lines.iter().map(|(line, _)| line.replace(' ', "")).collect();
        assert_eq!(joined, text.replace(' ', ""));
        let short = font.shorten(&text, 100);
        assert!(short.ends_with('…') && font.width(&short) <= 101, "{short}");
    }
}
