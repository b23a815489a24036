//! The background task of a claim. It exists only while there is a request to send or a notification
//! to wait for, so a held lock has no task between renewals.

use std::future::pending;
use std::sync::Arc;

use super::LiveClaim;
use super::admission::Turn;
use super::claim::State;
use super::request::PendingRequest;
use crate::backend::Wake;
use crate::machine::{Input, Operation, Status};
use crate::types::BootInstant;

enum Step {
    Send { request: PendingRequest, new_receiver: Option<Wake> },
    Listen { new_receiver: Option<Wake>, turn: Option<Arc<Turn>> },
    Exit,
}

impl State {
    /// Whether the task keeps running between requests, to wait for its turn, a notification or
    /// admission, or for the client to close.
    pub(super) fn task_listens(&self) -> bool {
        match self.machine.status() {
            Status::Waiting | Status::Sweeping => true,
            Status::Attempting => self.handoff_at.is_none(),
            _ => self.queued.is_some(),
        }
    }
}

pub(super) async fn run(live: Arc<LiveClaim>) {
    let mut receiver = Wake::never();
    loop {
        // Created before the state is read, so that no change is missed.
        let closed = live.client.closing.notified();
        let owner_acquired = live.client.owners.acquired.notified();
        live.reenter_if_owner_holds();
        match live.update(|state, now| live.next_step(state, now)) {
            Step::Send { request: PendingRequest { operation, timeout, future }, new_receiver } => {
                // A claim that cannot follow goes on waiting for its notification.
                receiver = if operation == Operation::Follow {
                    new_receiver.unwrap_or(receiver)
                } else {
                    Wake::never()
                };
                live.complete(operation, future.finish(timeout).await, |_, _| ());
            }
            Step::Listen { new_receiver, turn } => {
                receiver = new_receiver.unwrap_or(receiver);
                let direct = receiver.is_for_one_claim();
                tokio::select! {
                    biased;
                    () = receiver.woken() => live.notify_queue(direct),
                    () = decided(turn) => {}
                    () = live.wake_task.notified() => {}
                    () = owner_acquired, if live.claim.owner.is_some() => {}
                    () = closed => {}
                }
            }
            Step::Exit => return,
        }
    }
}

async fn decided(turn: Option<Arc<Turn>>) {
    let Some(turn) = turn else { return pending().await };
    turn.decided().await;
}

impl LiveClaim {
    fn next_step(self: &Arc<Self>, state: &mut State, now: BootInstant) -> Step {
        if self.client.is_closed() {
            state.machine.handle(now, Input::ClientClosed);
        }
        self.sync_queue(state, now);

        let handed_off = state.parked.take_if(|_| state.handoff_at.is_none());
        let new_receiver = state.notifications.take().map(|wake| *wake);
        if let Some(request) = handed_off.or_else(|| self.take_request(state, now)) {
            Step::Send { request, new_receiver }
        } else if state.task_listens() {
            let turn = state.queued.as_ref().and_then(|slot| slot.turn.clone());
            Step::Listen { new_receiver, turn }
        } else {
            state.task_running = false;
            Step::Exit
        }
    }

    /// Ends the wait if the claim's owner has acquired the key through another claim.
    fn reenter_if_owner_holds(self: &Arc<Self>) {
        if self.claim.owner.is_none() || self.status() != Status::Waiting {
            return;
        }
        match self.client.owners.reenter(self) {
            Ok(Some(handle)) => self.update(|state, now| {
                let until = handle.live.deadline().unwrap_or(now);
                state.machine.handle(now, Input::OwnerHolds { until });
                state.reentry = Some(Box::new(handle));
            }),
            Ok(None) => {}
            Err(error) => self.handle(Input::Reject(error)),
        }
    }
}
