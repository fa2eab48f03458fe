//! Loads a report's page in headless Chromium and checks what is rendered.

use std::fs;
use std::path::Path;

use bench::results::{Measurement, Results, Scenario, Server, Spread, Warning};
use serde::Deserialize;
use serde_json::json;

use crate::browser::{Browser, find_chromium};

const SECTIONS: &str = "summary throughput sweeps percentiles cpu memory written requests steady timelines \
                        spread environment floor flush skipped method";

/// Describes the page as a [`Rendered`]. Only data is drawn in a colour other than grey.
const INSPECT: &str = r"(() => {
    const all = (selector, root = document) => [...root.querySelectorAll(selector)];
    const box = element => element.getBoundingClientRect();
    const isColor = paint => new Set(paint.match(/\d+/g)).size > 1;
    const isData = shape => box(shape).width + box(shape).height > 0
        && (isColor(getComputedStyle(shape).fill) || isColor(getComputedStyle(shape).stroke));
    all('details').forEach(details => details.open = true);
    return {
        sections: all('section').filter(it => box(it).height > box(it.firstChild).height).map(it => it.id),
        links: all('nav a').map(it => it.hash.slice(1)),
        warnings: all('#warnings li').length,
        scripts: document.scripts.length,
        width: document.documentElement.scrollWidth,
        charts: all('figure > svg').filter(it => it.checkVisibility()).map(chart => ({
            title: chart.querySelector('title').textContent,
            width: box(chart).width,
            height: box(chart).height,
            shapes: all('.plot :is(rect, polyline, polygon, circle, line)', chart).filter(isData).length,
        })),
    };
})()";

#[derive(Debug, Deserialize)]
struct Rendered {
    /// The sections that show more than their heading.
    sections: Vec<String>,
    links: Vec<String>,
    warnings: usize,
    scripts: usize,
    width: u32,
    charts: Vec<Chart>,
}

#[derive(Debug, Deserialize)]
struct Chart {
    title: String,
    width: f64,
    height: f64,
    /// The number of shapes that show data.
    shapes: usize,
}

/// Checks the report in `directory` at the widths of a desktop and of a phone.
pub fn check(directory: &Path) {
    let Some(chromium) = find_chromium() else { return };
    let directory = directory.canonicalize().expect("the report's directory exists");
    let json = fs::read(directory.join("report.json")).expect("report.json exists");
    let results: Results = serde_json::from_slice(&json).expect("report.json is valid");
    let charts = fs::read_dir(directory.join("charts")).expect("charts exists");
    let charts: Vec<_> = charts.map(|entry| entry.expect("charts is readable").path()).collect();

    let mut browser = Browser::start(&chromium);
    browser.open(&file_url(&directory.join("report.html")));
    for width in [1400, 360] {
        let screen =
            json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false });
        browser.call("Emulation.setDeviceMetricsOverride", screen);
        let page: Rendered =
            serde_json::from_value(browser.evaluate(INSPECT)).expect("a description");
        assert_eq!(page.sections.join(" "), SECTIONS);
        assert_eq!(page.links, page.sections);
        assert_eq!(page.warnings, results.warnings.len() + results.incomplete.iter().len());
        assert_eq!(page.scripts, 0);
        assert!(page.width <= width, "the page needs {} of {width} pixels", page.width);
        assert_eq!(page.charts.len(), charts.len(), "the page shows each chart once");
        for Chart { title, width, height, shapes } in &page.charts {
            assert!(300.0 < *width && 50.0 < *height, "{title} is {width} by {height} pixels");
            assert!(0 < *shapes, "{title} shows no data");
        }
    }
    let requests = browser.events("Network.requestWillBeSent").map(|it| &it["request"]["url"]);
    let requests: Vec<_> = requests.collect();
    assert_eq!(requests.len(), 1, "the page requests only itself: {requests:?}");
    // A violation of the content security policy is logged too.
    for kind in ["Log.entryAdded", "Runtime.consoleAPICalled", "Runtime.exceptionThrown"] {
        assert_eq!(browser.events(kind).next(), None, "the console is not empty");
    }

    // A chart's own file is parsed as XML, which is stricter than HTML.
    let texts: Vec<_> = charts.iter().map(|it| fs::read_to_string(it).expect("a chart")).collect();
    let malformed = browser.evaluate(&format!(
        "{}.findIndex(it => new DOMParser().parseFromString(it, 'image/svg+xml')
            .querySelector('parsererror'))",
        json!(texts)
    ));
    assert_eq!(malformed.as_u64().map(|index| &charts[index as usize]), None, "malformed XML");
}

fn file_url(path: &Path) -> String {
    let encode = |&byte: &u8| match byte {
        b'/' => "/".to_owned(),
        _ => format!("%{byte:02X}"),
    };
    format!("file://{}", path.as_os_str().as_encoded_bytes().iter().map(encode).collect::<String>())
}

#[test]
fn markup_and_long_words_in_names_leave_the_page_intact() {
    let names = ["</svg><script>\u{1}&<img src=missing.png>".to_owned(), "W".repeat(150)];
    let measurement = |name: &String| Measurement {
        server: name.clone(),
        rate_per_s: Spread::of([name.len() as f64]).unwrap(),
        ..Measurement::default()
    };
    let server = |name: &String| Server { name: name.clone(), ..Server::default() };
    let results = Results {
        incomplete: Some(names.concat()),
        servers: names.iter().map(server).collect(),
        scenarios: vec![Scenario {
            name: names.concat(),
            measurements: names.iter().map(measurement).collect(),
            ..Scenario::default()
        }],
        warnings: vec![Warning { code: names.concat(), message: names.concat() }],
        ..Results::default()
    };
    let directory = tempfile::tempdir().unwrap();
    bench::report::write(&results, directory.path()).unwrap();
    assert!(directory.path().join("charts/headline.svg").exists());
    check(directory.path());
}
