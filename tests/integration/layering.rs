//! Checks the module structure that `docs/internals/architecture.md` describes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Each directory whose modules must not form a cycle, with its module path.
const ROOTS: [(&str, &str); 10] = [
    ("conformance-tests/src", "crate::"),
    ("lockkit-core/src", "crate::"),
    ("lockkit-etcd/src", "crate::"),
    ("lockkit-k8s/src", "crate::"),
    ("lockkit-redis/src", "crate::"),
    ("lockkit-sql/src", "crate::"),
    ("lockkit-sql/src/server", "crate::server::"),
    ("lockkit-sql/src/sqlite", "crate::sqlite::"),
    ("lockkit-zk/src", "crate::"),
    ("src/cli", "crate::cli::"),
];

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path())
}

/// The code of a file or directory, without comments and unit tests. `super::` paths that leave the
/// module are rewritten to start with `prefix`.
fn code(path: &Path, depth: usize, prefix: &str) -> String {
    if path.is_dir() {
        return entries(path).map(|entry| code(&entry, depth + 1, prefix)).collect();
    }
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    let code: String = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    code.replace(&"super::".repeat(depth - usize::from(path.ends_with("mod.rs"))), prefix)
}

/// The names that follow `prefix` in `code`, alone or in braces.
fn imports(code: &str, prefix: &str) -> BTreeSet<String> {
    let paths = code.split(prefix).skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(group) => group.split(';').next().unwrap().split(',').collect(),
        None => vec![rest],
    });
    let is_name = |c: &char| c.is_alphanumeric() || *c == '_';
    paths.map(|path| path.trim_start().chars().take_while(is_name).collect()).collect()
}

#[test]
fn modules_have_no_import_cycles() {
    for (root, prefix) in ROOTS {
        let mut modules = BTreeMap::<String, BTreeSet<String>>::new();
        for path in entries(Path::new(root)).filter(|path| !path.ends_with("mod.rs")) {
            let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
            let mut used = imports(&code(&path, 1, prefix), prefix);
            used.remove(&name);
            modules.entry(name).or_default().extend(used);
        }
        assert!(
            modules.values().flatten().any(|name| modules.contains_key(name)),
            "{root}: no imports"
        );
        // Removes the lowest layer repeatedly. Only cycles and their dependents remain.
        for _ in 0..modules.len() {
            let remaining: BTreeSet<_> = modules.keys().cloned().collect();
            modules.retain(|_, used| {
                used.retain(|name| remaining.contains(name));
                !used.is_empty()
            });
        }
        assert!(modules.is_empty(), "{root} has an import cycle: {modules:?}");
    }
}

#[test]
fn the_state_machine_is_pure() {
    let code = code(Path::new("lockkit-core/src/machine"), 1, "crate::");
    assert_eq!(Vec::from_iter(imports(&code, "crate::")), ["machine", "types", "util"]);
    for impure in ["tokio", "Mutex", "Atomic", "::now()", "next_delay()", "jitter("] {
        assert!(!code.contains(impure), "the state machine uses `{impure}`");
    }
}
