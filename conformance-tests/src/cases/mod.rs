//! The conformance cases, in one file per group. A case is named `group::function`.
//!
//! A claim is one acquisition of a key, from the request to the release. In case names and
//! messages, a rival is a competing client that requests the same key.

// This comes first, because its macros apply only to the modules after it.
#[macro_use]
mod assertions;

mod abandoned;
mod attempts;
mod baseline;
mod batches;
mod blocking;
mod cancel;
pub(crate) mod case;
mod chains;
mod close;
mod connections;
mod contender;
mod delayed;
mod detach;
mod events;
mod exclusion;
mod expiry;
mod extend;
mod fairness;
mod faults;
mod fence;
mod forced;
mod handover;
mod inspection;
mod job;
mod lead;
mod listing;
mod lost;
mod migration;
mod mixed_ttls;
mod multi_key;
mod names;
mod network;
mod options;
mod overload;
mod ownership;
mod permits;
mod pools;
mod processes;
mod races;
mod reentry;
mod renewal;
mod runtimes;
mod shared;
mod single_flight;
mod slow;
mod stop_margin;
mod stored_reentry;
mod tower;
mod traffic;
mod unknown_outcome;
mod waiting;
mod watermarks;
mod with;

use crate::cases::case::Case;

/// Returns all registered cases.
pub fn all() -> Vec<Case> {
    [
        also_batched(abandoned::cases()),
        baseline::cases(),
        batches::cases(),
        blocking::cases(),
        also_batched(cancel::cases()),
        chains::cases(),
        close::cases(),
        contender::cases(),
        delayed::cases(),
        detach::cases(),
        events::cases(),
        exclusion::cases(),
        expiry::cases(),
        extend::cases(),
        fairness::cases(),
        faults::cases(),
        fence::cases(),
        forced::cases(),
        handover::cases(),
        inspection::cases(),
        job::cases(),
        attempts::cases(),
        lead::cases(),
        listing::cases(),
        lost::cases(),
        migration::cases(),
        mixed_ttls::cases(),
        multi_key::cases(),
        names::cases(),
        network::cases(),
        connections::cases(),
        options::cases(),
        overload::cases(),
        ownership::cases(),
        permits::cases(),
        pools::cases(),
        processes::cases(),
        races::cases(),
        reentry::cases(),
        renewal::cases(),
        runtimes::cases(),
        shared::cases(),
        single_flight::cases(),
        slow::cases(),
        stop_margin::cases(),
        stored_reentry::cases(),
        tower::cases(),
        traffic::cases(),
        also_batched(unknown_outcome::cases()),
        also_batched(waiting::cases()),
        watermarks::cases(),
        with::cases(),
    ]
    .concat()
}

/// Adds each case's [batched](Case::batched) copy. A client otherwise forms batches only under load.
fn also_batched(cases: Vec<Case>) -> Vec<Case> {
    let copies = cases.iter().filter_map(Case::batched).collect();
    [cases, copies].concat()
}
