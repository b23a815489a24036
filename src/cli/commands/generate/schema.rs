//! `lockkit schema`: prints what an administrator creates in a store.

use lockkit_core::encoding::encode;
use lockkit_core::url::ConnectUrl;

use super::args::SchemaArgs;
use crate::cli::output::exit::Exit;
use crate::cli::output::stdout::print_verbatim;
use crate::connect::registry;

pub(crate) fn schema(args: &SchemaArgs) -> Result<Exit, Exit> {
    let flags = [("strategy", &args.strategy), ("table", &args.table)];
    let query = flags
        .into_iter()
        .filter_map(|(name, value)| Some(format!("&{name}={}", encode(value.as_ref()?))));
    let url = ConnectUrl::parse(&format!("{}:?{}", args.backend, query.collect::<String>()))?;
    let scheme = url.scheme().to_owned();
    let schema = registry::find(&url)?.schema;
    let schema = schema.ok_or_else(|| Exit::usage(format!("`{scheme}:` needs no schema")))?;
    let mut params = url.into_params();
    let text = schema(&mut params)?;
    params.finish(&scheme)?;
    print_verbatim(text.trim_end())?;
    Ok(Exit::silent(0))
}
