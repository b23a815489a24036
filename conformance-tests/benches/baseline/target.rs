//! Prints the results of the load benchmarks beside their targets.

/// Prints one result. `target` is a description of the target and whether the result meets it.
pub(crate) fn print(name: &str, value: &str, target: Option<(&str, bool)>) {
    let verdict = match target {
        Some((target, true)) => format!("  met     {target}"),
        Some((target, false)) => format!("  MISSED  {target}"),
        None => String::new(),
    };
    println!("  {name:<18} {value:>10}{verdict}");
}
