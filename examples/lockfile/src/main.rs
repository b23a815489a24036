//! The `lockkit` command, with `lockfile:` URLs.

fn main() -> lockkit::Result<std::process::ExitCode> {
    lockkit::backend::register(lockfile::DESCRIPTOR)?;
    Ok(lockkit::cli::main())
}
