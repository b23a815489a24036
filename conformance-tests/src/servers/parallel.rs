//! Operates on cluster members in parallel, because none becomes ready without a quorum.

use super::{Data, Process, Result, ServerError};

/// Runs `action` on all members in parallel, and returns the results in member order.
///
/// # Errors
/// Returns the first error in member order, after all actions have finished.
pub(super) fn in_parallel<I: Send, T: Send>(
    members: impl IntoIterator<Item = I>,
    action: impl Fn(I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let action = &action;
        let spawn = |member| scope.spawn(move || action(member));
        let threads: Vec<_> = members.into_iter().map(spawn).collect();
        let panicked = |_| Err(ServerError::new("a thread that starts a server has panicked"));
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(panicked)).collect()
    });
    outcomes.into_iter().collect()
}

/// Restarts a member with its data, unless it is running.
pub(super) fn restart_if_exited(member: &Process) -> Result<()> {
    if member.is_running()? {
        return Ok(());
    }
    member.start_again(Data::Kept)
}
