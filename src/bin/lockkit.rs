//! `lockkit`: distributed locks on the command line.

#[cfg(not(unix))]
compile_error!("the command-line tool requires Unix process groups and signals");

fn main() -> std::process::ExitCode {
    lockkit::cli::main()
}
