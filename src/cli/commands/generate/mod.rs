//! `lockkit schema`, `completions` and `man`: generate files without connecting to a store.

pub(crate) mod args;
mod schema;

use std::io::Write;

use clap::Command;

use self::args::{CompletionsArgs, ManArgs};
pub(crate) use self::schema::schema;
use crate::cli::output::exit::Exit;
use crate::cli::output::stdout::print_verbatim;

/// Help lines longer than this are paragraphs, which the manual page wraps.
const MAX_LINE_LENGTH: usize = 82;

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
    let man = clap_mangen::Man::new(command.clone());
    let mut page = Vec::new();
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
