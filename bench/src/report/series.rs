//! Gives each server and protocol its label, colour and marker.
//!
//! Invariant: a server looks the same in every chart and table of a report.

use plotters::style::RGBColor;

use crate::results::{Protocol, Results, ServerKind};

/// Colours that stay distinct with the common forms of colour blindness. Markers differ too.
const PALETTE: [RGBColor; 6] = [
    RGBColor(0x00, 0x72, 0xb2),
    RGBColor(0xd5, 0x5e, 0x00),
    RGBColor(0x00, 0x9e, 0x73),
    RGBColor(0xcc, 0x79, 0xa7),
    RGBColor(0x33, 0x22, 0x88),
    RGBColor(0xb8, 0x9b, 0x00),
];

const SHAPES: [Shape; 5] =
    [Shape::Circle, Shape::Square, Shape::Triangle, Shape::Diamond, Shape::Wedge];

/// The shape of a marker.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shape {
    Circle,
    Square,
    Triangle,
    Diamond,
    /// A triangle that points down.
    Wedge,
}

/// How one server's results over one protocol look.
#[derive(Clone, Debug, PartialEq)]
pub struct Series {
    pub label: String,
    pub color: RGBColor,
    pub shape: Shape,
}

impl Series {
    /// The binary protocol gets a lighter tint of its server's colour.
    pub fn new(results: &Results, server: &str, protocol: Protocol) -> Series {
        let index = palette_index(results, server);
        let color = PALETTE[index % PALETTE.len()];
        let shape = |offset: usize| SHAPES[(index + offset) % SHAPES.len()];
        match protocol {
            Protocol::Grpc => Series { label: server.to_owned(), color, shape: shape(0) },
            Protocol::Binary => {
                let lighten = |channel: u8| channel + (f64::from(255 - channel) * 0.45) as u8;
                let color = RGBColor(lighten(color.0), lighten(color.1), lighten(color.2));
                Series { label: format!("{server} (binary)"), color, shape: shape(3) }
            }
        }
    }

    /// The look of a server as a whole.
    pub fn server(results: &Results, server: &str) -> Series {
        Series::new(results, server, Protocol::Grpc)
    }
}

/// The first corestone and the first etcd have the same colours in every report. Further servers
/// take the remaining colours in order.
fn palette_index(results: &Results, name: &str) -> usize {
    let first = |kind| results.servers.iter().find(|server| server.kind == kind);
    let fixed =
        [ServerKind::Corestone, ServerKind::Etcd].map(|kind| first(kind).map(|it| &*it.name));
    let names = results.servers.iter().map(|server| Some(&*server.name));
    let order: Vec<_> = fixed.into_iter().chain(names.filter(|it| !fixed.contains(it))).collect();
    order.iter().position(|&it| it == Some(name)).unwrap_or(order.len())
}
