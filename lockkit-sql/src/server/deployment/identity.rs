//! Checks that the servers which a client reaches are one store.

use std::sync::Arc;

use lockkit_core::Core;
use lockkit_core::support::{Check, Finding, Level, Mutex};

/// What a server reports about itself. A part is `None` if the server has none or hides it.
#[derive(Debug)]
pub(crate) struct Identity {
    /// Survives a failover: PostgreSQL's system identifier, or the ID of a MySQL cluster. A MySQL
    /// primary has none in common with its replicas.
    pub(crate) store: Option<String>,
    /// Equal for hosts that may accept writes at the same time: routes to one running server, or
    /// nodes of one cluster. Unlike `store`, it differs between a server and its promoted copy.
    pub(crate) writer: Option<String>,
}

/// Finds two separate servers among `hosts`, all of which accept writes.
pub(crate) fn separate_writers<'a>(
    hosts: impl Iterator<Item = (&'a str, &'a Identity)>,
) -> Option<Finding> {
    let mut known = hosts.filter_map(|(host, id)| Some((host, id.writer.as_ref()?)));
    let (first, writer) = known.next()?;
    let (second, _) = known.find(|(_, other)| *other != writer)?;
    let text = format!(
        "both {first} and {second} accept writes: they are separate servers, so two clients can \
         hold the same key"
    );
    let remedy = "make one of them read-only or remove it from the URL";
    Some(Finding::refusal(Check::SeparateStores, text, remedy).level(Level::FailoverRisk))
}

/// The store that a client uses, and the host through which it last reached that store.
#[derive(Debug, Default)]
pub(crate) struct CurrentStore(Mutex<Option<(String, Arc<str>)>>);

impl CurrentStore {
    /// Records a new connection to `host`, and reports if it leads to another store.
    ///
    /// An address that moves to another store only causes a warning, because that is how an
    /// upgrade through logical replication ends. `has_several_hosts` is `false` for an
    /// application's pool, whose address can change.
    ///
    /// # Errors
    /// If the client requires failover safety, and has failed over to a host of another store.
    pub(crate) fn follow(
        &self,
        host: &Arc<str>,
        has_several_hosts: bool,
        identity: Identity,
        core: &Core,
    ) -> lockkit_core::Result<()> {
        let Some(store) = identity.store else { return Ok(()) };
        let previous = self.0.lock().clone().filter(|(previous, _)| *previous != store);
        if let Some((_, previous)) = previous {
            let (level, cause) = if has_several_hosts && previous != *host {
                let cause = format!("{host} belongs to another database cluster than {previous}");
                (Level::FailoverRisk, cause)
            } else {
                (Level::Warning, format!("{host} now leads to another database cluster"))
            };
            let text = format!(
                "{cause}: unless the lock table was moved there, two clients can hold the same \
                 key"
            );
            let remedy = "let the URL lead only to one primary and its replicas, and restart the \
                          client after a planned move";
            core.report(&Finding::warning(Check::SeparateStores, text, remedy).level(level))?;
        }
        *self.0.lock() = Some((store, Arc::clone(host)));
        Ok(())
    }
}
