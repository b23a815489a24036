//! Draws lock holders and faults over time as an SVG image.
//!
//! The image fills the available width. Horizontal positions are percentages, so text keeps its
//! size on a narrow screen. Each kind of bar and mark has its own shape as well as its own colour.
//! The image has an opaque background and no ids, so a page can embed any number of them inline.

use std::fmt::{self, Write};
use std::time::Duration;

/// A chart with one line per row. All times are relative to its start.
#[derive(Debug, Clone, Default)]
pub struct Timeline {
    /// The accessible name of the image. It is not drawn.
    pub title: String,
    /// The length of the time axis. Later bars are clipped, and later marks are omitted.
    pub duration: Duration,
    /// The faults, each drawn across all rows.
    pub faults: Vec<Band>,
    /// The rows, from top to bottom.
    pub rows: Vec<Row>,
}

/// The interval in which a fault was active.
#[derive(Debug, Clone)]
pub struct Band {
    /// The name of the fault.
    pub label: String,
    /// The start.
    pub from: Duration,
    /// The end.
    pub until: Duration,
}

/// The history of one holder.
#[derive(Debug, Clone, Default)]
pub struct Row {
    /// The text above the row.
    pub label: String,
    /// Later bars are drawn over earlier ones.
    pub bars: Vec<Bar>,
    /// Marks are drawn over the bars.
    pub marks: Vec<Mark>,
}

/// An interval in a row.
#[derive(Debug, Clone)]
pub struct Bar {
    /// What the holder did.
    pub kind: BarKind,
    /// The start.
    pub from: Duration,
    /// The end.
    pub until: Duration,
    /// The text shown on hover.
    pub tooltip: String,
}

/// The meaning of a [`Bar`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BarKind {
    /// An acquire was in progress.
    Waiting,
    /// The lock was held.
    Held,
    /// The lock had two holders.
    Overlap,
}

/// An instant in a row.
#[derive(Debug, Clone)]
pub struct Mark {
    /// What happened.
    pub kind: MarkKind,
    /// When it happened.
    pub at: Duration,
    /// The text shown on hover.
    pub tooltip: String,
}

/// The meaning of a [`Mark`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkKind {
    /// The holder was notified of a loss.
    Notified,
    /// The holder wrote after a later holder had.
    StaleWrite,
    /// The guard's deadline.
    Deadline,
}

const STYLE: &str = "\
.lk-timeline{--bg:#fff;--fg:#1f2328;--grid:#d8dee4;--wait:#6e7781;--held:#2f6fbf;--bad:#cf222e;\
--fault:#b87400;font:12px system-ui,sans-serif}\
@media(prefers-color-scheme:dark){.lk-timeline{--bg:#14181d;--fg:#e6edf3;--grid:#343b44;\
--wait:#9198a1;--held:#5c9ded;--bad:#ff6b61;--fault:#e3a72f}}\
.lk-timeline svg{overflow:visible}\
.lk-timeline text{fill:var(--fg);stroke:var(--bg);stroke-width:3;paint-order:stroke}\
.lk-timeline .lk-bg{fill:var(--bg)}\
.lk-timeline .lk-grid{stroke:var(--grid)}\
.lk-timeline .lk-wait{fill:var(--wait)}\
.lk-timeline .lk-held{fill:var(--held)}\
.lk-timeline .lk-overlap{fill:var(--bad);stroke:var(--bad)}\
.lk-timeline .lk-fault{fill:var(--fault);fill-opacity:.16;stroke:var(--fault);stroke-dasharray:3 2}\
.lk-timeline .lk-mark{fill:var(--fg);stroke:var(--bg);stroke-width:2;paint-order:stroke}";

// Heights in pixels.
const LINE: usize = 18;
const ROW: usize = 48;
const PADDING: usize = 6;

/// The margin at each side, in percent of the width.
const MARGIN: f64 = 3.0;

/// The legend's columns fit a width of 330 pixels.
const LEGEND_COLUMNS: usize = 3;
const LEGEND_COLUMN_WIDTH: usize = 104;

const MAX_TICKS: u128 = 6;

impl BarKind {
    const ALL: [Self; 3] = [Self::Held, Self::Overlap, Self::Waiting];

    /// Returns the legend text, the CSS class and the height.
    fn style(self) -> (&'static str, &'static str, usize) {
        match self {
            Self::Waiting => ("waiting", "lk-wait", 2),
            Self::Held => ("held", "lk-held", 10),
            Self::Overlap => ("two holders", "lk-overlap", 18),
        }
    }
}

impl MarkKind {
    const ALL: [Self; 3] = [Self::Notified, Self::StaleWrite, Self::Deadline];

