//! Draws the results as SVG images.

use std::fmt::Write;

use lockkit_measure::FlashSale;

use crate::table::Record;
use crate::work::{SCALING, WORKLOADS};
use crate::{Candidate, Group};

/// The names of the peers in the chart, and their colours.
pub const LINES: [(&str, &str); 3] =
    [("baseline", "#767676"), ("lockkit", "#0b62d6"), ("rslock", "#c2570c")];

const LEFT: f64 = 70.0;
const RIGHT: f64 = 540.0;
const TOP: f64 = 50.0;
const BOTTOM: f64 = 290.0;

/// The distance between two grid lines, in cycles per second.
const GRID: f64 = 20_000.0;

/// The least vertical distance between two labels.
const LINE_HEIGHT: f64 = 15.0;

/// The median rates of `candidate` in the `scaling` workloads, if it ran them.
fn rates(candidate: &Candidate) -> Option<Vec<f64>> {
    candidate.records[SCALING].iter().map(Record::median_rate).collect()
}

/// Draws throughput against the number of tasks. Returns `None` if no peer of `group` ran the
/// `scaling` workloads.
pub fn scaling(group: &Group) -> Option<String> {
    let line = |(name, colour): (&'static str, &'static str)| {
        let candidate = group.candidates.iter().find(|each| each.peer.name == name)?;
        Some((name, colour, rates(candidate)?))
    };
    let mut lines: Vec<_> = LINES.into_iter().map(line).collect::<Option<_>>()?;
    let highest = lines.iter().flat_map(|(_, _, rates)| rates).copied().fold(GRID, f64::max);
    let steps = (highest / GRID).ceil();
    let last = SCALING.len() - 1;
    let x = |index: usize| LEFT + (RIGHT - LEFT) * index as f64 / last as f64;
    let y = |rate: f64| BOTTOM - (BOTTOM - TOP) * rate / (steps * GRID);

    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 660 340" font-family="sans-serif" font-size="13">
<rect width="660" height="340" fill="#fff"/>
<text x="12" y="24" font-size="15">Lock cycles per second on {}</text>
<text x="305" y="330" text-anchor="middle">Tasks, each with its own key</text>
"##,
        group.title
    );
    for step in 0..=steps as u32 {
        let rate = f64::from(step) * GRID;
        let at = y(rate);
        let _ = writeln!(
            svg,
            r##"<path d="M{LEFT} {at:.0}H{RIGHT}" stroke="#ddd"/><text x="62" y="{:.0}" text-anchor="end">{rate}</text>"##,
            at + 4.0
        );
    }
    for (index, workload) in WORKLOADS[SCALING].iter().enumerate() {
        let tasks = workload.work.tasks;
        let _ = writeln!(
            svg,
            r#"<text x="{:.0}" y="309" text-anchor="middle">{tasks}</text>"#,
            x(index)
        );
    }
    lines.sort_by(|a, b| b.2[last].total_cmp(&a.2[last]));
    let mut label_at = 0.0;
    for (name, colour, rates) in &lines {
        let point = |(index, rate): (usize, &f64)| format!("{:.0},{:.0}", x(index), y(*rate));
        let points = rates.iter().enumerate().map(point).collect::<Vec<_>>().join(" ");
        label_at = f64::max(y(rates[last]) + 4.0, label_at + LINE_HEIGHT);
        let _ = writeln!(
            svg,
            r#"<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2.5"><title>{name}: {rates:.0?}</title></polyline>
<text x="548" y="{label_at:.0}" fill="{colour}">{name}</text>"#
        );
    }
    Some(svg + "</svg>\n")
}

/// Draws a bar for each library in the flash sale, with its median rate on one instance.
pub fn flash_sale(groups: &[Group]) -> String {
    const BAR_LEFT: f64 = 250.0;
    const BAR_WIDTH: f64 = 360.0;
    const ROW_HEIGHT: f64 = 28.0;

    let mut bars = Vec::new();
    for group in groups {
        let store = group.title.split(' ').next().unwrap_or_default();
        for Candidate { peer, sales: [one_instance, _], .. } in &group.candidates {
            bars.extend(one_instance.median_rate().map(|rate| (store, peer.name, rate)));
        }
    }
    let highest = bars.iter().map(|(.., rate)| *rate).fold(1.0, f64::max);
    let height = TOP + ROW_HEIGHT * bars.len() as f64;

    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 660 {height}" font-family="sans-serif" font-size="13">
<rect width="660" height="{height}" fill="#fff"/>
<text x="12" y="24" font-size="15">Grants per second of one key, with {} requests per second</text>
"##,
        FlashSale::default().rate
    );
    for (index, (store, name, rate)) in bars.into_iter().enumerate() {
        let top = TOP - 10.0 + ROW_HEIGHT * index as f64;
        let baseline = top + 15.0;
        let width = BAR_WIDTH * rate / highest;
        let colour = if name == "lockkit" { "#0b62d6" } else { "#767676" };
        let _ = writeln!(
            svg,
            r#"<text x="12" y="{baseline}">{store}</text><text x="110" y="{baseline}">{name}</text>
<rect x="{BAR_LEFT}" y="{top}" width="{width:.0}" height="20" fill="{colour}"/><text x="{:.0}" y="{baseline}">{rate:.0}</text>"#,
            BAR_LEFT + width + 6.0
        );
    }
    svg + "</svg>\n"
}
