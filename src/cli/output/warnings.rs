//! Prints the warnings of all clients on standard error, once each.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::EventKind;
use crate::backend::Core;
use lockkit_core::support::Mutex;

use super::stderr;

static CLIENTS: Mutex<Vec<Core>> = Mutex::new(Vec::new());
static PRINTED: Mutex<BTreeSet<Arc<str>>> = Mutex::new(BTreeSet::new());

/// Includes a client in [`print_new`], which runs after connecting and before exiting.
pub(crate) fn register(core: &Core) {
    CLIENTS.lock().push(core.clone());
}

/// Prints the warnings of registered clients that have not been printed yet.
pub(crate) fn print_new() {
    CLIENTS.lock().iter().flat_map(Core::warnings).for_each(print_once);
}

/// Prints the warnings of a registered client as they are raised. The subscription adds work to
/// every lock operation, so `compare` does not use it.
pub(crate) fn follow(core: &Core) {
    let mut events = core.events();
    print_new();
    tokio::spawn(async move {
        while let Some(event) = events.recv().await {
            if let EventKind::Warning { message } = event.kind {
                print_once(message);
            }
        }
    });
}

/// Prints a warning, unless it has already been printed.
pub(crate) fn print_once(message: Arc<str>) {
    if PRINTED.lock().insert(Arc::clone(&message)) {
        stderr::print(format_args!("warning: {message}"));
    }
}
