//! Chooses the endpoints for a request that only the leader can answer: a keep-alive or a lease lookup.
//!
//! A stalled leader stalls such a request on every member, while its followers still read and write.
//! A timeout or an error is therefore no evidence against an endpoint, and the request tries the
//! others without changing the preferred one. Only a response does that.

use std::sync::Arc;

use super::{Endpoint, Endpoints};

/// Visits the endpoints in turn, starting with the preferred one.
#[derive(Debug, Default)]
pub(crate) struct LeaderRoute {
    /// The epoch in which the route started.
    start: usize,
    visited: usize,
}

impl LeaderRoute {
    /// The endpoint for the next copy, and an epoch that selects it. The route starts again if the
    /// preferred endpoint has changed.
    pub(crate) fn advance(&mut self, endpoints: &Endpoints) -> (Arc<Endpoint>, usize) {
        let (_, start) = endpoints.preferred();
        if start != self.start {
            *self = Self { start, visited: 0 };
        }
        let epoch = start.wrapping_add(self.visited);
        self.visited = self.visited.wrapping_add(1);
        (Arc::clone(endpoints.at(epoch)), epoch)
    }

    /// Prefers the endpoint of `epoch`, which has responded although the preferred one has not. That
    /// moves the watches of an idle client away from a dead member.
    pub(crate) fn finish(self, endpoints: &Endpoints, epoch: usize) {
        if epoch > self.start && !Arc::ptr_eq(endpoints.at(epoch), endpoints.at(self.start)) {
            endpoints.prefer(self.start, epoch);
        }
    }
}
