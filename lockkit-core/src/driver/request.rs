//! Translates between the machine's operations and the backend's [`Contender`].

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::LiveClaim;
use super::admission::Slot;
use super::claim::State;
use crate::backend::{Attempt, Contender, Deadline, Lease, Renewal, Resumption};
use crate::machine::admission::Decision;
use crate::machine::{AttemptOutcome, Busy, Grant, Input, LeaseTimes, Operation, Status};
use crate::runtime::InFlight;
use crate::types::{BootInstant, Error, Lost, Released, Result, Stage, Ticket, Token};

/// An operation whose result the machine is waiting for.
pub(super) struct PendingRequest {
    pub(super) operation: Operation,
    pub(super) timeout: Duration,
    pub(super) future: InFlight<Response>,
}

pub(super) enum Response {
    /// With the contender's `stored_tokens`, if it was granted.
    Attempt(Attempt, Vec<Token>),
    /// With the fencing token and the contender's `stored_tokens`.
    Followed(u64, Lease, Vec<Token>),
    NotFollowed,
    Withdrawn,
    Renewal(Renewal),
    Release(Option<Released>),
}

impl LiveClaim {
    /// Returns the request that is due, once it is admitted. Its first poll sends it.
    pub(super) fn take_request(
        self: &Arc<Self>,
        state: &mut State,
        now: BootInstant,
    ) -> Option<PendingRequest> {
        let mut slot = if state.machine.is_about_to_follow() {
            state.queued = None;
            None
        } else {
            Some(self.admit(state, now)?)
        };
        let (operation, timeout) = state.machine.take_request(now)?;
        if operation == Operation::Attempt(Stage::Wait)
            && let Some(contender) = self.contender.lock().as_mut()
        {
            if state.machine.expects_grant() {
                contender.expect_grant();
            }
            if state.machine.joins_chain() {
                contender.join_chain(self.client.id);
            }
        }
        let live = Arc::clone(self);
        let future = InFlight::new(async move {
            let contender = live.contender.lock().take();
            let mut loan = Loan { live: &live, contender };
            let Some(contender) = loan.contender.as_deref_mut() else {
                return Err(Error::unavailable("the claim has already ended"));
            };
            let result = {
                let call = pin!(call(&live, contender, operation, timeout));
                match &mut slot {
                    Some(slot) => slot.observe(call).await,
                    None => call.await,
                }
            };
            if let Some(slot) = slot {
                slot.end(contender.take_round_trips());
            }
            result
        });
        Some(PendingRequest { operation, timeout, future })
    }

    /// Returns the slot of the request that is due, or `None` if there is none or it cannot be sent now.
    fn admit(&self, state: &mut State, now: BootInstant) -> Option<Slot> {
        state.leave_outdated_slot(now);
        let demand = state.machine.demand(now)?;
        let slot = state.queued.take().map_or_else(|| self.client.offer(now, demand), |slot| *slot);
        match slot.decision() {
            Some(Decision::Send) => return Some(slot),
            Some(Decision::Discard) => state.machine.handle(now, Input::NotSent),
            None => {
                state.machine.handle(now, Input::Queued);
                state.queued = Some(Box::new(slot));
            }
        }
        None
    }

    /// Passes the result of `operation` to the machine, and runs `then` under the same mutex.
    pub(super) fn complete<R>(
        self: &Arc<Self>,
        operation: Operation,
        result: Result<Response>,
        then: impl FnOnce(&mut State, BootInstant) -> R,
    ) -> R {
        let result = result.map_err(|error| self.client.reclassify(error));
        self.track_availability(&result);
        self.update(|state, now| {
            let input = match (result, operation) {
                (Ok(response), _) => state.unpack(response),
                (Err(error), Operation::Attempt(_)) => Input::Attempted(Err(error)),
                (Err(_), Operation::Follow) => Input::Followed(None),
                (Err(error), Operation::Withdraw) => Input::Withdrawn(Err(error)),
                (Err(error), Operation::Renew) => Input::Renewed(Err(error)),
                (Err(error), Operation::Release | Operation::Linger(_)) => {
                    Input::Released(Err(error))
                }
            };
            // The task has not seen the response to an inline request, nor its notification receiver.
            if state.handoff_at.take().is_some() && state.task_running {
                self.wake_task.notify_one();
            }
            state.machine.record_last_copy(self.client.last_copy());
            state.machine.handle(now, input);
            then(state, now)
        })
    }

    fn track_availability(&self, result: &Result<Response>) {
        match result {
            // A backend can return these without contacting the store.
            Ok(
                Response::Followed(..)
                | Response::NotFollowed
                | Response::Withdrawn
                | Response::Renewal(Renewal::Gone)
                | Response::Release(None | Some(Released::NotFound)),
            ) => {}
            // A sweep (a precautionary repeat of the release) affects no caller, so its failure is
            // not reported as an outage.
            Err(_) if self.status() == Status::Sweeping => {}
            Err(Error::Unavailable(_)) => self.client.record_unavailable(),
            _ => self.client.record_available(),
        }
    }
}

