//! Carries requests and responses, and delays, loses or reorders them.

use std::time::Duration;

use super::script::{Script, pick};
use super::store::{Request, Response};
use super::{MS, TTL, World};
use crate::machine::{Input, NEVER, Operation, timing};
use crate::types::{BootInstant, Error};

#[derive(Default)]
pub(super) struct Network {
    requests: Vec<InTransit>,
    /// The client, the arrival time, and the response or timeout error.
    results: Vec<(usize, BootInstant, Response)>,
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

/// What happened to a request.
pub(super) struct Delivery {
    /// How long its result takes.
    pub(super) took: Duration,
    pub(super) has_failed: bool,
}

impl Network {
    pub(super) fn next_arrival(&self) -> BootInstant {
        self.requests.iter().map(|request| request.arrives).min().unwrap_or(NEVER)
    }

    pub(super) fn result_at(&self, client: usize) -> BootInstant {
        self.results.iter().find(|(to, ..)| *to == client).map_or(NEVER, |(_, at, _)| *at)
    }

    pub(super) fn take_result(&mut self, client: usize, now: BootInstant) -> Option<Response> {
        let index = self.results.iter().position(|(to, at, _)| *to == client && *at <= now)?;
        Some(self.results.swap_remove(index).2)
    }
}

impl World<'_> {
    pub(super) fn send(
        &mut self,
        request: Request,
        script: &Script,
        timeout: Duration,
        with_fault: bool,
    ) -> Delivery {
        use Fault::{ConnectionRefused, Late, LostRequest, LostResponse, Slow};
        let rng = &mut self.rng;
        let fault = with_fault
            .then(|| pick(rng, [Slow, ConnectionRefused, LostRequest, LostResponse, Late]));
        self.log.record(self.now, request.client, &(request.operation, timeout, fault));
        // When the backend notices a dead connection.
        let noticed = timing::hedge_delay(script.options.op_timeout, timeout);
        let round_trip = match fault {
            // Half of the requests take the longest round trip.
            None | Some(ConnectionRefused) => {
                script.round_trip.mul_f64((rng.f64() * 2.0).min(1.0)).max(MS(1))
            }
            Some(Slow) => noticed.mul_f64(rng.f64()),
            Some(LostRequest | LostResponse | Late) => noticed,
        };
        let took = round_trip.min(timeout);
        let result_at = self.now + took;
        let has_failed = round_trip > timeout || !matches!(fault, None | Some(Slow));
        if has_failed {
            self.network.results.push((
                request.client,
                result_at,
                failure(request.operation).into(),
            ));
        }
        let arrives = match fault {
            Some(ConnectionRefused | LostRequest) => return Delivery { took, has_failed },
            Some(Late) => result_at + TTL.mul_f64(rng.f64()),
            _ => self.now + round_trip.mul_f64(rng.f64()),
        };
        let response_arrives = (!has_failed).then_some(result_at);
        self.network.requests.push(InTransit { request, arrives, response_arrives });
        Delivery { took, has_failed }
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
        Operation::Follow => Input::Followed(None),
        Operation::Withdraw => Input::Withdrawn(Err(error)),
        Operation::Renew => Input::Renewed(Err(error)),
        Operation::Release | Operation::Linger(_) => Input::Released(Err(error)),
    }
}
