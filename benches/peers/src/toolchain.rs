//! Builds and launches the workers of each language.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The worker for the Python libraries.
const DRIVER: &str = include_str!("driver.py");

const SOURCES: &str = env!("CARGO_MANIFEST_DIR");
const OUTPUT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/workers");

/// The language of a lock library, and therefore of its worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Language {
    Rust,
    Python,
    Go,
    Java,
}

impl Language {
    /// Returns the command that starts a worker. The first call for a language builds the worker.
    pub fn command(self) -> Result<Command, String> {
        static GO_BUILD: LazyLock<Result<(), String>> = LazyLock::new(build_go);
        static JAVA_BUILD: LazyLock<Result<(), String>> = LazyLock::new(build_java);
        Ok(match self {
            Self::Rust => {
                Command::new(std::env::current_exe().expect("failed to locate this executable"))
            }
            Self::Python => {
                let python = std::env::var_os("PYTHON").unwrap_or_else(|| "python3".into());
                let mut command = Command::new(python);
                command.args(["-c", DRIVER]);
                command
            }
            Self::Go => {
                GO_BUILD.clone()?;
                Command::new(output("go-worker"))
            }
            Self::Java => {
                JAVA_BUILD.clone()?;
                let mut command = Command::new("java");
                // The parallel collector has no concurrent threads that would slow down other peers.
                command.args(["-Xms512m", "-Xmx512m", "-XX:+UseParallelGC"]);
                command.args(["-cp", &format!("{OUTPUT}/classes:{OUTPUT}/jars/*"), "Worker"]);
                command
            }
        })
    }
}

fn output(name: &str) -> PathBuf {
    Path::new(OUTPUT).join(name)
}

fn build_go() -> Result<(), String> {
    eprintln!("building the Go worker");
    run("go", "go", &["build", "-buildvcs=false", "-o", &format!("{OUTPUT}/go-worker")])
}

fn build_java() -> Result<(), String> {
    eprintln!("building the Java worker");
    // Jars of other versions would stay on the class path. The directory may not exist yet.
    let _ = std::fs::remove_dir_all(output("jars"));
    let jars = format!("-DoutputDirectory={OUTPUT}/jars");
    run("java", "mvn", &["--quiet", "--batch-mode", "dependency:copy-dependencies", &jars])?;
    let jars = format!("{OUTPUT}/jars/*");
    let classes = format!("{OUTPUT}/classes");
    let args = ["--release", "25", "-cp", &jars, "-d", &classes];
    let sources = ["Client.java", "FlashSale.java", "Run.java", "Work.java", "Worker.java"];
    run("java", "javac", &[&args[..], &sources].concat())
}

/// Runs a build step in the source directory `dir`.
fn run(dir: &str, program: &str, args: &[&str]) -> Result<(), String> {
    let mut command = Command::new(program);
    // Stdout is reserved for the result tables.
    command.args(args).current_dir(Path::new(SOURCES).join(dir)).stdout(std::io::stderr());
    let status = command.status().map_err(|error| format!("failed to run `{program}`: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("`{program}` failed with {status}")) }
}
