//! Many locks and claims leak neither keys on the server nor memory in the client.

mod bursts;
mod fencing_tokens;
mod keys;
mod memory;
mod workload;
