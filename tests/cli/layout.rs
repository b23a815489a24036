//! The reports and the help on a terminal of 80 columns.

use unicode_width::UnicodeWidthStr;

use crate::sandbox::Sandbox;
use crate::terminal::run_on_terminal;

const COLUMNS: usize = 80;
const ROWS: usize = 24;

/// Returns the lines of standard output, after checking that each fits.
fn screen(sandbox: &Sandbox, args: &str) -> Vec<String> {
    let line = format!(
        "touch ready; stty cols {COLUMNS} rows {ROWS}; NO_COLOR=1 \"$LOCKKIT\" {args} 2>/dev/null"
    );
    let (_, screen) = run_on_terminal(sandbox, &line, "");
    assert!(
        !screen.is_empty() && screen.lines().all(|line| line.width() <= COLUMNS),
        "{args}:\n{screen}"
    );
    screen.lines().map(str::to_owned).collect()
}

#[test]
fn reports_fit_and_align_wide_characters() {
    let sandbox = Sandbox::new();
    let url = sandbox.url();
    for key in ["report", "订单:结算"] {
        let job = ["run", "--url", &url, "--once-per", "1h", key, "--", "true"];
        assert_eq!(sandbox.call(&job).code, Some(0));
    }
    let label = "the nightly backup of the orders database, started by the scheduler on web-2";
    let hold =
        ["run", "--url", &url, "--min-hold", "10m", "--label", label, "backup", "--", "true"];
    assert_eq!(sandbox.call(&hold).code, Some(0));
    sandbox.write("lockkit.toml", &format!("[lock.stock]\nurl = '{url}?strategy=version'\n"));

    let state_start = |line: &String| Some(line.split_once("  ok  ")?.0.width());
    let starts: Vec<_> = screen(&sandbox, "jobs").iter().filter_map(state_start).collect();
    assert_eq!(starts, ["订单:结算".width(); 2]);

    let migrate = "migrate --migrate-from sqlite:old.db --url sqlite:new.db";
    for args in ["list", "inspect backup", "doctor", "doctor --all", migrate] {
        assert!(screen(&sandbox, args).len() > 1, "{args}");
    }
    let piped = sandbox.call(&["list"]).stdout;
    assert!(
        piped.lines().any(|line| line.starts_with("backup ") && line.ends_with(label)),
        "{piped}"
    );
}

#[test]
fn the_summary_of_a_comparison_fits_on_one_screen() {
    let sandbox = Sandbox::new();
    let lines = screen(&sandbox, "compare --duration 100ms a=sqlite:a.db b=sqlite:b.db");
    assert!(lines[0] == "Verdict" && lines.len() < ROWS, "{lines:#?}");
}

#[test]
fn only_a_terminal_is_told_that_there_is_nothing_to_show() {
    let sandbox = Sandbox::new();
    for (command, message) in [("list", "No key is held."), ("jobs", "The store has no job.")] {
        assert_eq!(screen(&sandbox, command), [message]);
        assert_eq!(sandbox.call(&[command]).stdout, "");
    }
}

#[test]
fn the_help_shows_an_example_and_groups_the_options() {
    let sandbox = Sandbox::new();
    let help = screen(&sandbox, "--help").join("\n");
    assert!(help.contains("\n  lockkit run --url ") && help.contains("LOCKKIT_URL"), "{help}");

    let lines = screen(&sandbox, "run -h");
    for heading in ["Store:", "Lock:", "Waiting:", "Jobs:", "Time limits:"] {
        assert!(lines.iter().any(|line| line == heading), "{heading}: {lines:#?}");
    }
}
