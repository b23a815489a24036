//! The executable that `guides.py` builds. Its argument names a program of the manual, or a store.

use std::process::{ExitCode, Termination};

use conformance_tests::servers::{Etcd, Postgres, Redis, Result};

// Defines one module for each program, and `run_program`.
include!(env!("PROGRAMS"));

fn main() -> Result<ExitCode> {
    match std::env::args().nth(1).unwrap_or_default().as_str() {
        "redis" => serve(Redis::start()?, |server| format!("redis://{}", server.address())),
        "etcd" => serve(Etcd::start()?, |server| format!("etcd://{}", server.address())),
        "postgres" => serve(Postgres::builder().set("fsync", "on").start()?, Postgres::url),
        program => return Ok(run_program(program)),
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the server's URL, and stops the server when standard input is closed.
fn serve<S>(server: S, url: fn(&S) -> String) {
    println!("{}", url(&server));
    let _ = std::io::stdin().read_line(&mut String::new());
}
