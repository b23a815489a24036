//! The requests that the `table` and `version` strategies have in common.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{Outcome, RenewalBatcher};
use lockkit_core::{BootInstant, Claim, Deadline, Lease, Released, Renewal, Result, Token};

use super::outcome::OutcomeTracker;
use super::renewal::BatchRenewer;
use crate::common::table::encode_mode;
use crate::server::client::{Client, RequestOrder, Response};
use crate::server::error::SqlError;
use crate::server::format::hex::encode_label;
use crate::server::format::statement::{Statement, Value, bind_key};
use crate::server::pool::{Reservation, Via};

/// A claim that is stored in the row of its key. The strategy supplies the statements.
///
/// Each request is as cancel-safe as [`Client::execute_in_order`].
pub(super) struct RowClaim {
    client: Arc<Client>,
    pub(super) claim: Claim,
    pub(super) token: String,
    pub(super) label: String,
    pub(super) expected: Expected,
    pub(super) outcome: OutcomeTracker,
    pub(super) order: RequestOrder,
    _reservation: Reservation,
}

/// What a statement that replaces another claim must find in the row. Other statements ignore it.
#[derive(Debug)]
pub(super) enum Expected {
    Version(i64),
    /// The token of the detached claim that this one resumes.
    Token(String),
}

impl RowClaim {
    pub(super) fn new(client: Arc<Client>, claim: Claim) -> Self {
        Self {
            _reservation: client.pool.reserve(),
            client,
            token: claim.token.to_string(),
            label: encode_label(claim.label.as_deref()),
            claim,
            expected: Expected::Version(0),
            outcome: OutcomeTracker::default(),
            order: RequestOrder::new(),
        }
    }

    /// Whether the claim must stay out of batches, each of which could wait for its row.
    pub(super) fn is_row_locked(&self) -> bool {
        self.client.locked_rows.is_locked(self.claim.key.as_str().as_bytes())
    }

    pub(super) async fn send(
        &self,
        via: Via,
        statement: &Statement,
        time: Duration,
        deadline: Deadline,
    ) -> Result<Response, SqlError> {
        let mode = encode_mode(self.claim.mode);
        let mode = mode.map_err(|error| SqlError::from_error(&error, Outcome::NotSent))?;
        let args = [
            bind_key(&self.claim.key),
            ("token", Value::Ascii(&self.token)),
            ("mode", Value::Int(mode)),
            ("label", Value::Ascii(&self.label)),
            ("ttl", Value::Int(i64::try_from(time.as_micros()).unwrap_or(i64::MAX))),
            match &self.expected {
                Expected::Version(version) => ("version", Value::Int(*version)),
                Expected::Token(token) => ("from", Value::Ascii(token)),
            },
        ];
        self.client.execute_in_order(via, statement, &args, deadline, Some(&self.order)).await
    }

    /// Sends a conditional write that grants the claim. Returns `None` if it affected no row.
    pub(super) async fn try_grant(
        &mut self,
        statement: &Statement,
        deadline: Deadline,
    ) -> Result<Option<Response>> {
        let before = self.outcome.begin();
        let response = self.send(Via::AnyConnection, statement, self.claim.ttl, deadline).await;
        let granted = response.map(|response| (response.result.affected > 0).then_some(response));
        self.outcome.finish(before, granted.as_ref().map(Option::is_some));
        Ok(granted?)
    }

    /// Takes over the detached claim `from`. Returns `None` if that is gone.
    pub(super) async fn resume(
        &mut self,
        statement: &Statement,
        from: &[Token],
        deadline: Deadline,
    ) -> Result<Option<Response>> {
        let Some(from) = from.first() else { return Ok(None) };
        self.expected = Expected::Token(from.to_string());
        self.client.pool.warm_up();
        self.try_grant(statement, deadline).await
    }

    /// Renews the claim in a batch, or else with `statement`.
    pub(super) async fn renew(
        &mut self,
        renewals: &RenewalBatcher<BatchRenewer>,
        statement: &Statement,
        deadline: Deadline,
    ) -> Result<Renewal> {
        self.outcome.is_confirmed = false;

        let id = (self.claim.key.clone(), self.claim.token);
        let individually = || async {
            let lease = self.update_expiry(statement, self.claim.ttl, deadline).await?;
            Ok(lease.map_or(Renewal::Gone, Renewal::Extended))
        };
        let renewal = if self.is_row_locked() {
            Box::pin(individually()).await?
        } else {
            renewals.renew_by(id, self.claim.ttl, deadline, individually).await?
        };

        self.outcome.is_confirmed = matches!(renewal, Renewal::Extended(_));
        Ok(renewal)
    }

    pub(super) async fn linger(
        &self,
        statement: &Statement,
        rest: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        let was_found = self.update_expiry(statement, rest, deadline).await?.is_some();
        Ok(Some(if was_found { Released::Freed } else { Released::NotFound }))
    }

    /// If the claim `is_confirmed`, a missing row is checked as in
    /// [`update_expiry`](Self::update_expiry). Any other claim is often missing, which must not cost
    /// a connection.
    pub(super) async fn release(
        &self,
        statement: &Statement,
        is_confirmed: bool,
        deadline: Deadline,
    ) -> Result<Released> {
        let time = Duration::ZERO;
        let was_found = if is_confirmed {
            self.update_expiry(statement, time, deadline).await?.is_some()
        } else {
            self.send(Via::AnyConnection, statement, time, deadline).await?.result.affected > 0
        };
        Ok(if was_found { Released::Freed } else { Released::NotFound })
    }

    /// Sends a statement that extends, shortens or ends the lease of a held claim. Returns `None` if
    /// the claim no longer exists.
    ///
    /// An idle connection may still be connected to a former primary that never stored the claim,
    /// so a statement that matches no row is repeated once on a new connection.
    ///
    /// # Errors
    /// Only if the first request fails. If the retry fails, the result is `None`, because an error
    /// would hide that the first request did not find the claim.
    pub(super) async fn update_expiry(
        &self,
        statement: &Statement,
        time: Duration,
        deadline: Deadline,
    ) -> Result<Option<Lease>> {
        let first = self.send(Via::AnyConnection, statement, time, deadline).await?;
        if first.result.affected > 0 {
            return Ok(Some(Lease::new(first.sent, time)));
        }

        // The retry must finish before the caller times out, or the first result would be lost.
        let deadline = deadline.one_request();
        let missed = BootInstant::now();
        let retry = self.send(Via::NewConnection, statement, time, deadline);
        match Box::pin(deadline.with_reserve().limit(retry)).await {
            Ok(Ok(second)) if second.result.affected > 0 => {
                self.client.pool.invalidate(missed);
                Ok(Some(Lease::new(second.sent, time)))
            }
            _ => Ok(None),
        }
    }
}
