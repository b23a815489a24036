//! `lockkit schema`, `completions` and `man`: generate files without connecting to a store.

pub(crate) mod args;

use std::io::Write;

use clap::Command;
use lockkit_sql::Strategy;

use self::args::{CompletionsArgs, Database, ManArgs, SchemaArgs};
use crate::output::exit::Exit;
use crate::output::stdout::print_verbatim;

/// Help lines longer than this are paragraphs, which the manual page wraps.
const MAX_LINE_LENGTH: usize = 82;

pub(crate) fn schema(args: &SchemaArgs) -> Result<Exit, Exit> {
    let all = [Strategy::Table, Strategy::Version, Strategy::ForUpdate, Strategy::Advisory];
    let strategy = all.into_iter().find(|strategy| strategy.name() == args.strategy);
    let (strategy, table) = (strategy.unwrap_or_default(), args.table.as_deref());
    let sql = match args.database {
        Database::Sqlite => lockkit_sql::sqlite_schema(strategy, table),
        Database::Postgres => postgres(strategy, table),
        Database::Mysql => mysql(strategy, table),
    };
    print_verbatim(sql?.trim_end())?;
    Ok(Exit::silent(0))
}

#[cfg(feature = "postgres")]
fn postgres(strategy: Strategy, table: Option<&str>) -> lockkit::Result<String> {
    lockkit_sql::postgres_schema(strategy, table)
}

#[cfg(not(feature = "postgres"))]
fn postgres(_: Strategy, _: Option<&str>) -> lockkit::Result<String> {
    Err(lockkit::Error::configuration("this lockkit was built without the feature `postgres`"))
}

#[cfg(feature = "mysql")]
fn mysql(strategy: Strategy, table: Option<&str>) -> lockkit::Result<String> {
    lockkit_sql::mysql_schema(strategy, table)
}

#[cfg(not(feature = "mysql"))]
fn mysql(_: Strategy, _: Option<&str>) -> lockkit::Result<String> {
    Err(lockkit::Error::configuration("this lockkit was built without the feature `mysql`"))
}

pub(crate) fn completions(args: &CompletionsArgs, mut lockkit: Command) -> Result<Exit, Exit> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut lockkit, "lockkit", &mut script);
    print_verbatim(String::from_utf8_lossy(&script).trim_end())?;
    Ok(Exit::silent(0))
}

/// Writes a page for lockkit and one for each of its commands.
pub(crate) fn man(args: &ManArgs, lockkit: Command) -> Result<Exit, Exit> {
    // `lockkit help` needs no page of its own.
    let mut lockkit = lockkit.disable_help_subcommand(true);
    lockkit.build();
    let write = |command: &Command| {
        let name = command.get_display_name().unwrap_or(command.get_name());
        std::fs::write(args.directory.join(format!("{name}.1")), page(command)?)
    };
    std::fs::create_dir_all(&args.directory)
        .and_then(|()| {
            std::iter::once(&lockkit).chain(lockkit.get_subcommands()).try_for_each(write)
        })
        .map_err(|error| Exit::file("write manual pages into", &args.directory, &error))?;
    Ok(Exit::silent(0))
}

fn page(command: &Command) -> std::io::Result<Vec<u8>> {
    let (man, mut page) = (clap_mangen::Man::new(command.clone()), Vec::new());
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    if let Some(details) = command.get_after_long_help().or(command.get_after_help()) {
        // Most lines belong to lists and tables, so turn off roff's line filling (`.nf`).
        writeln!(page, ".SH DETAILS\n.nf")?;
        for line in details.to_string().lines() {
            let (fill, end) =
                if line.len() > MAX_LINE_LENGTH { (".fi\n", "\n.nf") } else { ("", "") };
            writeln!(page, "{fill}\\&{}{end}", line.replace('\\', "\\e"))?;
        }
        writeln!(page, ".fi")?;
    }
    Ok(page)
}