    /// Returns the legend text and a path around the origin.
    fn style(self) -> (&'static str, &'static str) {
        match self {
            Self::Notified => ("notified", "M0-6 6 0 0 6-6 0z"),
            Self::StaleWrite => {
                ("stale writes", "M-6-4-4-6 0-2 4-6 6-4 2 0 6 4 4 6 0 2-4 6-6 4-2 0z")
            }
            Self::Deadline => ("deadline", "M-1-8h2v16h-2z"),
        }
    }
}

impl Timeline {
    /// Returns an `<svg>` element, for a file of its own or for an HTML page. All text is escaped.
    pub fn to_svg(&self) -> String {
        let mut svg = String::new();
        // Writing to a string cannot fail.
        let _ = self.write(&mut svg);
        svg
    }

    fn write(&self, svg: &mut String) -> fmt::Result {
        let legend = self.legend();
        let rows_top = PADDING + LINE * self.faults.len();
        let axis = rows_top + ROW * self.rows.len();
        let legend_top = axis + LINE + PADDING;
        let height = legend_top + LINE * legend.len().div_ceil(LEGEND_COLUMNS) + PADDING;
        writeln!(
            svg,
            r#"<svg xmlns="http://www.w3.org/2000/svg" class="lk-timeline" width="100%" height="{height}" role="img" aria-label="{}">
<style>{STYLE}</style>
<rect class="lk-bg" width="100%" height="100%" fill="white"/>"#,
            Escaped(&self.title)
        )?;
        self.write_axis(svg, rows_top, axis)?;
        for (n, fault) in self.faults.iter().enumerate() {
            self.write_fault(svg, fault, PADDING + LINE * n, axis)?;
        }
        for (n, row) in self.rows.iter().enumerate() {
            self.write_row(svg, row, rows_top + ROW * n)?;
        }
        writeln!(svg, r#"<svg x="{MARGIN}%" y="{legend_top}">"#)?;
        for (n, (name, symbol)) in legend.iter().enumerate() {
            let x = n % LEGEND_COLUMNS * LEGEND_COLUMN_WIDTH + 7;
            let y = n / LEGEND_COLUMNS * LINE + LINE / 2;
            writeln!(
                svg,
                r#"<g transform="translate({x} {y})">{symbol}<text x="12" y="4">{name}</text></g>"#
            )?;
        }
        svg.write_str("</svg>\n</svg>\n")
    }

    /// Returns the position of `at`, in percent of the width.
    fn x(&self, at: Duration) -> f64 {
        let fraction = at.as_secs_f64() / self.duration.as_secs_f64().max(f64::MIN_POSITIVE);
        MARGIN + fraction.min(1.0) * (100.0 - 2.0 * MARGIN)
    }

    /// Returns the `x` and `width` attributes of an interval. A short interval stays visible.
    fn extent(&self, from: Duration, until: Duration) -> String {
        let x = self.x(from);
        format!(r#"x="{x:.2}%" width="{:.2}%""#, (self.x(until) - x).max(0.2))
    }

    fn write_axis(&self, svg: &mut String, top: usize, bottom: usize) -> fmt::Result {
        let millis = self.duration.as_millis();
        let steps = (0..19).flat_map(|exponent| [1, 2, 5].map(|n| n * 10_u64.pow(exponent)));
        let step = steps.into_iter().find(|step| millis / u128::from(*step) <= MAX_TICKS);
        let Some(step) = step.map(Duration::from_millis) else { return Ok(()) };
        for at in (0..).map(|n| step * n).take_while(|at| *at <= self.duration) {
            let x = self.x(at);
            let seconds = at.as_millis() as f64 / 1000.0;
            let y = bottom + 14;
            let anchor = match x {
                ..10.0 => "start",
                90.0.. => "end",
                _ => "middle",
            };
            writeln!(
                svg,
                r#"<line class="lk-grid" x1="{x:.2}%" x2="{x:.2}%" y1="{top}" y2="{bottom}"/><text x="{x:.2}%" y="{y}" text-anchor="{anchor}">{seconds} s</text>"#
            )?;
        }
        Ok(())
    }

    fn write_fault(
        &self,
        svg: &mut String,
        fault: &Band,
        top: usize,
        bottom: usize,
    ) -> fmt::Result {
        let extent = self.extent(fault.from, fault.until);
        let label = Escaped(&fault.label);
        // The label extends toward the side with more room.
        let from = self.x(fault.from);
        let until = self.x(fault.until);
        let (x, dx, anchor) =
            if from <= 100.0 - until { (from, 4, "start") } else { (until, -4, "end") };
        writeln!(
            svg,
            r#"<rect class="lk-fault" {extent} y="{top}" height="{}"/><text x="{x:.2}%" dx="{dx}" y="{}" text-anchor="{anchor}">{label}</text>"#,
            bottom - top,
            top + 13
        )
    }

    fn write_row(&self, svg: &mut String, row: &Row, top: usize) -> fmt::Result {
        writeln!(svg, r#"<text x="{MARGIN}%" y="{}">{}</text>"#, top + 14, Escaped(&row.label))?;
        let middle = top + 29;
        for bar in &row.bars {
            let (_, class, height) = bar.kind.style();
            writeln!(
                svg,
                r#"<rect class="{class}" {} y="{}" height="{height}"><title>{}</title></rect>"#,
                self.extent(bar.from, bar.until),
                middle - height / 2,
                Escaped(&bar.tooltip)
            )?;
        }
        for mark in row.marks.iter().filter(|mark| mark.at <= self.duration) {
            // A stale write often coincides with a notification.
            let y = middle + if mark.kind == MarkKind::StaleWrite { 12 } else { 0 };
            // A path cannot use percentages, but a nested viewport can.
            writeln!(
                svg,
                r#"<svg x="{:.2}%" y="{y}"><path class="lk-mark" d="{}"><title>{}</title></path></svg>"#,
                self.x(mark.at),
                mark.kind.style().1,
                Escaped(&mark.tooltip)
            )?;
        }
        Ok(())
    }

    /// Returns the name and the symbol of each kind that occurs.
    fn legend(&self) -> Vec<(&'static str, String)> {
        let swatch = |class: &str, height: usize| {
            let top = height / 2;
            format!(r#"<rect class="{class}" x="-7" y="-{top}" width="14" height="{height}"/>"#)
        };
        let mut legend = Vec::new();
        for kind in BarKind::ALL {
            if self.rows.iter().flat_map(|row| &row.bars).any(|bar| bar.kind == kind) {
                let (name, class, height) = kind.style();
                legend.push((name, swatch(class, height.min(LINE - 2))));
            }
        }
        for kind in MarkKind::ALL {
            let mut marks = self.rows.iter().flat_map(|row| &row.marks);
            if marks.any(|mark| mark.kind == kind && mark.at <= self.duration) {
                let (name, path) = kind.style();
                legend.push((name, format!(r#"<path class="lk-mark" d="{path}"/>"#)));
            }
        }
        if !self.faults.is_empty() {
            legend.push(("fault", swatch("lk-fault", 14)));
        }
        legend
    }
}

/// Text that is safe in an XML or HTML element or attribute.
struct Escaped<'a>(&'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            '&' => f.write_str("&amp;"),
            '<' => f.write_str("&lt;"),
            '>' => f.write_str("&gt;"),
            '"' => f.write_str("&quot;"),
            // XML forbids most of these characters, even as references.
            c if c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}') => f.write_char(' '),
            c => f.write_char(c),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline(text: &str, duration: Duration) -> Timeline {
        let from = Duration::from_secs(5);
        let until = Duration::from_secs(20);
        let text = || text.to_owned();
        Timeline {
            title: text(),
            duration,
            faults: vec![Band { label: text(), from, until }],
            rows: vec![Row {
                label: text(),
                bars: vec![Bar { kind: BarKind::Held, from, until, tooltip: text() }],
                marks: vec![
                    Mark { kind: MarkKind::Notified, at: from, tooltip: text() },
                    Mark { kind: MarkKind::StaleWrite, at: until, tooltip: text() },
                ],
            }],
        }
    }

    #[test]
    fn escapes_all_text() {
        let svg = timeline("<b>\"&\u{1b}", Duration::from_secs(10)).to_svg();
        assert_eq!(svg.matches("&lt;b&gt;&quot;&amp; ").count(), 5, "{svg}");
        assert!(!svg.contains("<b>") && !svg.contains('\u{1b}'), "{svg}");
    }

    #[test]
    fn clips_at_the_end_and_explains_only_what_it_draws() {
        let svg = timeline("", Duration::from_secs(10)).to_svg();
        assert!(svg.contains(r#"class="lk-held" x="50.00%" width="47.00%""#), "{svg}");
        for text in ["held", "notified", "fault", "0 s", "10 s"] {
            assert!(svg.contains(&format!(">{text}</text>")), "{text}: {svg}");
        }
        assert!(!svg.contains("stale write") && !svg.contains("two holders"), "{svg}");
    }

    #[test]
    fn accepts_any_duration() {
        for duration in [Duration::ZERO, Duration::from_nanos(1), Duration::MAX] {
            let svg = timeline("", duration).to_svg();
            assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
        }
    }
}
