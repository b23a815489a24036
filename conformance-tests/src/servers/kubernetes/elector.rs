//! A real client-go leader elector: `kube-scheduler`.

use std::time::Duration;

use super::{CHANGE_TIMEOUT, KubeNamespace, PACKAGE, require};
use crate::servers::{Launch, Process, Program, Result, ServerError, until};

const SCHEDULER: Program = Program { name: "kube-scheduler", package: PACKAGE };

impl KubeNamespace<'_> {
    /// Starts a client-go elector for the Lease `name`, and waits until it competes for it.
    ///
    /// The elector polls four times a second. It releases the Lease on SIGTERM, and exits if it
    /// loses it. Its holder identity is the host name, `_` and a UUID.
    ///
    /// # Errors
    /// If `kube-scheduler` is missing or exits.
    pub fn elector(&self, name: &str, lease_duration: Duration) -> Result<Process> {
        require(SCHEDULER)?;
        let renew_deadline = lease_duration * 2 / 3;
        let launch = Launch::new(SCHEDULER)?.arg("--kubeconfig").arg(self.server.kubeconfig());
        let launch = launch.args([
            "--secure-port=0",
            "--leader-elect-retry-period=250ms",
            &format!("--leader-elect-resource-namespace={}", self.name()),
            &format!("--leader-elect-resource-name={name}"),
            &format!("--leader-elect-lease-duration={}ms", lease_duration.as_millis()),
            &format!("--leader-elect-renew-deadline={}ms", renew_deadline.as_millis()),
        ]);
        let process = Process::start(launch, || Ok(()))?;
        until("starting `kube-scheduler`", CHANGE_TIMEOUT, || {
            let output = process.output();
            if !process.is_running()? {
                return Err(ServerError::new(format!("the process exited:\n{output}")));
            }
            Ok(output.to_lowercase().contains("attempting to acquire leader lease"))
        })?;
        Ok(process)
    }
}