/// Returns the contender to its claim when a request ends, even by cancellation or a panic.
struct Loan<'a> {
    live: &'a LiveClaim,
    contender: Option<Box<dyn Contender>>,
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        if let Some(contender) = self.contender.take() {
            *self.live.contender.lock() = Some(contender);
        }
    }
}

async fn call(
    live: &LiveClaim,
    contender: &mut dyn Contender,
    operation: Operation,
    timeout: Duration,
) -> Result<Response> {
    let deadline = Deadline::after(timeout);
    Ok(match operation {
        Operation::Attempt(stage) => {
            let attempt = match &live.ticket {
                Some(ticket) => {
                    as_attempt(contender.resume(&ticket.tokens, deadline).await?, ticket)?
                }
                None => contender.attempt(stage, deadline).await?,
            };
            match attempt {
                Attempt::Granted { fence, lease } => {
                    let fence = fence.map(|stored| live.fence_offset.apply(stored)).transpose()?;
                    Response::Attempt(Attempt::Granted { fence, lease }, contender.stored_tokens())
                }
                Attempt::Busy { wake, holder, free_in } => {
                    let holder = holder.map(|holder| live.fence_offset.apply_to(holder));
                    let wake = wake.with_offset(live.fence_offset);
                    Response::Attempt(Attempt::Busy { wake, holder, free_in }, Vec::new())
                }
            }
        }
        Operation::Follow => {
            let Some((fence, lease)) = contender.follow() else { return Ok(Response::NotFollowed) };
            live.client.chained_grants.fetch_add(1, Ordering::Relaxed);
            Response::Followed(live.fence_offset.apply(fence)?, lease, contender.stored_tokens())
        }
        Operation::Withdraw => contender.withdraw(deadline).await.map(|()| Response::Withdrawn)?,
        Operation::Renew => Response::Renewal(contender.renew(deadline).await?),
        Operation::Release => Response::Release(Some(contender.release(deadline).await?)),
        Operation::Linger(remaining) => {
            let mut released = contender.linger(remaining, deadline).await?;
            if contender.stored_tokens().contains(&Token::UNRESUMABLE) && live.refuse_detach() {
                released = contender.release(deadline.restarted()).await.map(Some)?;
            }
            Response::Release(released)
        }
    })
}

fn as_attempt(resumption: Resumption, ticket: &Ticket) -> Result<Attempt> {
    match resumption {
        Resumption::Resumed { fence, lease } => Ok(Attempt::Granted { fence, lease }),
        // An error, unlike a busy key, is followed by a release. That undoes a takeover that
        // succeeded on only some of several servers.
        Resumption::Gone => Err(Error::Lost(Lost::stale_ticket(ticket.key.clone()))),
    }
}

impl State {
    /// Leaves the queue if the request is no longer due, or another has taken its place.
    pub(super) fn leave_outdated_slot(&mut self, now: BootInstant) {
        self.queued.take_if(|slot| {
            self.machine.demand(now).is_none_or(|demand| demand.rank.priority != slot.priority())
        });
    }

    /// Keeps the notification receiver and the session of `response`, and returns its plain data.
    fn unpack(&mut self, response: Response) -> Input {
        match response {
            Response::Attempt(Attempt::Granted { fence, lease }, tokens) => {
                let grant = self.unpack_grant(fence, lease, tokens);
                Input::Attempted(Ok(AttemptOutcome::Granted(grant)))
            }
            Response::Attempt(Attempt::Busy { wake, holder, free_in }, _) => {
                let busy = Busy {
                    holder,
                    free_in,
                    blocks_others: wake.blocks_others(),
                    notifies: wake.is_reliable(),
                    predecessor: wake.predecessor(),
                };
                self.notifications = Some(Box::new(wake));
                Input::Attempted(Ok(AttemptOutcome::Busy(busy)))
            }
            Response::Followed(fence, lease, tokens) => {
                Input::Followed(Some(self.unpack_grant(Some(fence), lease, tokens)))
            }
            Response::NotFollowed => Input::Followed(None),
            Response::Withdrawn => Input::Withdrawn(Ok(())),
            Response::Renewal(Renewal::Extended(lease)) => {
                Input::Renewed(Ok(Some(self.unpack_lease(lease))))
            }
            Response::Renewal(Renewal::Gone) => Input::Renewed(Ok(None)),
            Response::Release(released) => Input::Released(Ok(released)),
        }
    }

    fn unpack_grant(&mut self, fence: Option<u64>, lease: Lease, tokens: Vec<Token>) -> Grant {
        self.stored_tokens = tokens;
        let length = lease.length();
        Grant { fence, lease: self.unpack_lease(lease), length }
    }

    fn unpack_lease(&mut self, lease: Lease) -> LeaseTimes {
        let times = lease.times();
        // A renewal can move the claim to another session.
        self.membership = None;
        self.session = lease.shared;
        times
    }
}
