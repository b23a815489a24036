//! The `lockkit` command, for building it with your own backend.
//!
//! ```no_run
//! # mod my_backend { pub const DESCRIPTOR: lockkit::backend::Descriptor = lockkit::Memory::DESCRIPTOR; }
//! fn main() -> lockkit::Result<std::process::ExitCode> {
//!     lockkit::backend::register(my_backend::DESCRIPTOR)?;
//!     Ok(lockkit::cli::main())
//! }
//! ```

// Each module imports only from those listed below it.
//
//   command_line  parses the command line
//   commands/     one folder per command
//   process/      the child process, its supervisor, signals and shutdown timing
//   store/        store selection, connections and keys
//   output/       stdout, stderr and exit codes

mod command_line;
mod commands;
mod output;
mod process;
mod store;

use std::process::ExitCode;

use tokio::runtime::Builder;

use crate::cli::command_line::Command;
use crate::cli::commands::compare::faults::holder_program;
use crate::cli::commands::{
    compare, doctor, forget, generate, inspect, jobs, list, migrate, release, run, watch,
};
use crate::cli::output::exit::{self, Exit};
use crate::cli::output::{stderr, warnings};
use crate::cli::process::{exec_shim, signals, supervisor};

/// Runs the command in the process's arguments, and returns its exit code.
///
/// Call it from a synchronous `main` that only [registers](crate::backend::register) backends. The
/// command takes over the process's signals and children, starts its own async runtime, and runs
/// the executable again for its helper processes.
pub fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1);
    // Helper processes bypass clap, because their start-up time adds to every `lockkit run`.
    let code = match args.next().as_deref().and_then(std::ffi::OsStr::to_str) {
        Some(exec_shim::SUBCOMMAND) => exec_shim::main(args),
        Some(supervisor::SUBCOMMAND) => supervisor::main(args),
        Some(holder_program::SUBCOMMAND) => holder_program::main(),
        _ => run_cli(),
    };
    stderr::flush_before_exit();
    signals::reraise_sigint(code);
    code
}

fn run_cli() -> ExitCode {
    signals::unblock_sigchld();
    let exit = match command_line::parse() {
        // On a single thread, benchmark tasks would delay each other.
        Ok(command @ Command::Compare(_)) => {
            block_on(Builder::new_multi_thread(), dispatch(command))
        }
        Ok(command) => block_on(Builder::new_current_thread(), dispatch(command)),
        Err(exit) => exit,
    };
    warnings::print_new();
    if let Some(reason) = &exit.reason {
        stderr::print(reason);
    }
    ExitCode::from(exit.code)
}

async fn dispatch(command: Command) -> Exit {
    let result = match command {
        Command::Run(args) => run::run(args).await,
        Command::Inspect(args) => inspect::inspect(args).await,
        Command::List(args) => list::list(args).await,
        Command::Watch(args) => watch::watch(args).await.map(|never| never),
        Command::Release(args) => release::release(args).await,
        Command::Jobs(args) => jobs::jobs(args).await,
        Command::Forget(args) => forget::forget(args).await,
        Command::Compare(args) => compare::compare(args).await,
        Command::Doctor(args) => doctor::doctor(args).await,
        Command::Migrate(args) => migrate::migrate(args).await,
        Command::Schema(args) => generate::schema(&args),
        Command::Completions(args) => generate::completions(&args, command_line::definition()),
        Command::Man(args) => generate::man(&args, command_line::definition()),
    };
    result.unwrap_or_else(|exit| exit)
}

fn block_on(mut builder: Builder, future: impl Future<Output = Exit>) -> Exit {
    match builder.enable_all().build() {
        Ok(runtime) => {
            let exit = runtime.block_on(future);
            runtime.shutdown_background();
            exit
        }
        Err(error) => Exit::new(exit::INTERNAL, format!("cannot start the async runtime: {error}")),
    }
}
