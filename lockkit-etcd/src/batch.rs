//! Creates or deletes the keys of many exclusive claims in one transaction.
//!
//! etcd evaluates all comparisons of a transaction before its first write, so two claims on one lock
//! would both succeed. The batcher never combines equal names, and raw names, which can nest, form no
//! batches. A lease that has ended fails the whole transaction, whose members then go individually.

use std::sync::Arc;

use etcd_client::{Txn, TxnOp, TxnOpResponse};
use lockkit_core::Deadline;
use lockkit_core::support::{Batch, BatchKind, Batched, BatchedBy, Outcome};

use crate::client::{CallError, Endpoints, Response};
use crate::error::{BackendError, Code, missing_field};
use crate::session::{Acknowledgement, LastQuorum};

pub(crate) struct ExclusiveBatch {
    pub(crate) endpoints: Arc<Endpoints>,
    pub(crate) quorum: Arc<LastQuorum>,
}

/// One claim's part of a batch.
#[derive(Debug)]
pub(crate) struct Member {
    /// A nested transaction that creates a key, or a delete.
    pub(crate) operation: TxnOp,
    /// The put within a create.
    pub(crate) put: Option<TxnOp>,
}

/// What the confirmed members of a batch share.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Applied {
    pub(crate) revision: i64,
    pub(crate) term: u64,
    /// Whether another copy of the transaction may still take effect.
    pub(crate) in_doubt: bool,
}

impl Batch for ExclusiveBatch {
    type Item = Member;
    type Confirmation = Applied;
    type Code = Code;

    /// Half of the default `--max-txn-ops`, which also counts the nested operations.
    const MAX_LEN: usize = 64;
    /// Each transaction is one entry of the Raft log, whatever its size.
    const MAX_IN_FLIGHT: usize = 4;

    async fn send(
        &self,
        _: BatchKind,
        members: Vec<Member>,
        deadline: Deadline,
    ) -> Result<Vec<BatchedBy<Self>>, BackendError> {
        // etcd applies its quota only to a transaction that has a put at its top level, in either
        // branch. Without a comparison, the second branch never runs.
        let put = members.first().and_then(|member| member.put.clone());
        let operations: Vec<_> = members.into_iter().map(|member| member.operation).collect();
        let txn = Txn::new().and_then(operations).or_else(Vec::from_iter(put));
        let response = self.endpoints.txn(txn, deadline).await;
        let Response { value, sent, in_doubt } = response.map_err(with_outcome)?;
        self.quorum.record(Acknowledgement::new(sent, value.header()));
        let header = value.header().filter(|header| header.revision() > 0);
        let header =
            header.ok_or_else(|| missing_field("a revision").with_outcome(Outcome::Unknown))?;
        let applied = Applied { revision: header.revision(), term: header.raft_term(), in_doubt };
        let result = |response: TxnOpResponse| match response {
            TxnOpResponse::Txn(create) if create.succeeded() => Batched::Confirmed(applied),
            // As in an individual release, the other copy may have deleted the key.
            TxnOpResponse::Delete(delete) if delete.deleted() > 0 || in_doubt => {
                Batched::Confirmed(applied)
            }
            _ if in_doubt => {
                Batched::Unknown(BackendError::unknown("a batch was sent to etcd twice"))
            }
            _ => Batched::Unsettled,
        };
        Ok(value.op_responses().into_iter().map(result).collect())
    }
}

/// The error of a call, with an outcome that covers all its copies.
fn with_outcome(call: CallError) -> BackendError {
    if call.in_doubt || call.is_out_of_space() {
        call.error.with_outcome(Outcome::Unknown)
    } else {
        call.error
    }
}
