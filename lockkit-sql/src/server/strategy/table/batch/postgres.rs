//! Sends a batch to PostgreSQL, as one statement that skips locked rows.

use lockkit_core::Deadline;

use super::Write;
use crate::common::table::TableName;
use crate::server::client::{Client, Response};
use crate::server::error::SqlError;
use crate::server::format::dialect::Dialect;
use crate::server::format::statement::{Statement, Value};
use crate::server::format::table::{BatchClaim, postgres};

pub(super) struct PostgresBatch {
    acquire: Statement,
    release: Statement,
}

impl PostgresBatch {
    pub(super) fn new(table: &TableName) -> Self {
        let new = |text: String| {
            let text = text.replace("{t}", table.as_str());
            Statement::new(Dialect::Postgres, &text, &["keys", "tokens", "labels", "ttl"])
        };
        Self {
            acquire: new(postgres::acquire_batch()).confirmed(),
            release: new(postgres::release_batch()).not_idempotent(),
        }
    }

    pub(super) async fn send(
        &self,
        client: &Client,
        write: Write,
        claims: &[&BatchClaim],
        deadline: Deadline,
    ) -> Result<Response, SqlError> {
        let (statement, ttl) = match write {
            Write::Acquire { ttl } => (&self.acquire, ttl),
            Write::Release => (&self.release, 0),
        };
        let keys = list(claims, |text, claim| text.push_str(&hex::encode(claim.key.as_str())));
        let tokens = list(claims, |text, claim| text.push_str(&claim.token));
        let labels = list(claims, |text, claim| text.extend([&claim.label, ";"]));
        let args = [
            ("keys", Value::Ascii(&keys)),
            ("tokens", Value::Ascii(&tokens)),
            ("labels", Value::Ascii(&labels)),
            ("ttl", Value::Int(ttl)),
        ];
        // A conflict concerns one key, so the others must not wait for a retry.
        client.execute_once(statement, &args, deadline).await
    }
}

/// Joins what `push` appends for each claim, with spaces.
fn list(claims: &[&BatchClaim], push: impl Fn(&mut String, &BatchClaim)) -> String {
    let mut text = String::new();
    for claim in claims {
        push(&mut text, claim);
        text.push(' ');
    }
    text.pop();
    text
}
