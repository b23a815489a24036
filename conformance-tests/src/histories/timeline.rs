//! Draws a violation as an SVG timeline, with nearby faults and operations on the same key.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use lockkit_core::BootInstant;

use super::checker::Broken;
use super::record::{Outcome, Pass};

/// The time shown before and after the violation.
const MARGIN: Duration = Duration::from_millis(500);

// Dimensions in pixels.
const WIDTH: f64 = 1200.0;
const ROW_HEIGHT: f64 = 18.0;
const LABEL_WIDTH: f64 = 130.0;

/// The name, start and end of each injected fault.
pub(super) type FaultIntervals = [(&'static str, BootInstant, BootInstant)];

/// Writes the timeline to a temporary file. Returns its path, or `None` if the write fails.
pub(super) fn save(
    violation: &Broken,
    passes: &[Pass],
    faults: &FaultIntervals,
) -> Option<PathBuf> {
    let path = std::env::temp_dir().join(format!("lockkit-history-{}.svg", std::process::id()));
    std::fs::write(&path, draw(violation, passes, faults)).ok()?;
    Some(path)
}

/// Returns the interval from the acquire call to the end of the hold.
fn span(pass: &Pass) -> (BootInstant, BootInstant) {
    let believed = pass.hold().and_then(|hold| hold.believed);
    (pass.asked, believed.map_or(pass.ended, |(_, until)| until.max(pass.ended)))
}

fn involved(violation: &Broken) -> Vec<&Pass> {
    match violation {
        Broken::Overlap(one, other) | Broken::Fence(one, other) => vec![one, other],
        Broken::Vanished(pass)
        | Broken::Untold(pass)
        | Broken::Late(pass, _)
        | Broken::Stuck(pass, _)
        | Broken::Unexplained(pass) => vec![pass],
    }
}

/// Maps instants to x coordinates.
struct Scale {
    from: BootInstant,
    width: Duration,
}

impl Scale {
    fn x(&self, at: BootInstant) -> f64 {
        let fraction = at.since(self.from).as_secs_f64() / self.width.as_secs_f64();
        LABEL_WIDTH + fraction.min(1.0) * (WIDTH - LABEL_WIDTH)
    }
}

fn draw(violation: &Broken, passes: &[Pass], faults: &FaultIntervals) -> String {
    let involved = involved(violation);
    let (key, spans) = (&involved[0].key, involved.iter().map(|pass| span(pass)));
    // Zoom in on the ends of the holds and the return of the last acquire. Otherwise a long wait or
    // hold would fill the image.
    let from = involved.last().map_or(involved[0].asked, |last| last.ended);
    let (first, last) = spans.fold((from, from), |(a, b), (_, until)| (a.min(until), b.max(until)));
    let first = BootInstant::from_nanos(first.as_nanos().saturating_sub(nanos(MARGIN)));
    let scale = Scale { from: first, width: (last + MARGIN).since(first) };
    let is_visible =
        |(from, until): (BootInstant, BootInstant)| from <= last + MARGIN && until >= first;
    let mut shown: Vec<_> =
        passes.iter().filter(|p| p.key == *key && is_visible(span(p))).collect();
    shown.sort_by_key(|pass| pass.asked);
    let faults: Vec<_> = faults.iter().filter(|(_, from, to)| is_visible((*from, *to))).collect();
    let height = ROW_HEIGHT * (shown.len() + faults.len() + 3) as f64;
    let title = violation.to_string();
    let title = escape(title.lines().next().unwrap_or_default().trim_end_matches(':'));
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" \
         font-family=\"monospace\" font-size=\"11\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n\
         <text x=\"4\" y=\"14\" font-weight=\"bold\">{}: {title}</text>\n",
        escape(key)
    );
    let mut row = RowWriter { svg: &mut svg, scale: &scale, y: ROW_HEIGHT * 1.5 };
    for (name, from, to) in faults {
        row.bar(*from, *to, "#f5c06a");
        row.name(name);
    }
    for pass in shown {
        let highlighted = involved.contains(&pass);
        row.pass(pass, highlighted);
    }
    let seconds = scale.width.as_secs_f64();
    let _ = writeln!(
        svg,
        "<text x=\"4\" y=\"{}\">grey: waiting; green: held; red: violation; orange: fault; \
         line: deadline; {seconds:.3} s in total</text>\n</svg>",
        height - 6.0
    );
    svg
}

/// Appends rows to the image, from top to bottom.
struct RowWriter<'a> {
    svg: &'a mut String,
    scale: &'a Scale,
    y: f64,
}

impl RowWriter<'_> {
    fn bar(&mut self, from: BootInstant, to: BootInstant, color: &str) {
        let (x, end) = (self.scale.x(from), self.scale.x(to));
        let (y, width, height) = (self.y, (end - x).max(1.0), ROW_HEIGHT - 4.0);
        let _ = writeln!(
            self.svg,
            "<rect x=\"{x:.1}\" y=\"{y}\" width=\"{width:.1}\" height=\"{height}\" fill=\"{color}\"/>"
        );
    }

    /// Labels the current row and advances to the next.
    fn name(&mut self, name: &str) {
        let _ = writeln!(self.svg, "<text x=\"4\" y=\"{}\">{}</text>", self.y + 11.0, escape(name));
        self.y += ROW_HEIGHT;
    }

    fn pass(&mut self, pass: &Pass, highlighted: bool) {
        self.bar(pass.asked, pass.ended, "#cccccc");
        let mut name = format!("process {}", pass.process);
        match &pass.outcome {
            Outcome::Refused(reason) => name = format!("{name} {reason}"),
            Outcome::Granted(hold) => {
                if let Some((from, until)) = hold.believed {
                    self.bar(from, until, if highlighted { "#d9534f" } else { "#7cc47c" });
                }
                self.bar(hold.deadline, hold.deadline, "black");
                name = hold.fence.map_or(name.clone(), |fence| {
                    // Large fencing tokens differ in their last digits.
                    format!("{name} #{}", fence % 1_000_000)
                });
            }
        }
        self.name(&name);
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

fn escape(raw: &str) -> String {
    raw.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use lockkit_core::Mode;

    use super::super::record::Hold;
    use super::*;

    #[test]
    fn draws_overlapping_holders_and_nearby_faults() {
        let at = |millis: u64| BootInstant::from_nanos(millis * 1_000_000);
        let held = |process, from, until| Pass {
            process,
            key: "a<b".to_owned(),
            mode: Mode::Exclusive,
            asked: at(from),
            ended: at(from),
            limit: Duration::from_secs(5),
            outcome: Outcome::Granted(Hold {
                fence: Some(7),
                believed: Some((at(from), at(until))),
                deadline: at(until),
                loss: None,
            }),
        };
        let passes = [held(0, 10_000, 12_000), held(1, 11_900, 12_100), held(2, 90_000, 91_000)];
        let violation = Broken::Overlap(passes[0].clone(), passes[1].clone());
        let faults = [("server killed", at(11_000), at(11_800)), ("later", at(80_000), at(81_000))];
        let svg = draw(&violation, &passes, &faults);
        assert_eq!(svg.matches("#d9534f").count(), 2, "{svg}");
        assert!(svg.contains("server killed") && !svg.contains("later"), "{svg}");
        assert!(svg.contains("process 1") && !svg.contains("process 2"), "{svg}");
        assert!(svg.contains("a&lt;b") && !svg.contains("a<b"), "{svg}");
    }
}
