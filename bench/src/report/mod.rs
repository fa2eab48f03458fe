//! Presents the results of a comparison as an HTML page, a Markdown summary, SVG charts, JSON and
//! text for a terminal.
//!
//! `summary`, `measurements`, `sweeps`, `steady`, `timelines` and `conditions` turn [`Results`] into the
//! sections of a `document`. `html`, `markdown` and `terminal` render those.
//!
//! Invariants:
//! - Sections hold plain text. Only a renderer escapes, so users' text stays text in every format.
//! - No server is favoured: a loss is presented exactly as a win is.
//! - A value that the load generator limited is marked wherever it appears.
//! - An unknown value is never shown as zero, and no input causes a panic.

mod chart;
mod conditions;
mod console;
mod document;
mod html;
mod markdown;
mod measurements;
mod metric;
#[cfg(test)]
mod report_test;
#[cfg(test)]
mod sample_test;
mod series;
mod steady;
mod summary;
mod sweeps;
mod terminal;
mod timelines;
pub(crate) mod units;

use std::collections::HashSet;
use std::path::Path;
use std::{fs, io};

pub(crate) use console::{align, table};
pub use console::{line, machine, ms};
use document::Document;
pub use terminal::terminal_summary;

use crate::client::printable;
use crate::error::BenchError;
use crate::results::Results;

/// Writes `report.json`, `report.html`, the Markdown summary and `charts/*.svg` into `directory`,
/// replacing an earlier report. The JSON is written first, so it survives a later failure.
///
/// # Errors
/// If a file cannot be written. The error names the file.
pub fn write(results: &Results, directory: &Path) -> io::Result<()> {
    let save = |path: &Path, text: &str| fs::write(path, text).map_err(naming(path));
    fs::create_dir_all(directory).map_err(naming(directory))?;
    save(&directory.join("report.json"), &(serde_json::to_string_pretty(results)? + "\n"))?;

    let document = document(results);
    save(&directory.join("report.html"), &html::render(&document)?)?;
    save(&directory.join("summary.md"), &markdown::render(&document))?;

    let charts = directory.join("charts");
    fs::create_dir_all(&charts).and_then(|()| remove_charts(&charts)).map_err(naming(&charts))?;
    let footer = conditions::chart_footer(results);
    let mut taken = HashSet::new();
    for chart in document.charts() {
        let mut name = chart.file_stem();
        while !taken.insert(name.clone()) {
            name = format!("{name}-{}", taken.len());
        }
        save(&charts.join(name + ".svg"), &chart.svg(chart::WIDE, &footer)?)?;
    }
    Ok(())
}

/// Writes the results of a command to the file that its `--json` names, if any.
pub(crate) fn write_json(
    results: &impl serde::Serialize,
    path: Option<&Path>,
) -> Result<(), BenchError> {
    let Some(path) = path else { return Ok(()) };
    let json = serde_json::to_string_pretty(results).expect("every key is a string");
    fs::write(path, json + "\n").map_err(|error| {
        let path = printable(&path.to_string_lossy());
        BenchError::Usage(format!("cannot write {path}: {error}; choose another --json"))
    })
}

fn document(results: &Results) -> Document {
    Document {
        title: conditions::title(results),
        subtitle: conditions::subtitle(results),
        warnings: conditions::warnings(results),
        sections: vec![
            summary::section(results),
            measurements::throughput(results),
            sweeps::section(results),
            measurements::percentiles(results),
            measurements::cpu(results),
            measurements::memory(results),
            measurements::written(results),
            measurements::disk_requests(results),
            steady::section(results),
            timelines::section(results),
            measurements::spread(results),
            conditions::environment(results),
            conditions::floor(results),
            conditions::flush(results),
            conditions::skipped(results),
            conditions::method(results),
        ],
    }
}

/// Removes the charts of an earlier report, which would pass for this one's. Other files stay.
fn remove_charts(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let is_svg = path.extension().is_some_and(|extension| extension == "svg");
        if is_svg && fs::read_to_string(&path).is_ok_and(|text| chart::is_chart(&text)) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn naming(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display()))
}
