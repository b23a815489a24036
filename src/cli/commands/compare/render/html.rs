//! The report as a self-contained HTML page with charts and timelines.

use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::{Figure, Section, TITLE, Text, Tone, code_spans, format_micros, timeline};
use crate::cli::commands::compare::args::WorkloadKind;
use crate::cli::commands::compare::fault_report::Trial;
use crate::cli::commands::compare::report::{Percentiles, Report};
use crate::cli::output::escaped;

const STYLE: &str = include_str!("page.css");

pub(in crate::cli::commands::compare) fn page(report: &Report, sections: &[Section]) -> String {
    let is_chart = |content: &Section| matches!(content.figure, Some(Figure::Charts(_)));
    let main_chart = sections.iter().position(is_chart);
    let mut ordered: Vec<_> =
        sections.iter().map(|content| (content, content.is_headline)).collect();
    if let Some(index) = main_chart {
        // It follows the sections that open the page.
        let opening = sections.iter().take_while(|content| content.is_headline).count();
        let (chart, _) = ordered.remove(index);
        ordered.insert(opening.min(index), (chart, true));
    }
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (TITLE) }
                style { (PreEscaped(STYLE)) }
            }
            body {
                h1 { (TITLE) }
                @for (content, is_unfolded) in ordered { (section(report, content, is_unfolded)) }
            }
        }
    };
    page.into_string()
}

fn section(report: &Report, content: &Section, is_unfolded: bool) -> Markup {
    let body = section_body(report, content);
    html! {
        section {
            @if is_unfolded {
                h2 { (content.title) }
                (body)
            } @else {
                details { summary { h2 { (content.title) } } (body) }
            }
        }
    }
}

fn section_body(report: &Report, content: &Section) -> Markup {
    html! {
            @for text in &content.paragraphs {
                p class=[class(text)] { (with_code_spans(&text.content)) }
            }
            @for (heading, items) in &content.lists {
                h3 { (heading) }
                ul {
                    @for item in items { li class=[class(item)] { (with_code_spans(&item.content)) } }
                }
            }
            @if let Some(Figure::Charts(workload)) = content.figure { (charts(report, workload)) }
            @if !content.rows.is_empty() { (table(content)) }
            @if !content.notes.is_empty() {
                dl {
                    @for (term, explanation) in &content.notes {
                        dt { (term) }
                        dd { (with_code_spans(explanation)) }
                    }
                }
            }
            @if let Some(Figure::Timelines(fault)) = &content.figure { (timelines(report, fault)) }
    }
}

/// On a narrow screen, each row of a `cards` table becomes a list of its labelled cells.
fn table(content: &Section) -> Markup {
    let is_cards = content.prose || matches!(content.figure, Some(Figure::Timelines(_)));
    html! {
        div.scroll {
            table.prose[content.prose].cards[is_cards] {
                tr { @for name in &content.columns { th scope="col" { (name) } } }
                @for row in &content.rows {
                    tr {
                        @for (cell, column) in row.iter().zip(&content.columns) {
                            td data-label=[is_cards.then_some(column)] class=[class(cell)] {
                                (with_code_spans(&cell.content))
                            }
                        }
                    }
                }
            }
        }
    }
}

fn class(text: &Text) -> Option<&'static str> {
    match text.tone {
        Tone::Plain => None,
        Tone::Caution => Some("caution"),
        Tone::Alert => Some("alert"),
    }
}

fn with_code_spans(text: &str) -> Markup {
    html! {
        @for (is_code, part) in code_spans(text) {
            @if is_code { code { (part) } } @else { (part) }
        }
    }
}

fn timelines(report: &Report, fault: &str) -> Markup {
    html! {
        @for service in &report.services {
            @if let Some(observed) = service.trial(fault).and_then(Trial::observed) {
                figure data-service=(escaped(&service.name)) data-fault=(escaped(fault)) {
                    figcaption { (escaped(&service.name)) }
                    (PreEscaped(timeline::svg(&service.name, fault, &observed.timeline)))
                }
            }
        }
    }
}

fn charts(report: &Report, workload: WorkloadKind) -> Markup {
    let mut rates = Vec::new();
    let mut latencies = Vec::new();
    for service in &report.services {
        let name = service.name.as_str();
        let results = &service.workloads;
        let (cycles, handovers) = match workload {
            WorkloadKind::Uncontended => (results.uncontended.as_ref(), None),
            WorkloadKind::Contended => (results.contended.as_ref(), None),
            WorkloadKind::Handover => (None, results.handover.as_ref()),
            WorkloadKind::HotKey | WorkloadKind::FlashSale | WorkloadKind::Crash => (None, None),
        };
        rates.extend(cycles.map(|cycles| (name, cycles.per_second)));
        latencies.extend(cycles.map(|cycles| (name, &cycles.acquire_us)));
        latencies.extend(handovers.map(|handovers| (name, &handovers.time_us)));
    }
    html! {
        @if !rates.is_empty() { (throughput_chart(&rates)) }
        @if !latencies.is_empty() { (latency_chart(&latencies)) }
    }
}

fn throughput_chart(rates: &[(&str, f64)]) -> Markup {
    let max = rates.iter().map(|&(_, rate)| rate).fold(1.0, f64::max);
    html! {
        h3 { "Cycles per second (higher is better)" }
        @for (name, rate) in rates {
            div.row {
                span.name { (escaped(name)) }
                div.track { i.bar style=(format!("width:{:.1}%", 100.0 * rate / max)) {} }
                span.value { (format!("{rate:.0}")) }
            }
        }
    }
}

/// Draws percentiles on a shared logarithmic axis that starts and ends at a power of ten.
fn latency_chart(latencies: &[(&str, &Percentiles)]) -> Markup {
    let log = |micros: f64| micros.max(1.0).log10();
    let highest = |times: &Percentiles| times.p999.or(times.p99).unwrap_or(times.p50);
    let all = || latencies.iter().map(|&(_, times)| times);
    let min = all().map(|times| log(times.p50)).fold(f64::INFINITY, f64::min).floor();
    let max = all().map(|times| log(highest(times))).fold(min + 1.0, f64::max).ceil();
    let percent = |micros| 100.0 * (log(micros) - min) / (max - min);
    let left = |micros| format!("left:{:.1}%", percent(micros));
    let ticks = || (min as i32..=max as i32).map(|power| 10f64.powi(power));
    html! {
        h3 { "Time to acquire (lower is better)" }
        div.legend { "Logarithmic scale:" i.dot {} "p50" i.dot.p99 {} "p99" i.dot.p999 {} "p99.9" }
        @for (name, times) in latencies {
            @let width = percent(highest(times)) - percent(times.p50);
            div.row {
                span.name { (escaped(name)) }
                div.track {
                    @for tick in ticks() { i.tick style=(left(tick)) {} }
                    i.range style=(format!("{};width:{width:.1}%", left(times.p50))) {}
                    @if let Some(time) = times.p999 { i.dot.p999 style=(left(time)) {} }
                    @if let Some(time) = times.p99 { i.dot.p99 style=(left(time)) {} }
                    i.dot style=(left(times.p50)) {}
                }
                span.value { (format_micros(times.p50)) }
            }
        }
        div.row.axis {
            span {}
            div.track { @for tick in ticks() { span style=(left(tick)) { (format_micros(tick)) } } }
        }
    }
}
