//! Carries requests and responses, and delays, loses or reorders them.

use std::time::Duration;

use super::script::pick;
use super::store::Request;
use super::{MS, TTL, World};
use crate::machine::{Input, NEVER, Operation};
use crate::types::{BootInstant, Error};

/// The longest round trip without a fault.
pub(super) const ROUND_TRIP: Duration = Duration::from_millis(6);

#[derive(Default)]
pub(super) struct Network {
    requests: Vec<InTransit>,
    /// The client, the arrival time, and the response or timeout error.
    results: Vec<(usize, BootInstant, Input)>,
}

struct InTransit {
    request: Request,
    arrives: BootInstant,
    /// `None` if the client does not receive the response.
    response_arrives: Option<BootInstant>,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Slow,
    ConnectionRefused,
    LostRequest,
    LostResponse,
    /// The request reaches the store after the client has timed out.
    Late,
}

impl Network {
    pub(super) fn next_arrival(&self) -> BootInstant {
        self.requests.iter().map(|request| request.arrives).min().unwrap_or(NEVER)
    }

    pub(super) fn result_at(&self, client: usize) -> BootInstant {
        self.results.iter().find(|(to, ..)| *to == client).map_or(NEVER, |(_, at, _)| *at)
    }

    pub(super) fn take_result(&mut self, client: usize, now: BootInstant) -> Option<Input> {
        let index = self.results.iter().position(|(to, at, _)| *to == client && *at <= now)?;
        Some(self.results.swap_remove(index).2)
    }
}

impl World<'_> {
    pub(super) fn send(&mut self, request: Request, timeout: Duration, with_fault: bool) {
        use Fault::{ConnectionRefused, Late, LostRequest, LostResponse, Slow};
        let rng = &mut self.rng;
        let fault = with_fault
            .then(|| pick(rng, [Slow, ConnectionRefused, LostRequest, LostResponse, Late]));
        self.log.record(self.now, request.client, &(request.operation, fault));
        let result_after = match fault {
            None | Some(ConnectionRefused) => ROUND_TRIP.mul_f64(rng.f64()).max(MS(1)),
            Some(Slow) => timeout.mul_f64(rng.f64()),
            Some(LostRequest | LostResponse | Late) => timeout,
        };
        let result_at = self.now + result_after;
        let response_arrives = matches!(fault, None | Some(Slow)).then_some(result_at);
        if response_arrives.is_none() {
            self.network.results.push((request.client, result_at, failure(request.operation)));
        }
        let arrives = match fault {
            Some(ConnectionRefused | LostRequest) => return,
            Some(Late) => result_at + TTL.mul_f64(rng.f64()),
            _ => self.now + result_after.mul_f64(rng.f64()),
        };
        self.network.requests.push(InTransit { request, arrives, response_arrives });
    }

    pub(super) fn deliver_requests(&mut self) {
        for due in self.network.requests.extract_if(.., |request| request.arrives <= self.now) {
            let Request { client, operation, .. } = due.request;
            self.log.record(self.now, client, &format_args!("the store executes {operation:?}"));
            let response = self.store.execute(self.now, &due.request);
            self.network.results.extend(due.response_arrives.map(|at| (client, at, response)));
        }
    }
}

fn failure(operation: Operation) -> Input {
    let error = Error::unavailable("injected fault");
    match operation {
        Operation::Attempt(_) => Input::Attempted(Err(error)),
        Operation::Renew { .. } => Input::Renewed(Err(error)),
        Operation::Release | Operation::Linger(_) => Input::Released(Err(error)),
    }
}
