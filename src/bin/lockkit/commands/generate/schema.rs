//! `lockkit schema`: prints the SQL of every table that lockkit can use.

use lockkit_sql::Strategy;

use super::args::{Database, SchemaArgs};
use crate::output::exit::Exit;
use crate::output::stdout::print_verbatim;

pub(crate) fn schema(args: &SchemaArgs) -> Result<Exit, Exit> {
    let all = [Strategy::Table, Strategy::Version, Strategy::ForUpdate, Strategy::Advisory];
    let strategy = all.into_iter().find(|strategy| strategy.name() == args.strategy);
    let (strategy, table) = (strategy.unwrap_or_default(), args.table.as_deref());
    let sql = match args.database {
        Database::Sqlite => sqlite(strategy, table),
        Database::Postgres => postgres(strategy, table),
        Database::Mysql => mysql(strategy, table),
    };
    print_verbatim(sql?.trim_end())?;
    Ok(Exit::silent(0))
}

/// Joins the statements, and says what each optional table is for.
fn join(locks: &str, jobs: &str, fences: Option<&str>) -> String {
    let fences = fences.map(|create| {
        format!(
            "\n-- For begin_fenced, check_fence and lock_in_transaction, in the database of the \
             protected data.\n{create};\n"
        )
    });
    format!(
        "{locks}\n-- For scheduled jobs, and for a migration between stores.\n{jobs}{}",
        fences.unwrap_or_default()
    )
}

fn sqlite(strategy: Strategy, table: Option<&str>) -> lockkit::Result<String> {
    let locks = lockkit_sql::sqlite_schema(strategy, table)?;
    Ok(join(&locks, &lockkit_sql::sqlite_watermark_schema(strategy, table)?, None))
}

#[cfg(feature = "postgres")]
fn postgres(strategy: Strategy, table: Option<&str>) -> lockkit::Result<String> {
    let locks = lockkit_sql::postgres_schema(strategy, table)?;
    let jobs = lockkit_sql::postgres_watermark_schema(strategy, table)?;
    Ok(join(&locks, &jobs, Some(lockkit_sql::transactions::POSTGRES_TABLE)))
}

#[cfg(not(feature = "postgres"))]
fn postgres(_: Strategy, _: Option<&str>) -> lockkit::Result<String> {
    Err(lockkit::Error::configuration("this lockkit was built without the feature `postgres`"))
}

#[cfg(feature = "mysql")]
fn mysql(strategy: Strategy, table: Option<&str>) -> lockkit::Result<String> {
    let locks = lockkit_sql::mysql_schema(strategy, table)?;
    let jobs = lockkit_sql::mysql_watermark_schema(strategy, table)?;
    Ok(join(&locks, &jobs, Some(lockkit_sql::transactions::MYSQL_TABLE)))
}

#[cfg(not(feature = "mysql"))]
fn mysql(_: Strategy, _: Option<&str>) -> lockkit::Result<String> {
    Err(lockkit::Error::configuration("this lockkit was built without the feature `mysql`"))
}
