//! Runs a kubeconfig's credential plugin.
//!
//! kube would run it inside a request, without a time limit, and fail that request if the plugin
//! fails while the current token is still valid.

use std::io::{IsTerminal, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant, SystemTime};

use k8s_openapi::jiff::Timestamp;
use kube::config::{ExecConfig, ExecInteractiveMode};
use lockkit_core::support::rounded;
use lockkit_core::{Error, Result};
use serde_json::{Value, json};

/// The same limit as that of a credentials provider.
const TIMEOUT: Duration = Duration::from_secs(30);

const MAX_OUTPUT_MIB: u64 = 1;
const EXIT_POLL: Duration = Duration::from_millis(2);

pub(super) struct Issued {
    /// `None` if the plugin returned a certificate instead.
    pub(super) token: Option<String>,
    /// How long the token is valid, if it expires.
    pub(super) lifetime: Option<Duration>,
}

/// Blocks until the plugin has exited, or kills it after [`TIMEOUT`].
pub(super) fn run(config: &ExecConfig) -> Result<Issued> {
    run_within(config, TIMEOUT)
}

fn run_within(config: &ExecConfig, limit: Duration) -> Result<Issued> {
    let failed = |reason| Error::configuration(format!("cannot get credentials: {reason}"));
    let started = command(config).and_then(|mut command| command.spawn());
    let mut child =
        started.map_err(|error| failed(format!("cannot start the credential plugin: {error}")))?;
    let deadline = Instant::now() + limit;
    let output = read_output(&mut child, deadline);
    let is_too_long =
        output.as_ref().is_some_and(|bytes| bytes.len() as u64 > MAX_OUTPUT_MIB << 20);
    let status = if is_too_long { None } else { wait(&mut child, deadline) };
    let (Some(output), Some(status)) = (output, status) else {
        let _ = child.kill();
        let _ = child.wait();
        if is_too_long {
            let reason =
                format!("the output of the credential plugin exceeds {MAX_OUTPUT_MIB} MiB");
            return Err(failed(reason));
        }
        return Err(Error::unavailable(format!(
            "cannot get credentials: the credential plugin did not finish within {:?}",
            rounded(limit)
        )));
    };
    if !status.success() {
        return Err(failed(format!("the credential plugin failed ({status})")));
    }
    // A parser's error could quote the token.
    parse(&output).ok_or_else(|| failed("the output of the credential plugin is invalid".into()))
}

fn command(config: &ExecConfig) -> std::io::Result<Command> {
    let program = config.command.as_ref().ok_or(std::io::Error::other("it has no `command`"))?;
    let mut command = Command::new(program);
    command.args(config.args.iter().flatten()).stdout(Stdio::piped());
    for variable in config.env.iter().flatten() {
        command.envs(variable.get("name").zip(variable.get("value")));
    }
    for name in config.drop_env.iter().flatten() {
        command.env_remove(name);
    }
    let may_prompt = config.interactive_mode != Some(ExecInteractiveMode::Never);
    if !may_prompt {
        command.stderr(Stdio::null());
    }
    // Any other input is meant for the application.
    let is_interactive = may_prompt && std::io::stdin().is_terminal();
    if !is_interactive {
        command.stdin(Stdio::null());
    }
    let mut spec = json!({ "interactive": is_interactive });
    if config.provide_cluster_info {
        spec["cluster"] = serde_json::to_value(&config.cluster)?;
    }
    let info = json!({ "apiVersion": config.api_version, "kind": "ExecCredential", "spec": spec });
    command.env("KUBERNETES_EXEC_INFO", info.to_string());
    Ok(command)
}

/// Returns the output up to one byte beyond its limit, or `None` at `deadline`.
fn read_output(child: &mut Child, deadline: Instant) -> Option<Vec<u8>> {
    let mut stdout = child.stdout.take()?.take((MAX_OUTPUT_MIB << 20) + 1);
    let (sender, receiver) = sync_channel(1);
    let read = move || {
        let mut output = Vec::new();
        // Incomplete output is reported as invalid.
        let _ = stdout.read_to_end(&mut output);
        let _ = sender.send(output);
    };
    std::thread::Builder::new().name("lockkit-login".to_owned()).spawn(read).ok()?;
    receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()
}

/// Returns the exit status, or `None` at `deadline`.
fn wait(child: &mut Child, deadline: Instant) -> Option<ExitStatus> {
    while Instant::now() < deadline {
        if let Some(status) = child.try_wait().ok()? {
            return Some(status);
        }
        std::thread::sleep(EXIT_POLL);
    }
    None
}

fn parse(output: &[u8]) -> Option<Issued> {
    let credential: Value = serde_json::from_slice(output).ok()?;
    let status = credential.get("status")?;
    let lifetime = match status["expirationTimestamp"].as_str() {
        Some(text) => {
            let expires = SystemTime::from(text.parse::<Timestamp>().ok()?);
            Some(expires.duration_since(SystemTime::now()).unwrap_or_default())
        }
        None => None,
    };
    Some(Issued { token: status["token"].as_str().map(str::to_owned), lifetime })
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    fn run_script(script: &str, limit: Duration) -> Result<Issued> {
        let config = json!({
            "command": "sh", "args": ["-c", script], "env": [{ "name": "TOKEN", "value": "abc" }],
        });
        run_within(&serde_json::from_value(config).unwrap(), limit)
    }

    #[test]
    fn a_plugin_that_hangs_is_killed() {
        let error = run_script("exec sleep 600", Duration::from_millis(50)).err().unwrap();
        assert!(error.is_retryable() && error.to_string().contains("did not finish"), "{error}");
    }

    #[test]
    fn a_plugin_with_endless_output_is_killed() {
        let error = run_script("trap '' PIPE; yes; exec sleep 600", TIMEOUT).err().unwrap();
        assert!(error.to_string().contains("exceeds 1 MiB"), "{error}");
    }

    #[test]
    fn a_slow_plugin_gets_its_environment_and_reports_the_lifetime() {
        let script = r#"sleep 0.2; case $KUBERNETES_EXEC_INFO in *ExecCredential*) ;; *) exit 1;; esac
            echo '{"status": {"token": "'$TOKEN'", "expirationTimestamp": "2999-01-01T00:00:00Z"}}'"#;
        let issued = run_script(script, TIMEOUT).unwrap();
        assert_eq!(issued.token.as_deref(), Some("abc"));
        assert!(issued.lifetime > Some(Duration::from_hours(1)));
    }
}
