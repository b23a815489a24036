//! Classifies driver errors by their cause and by whether the request may have taken effect.

use std::error::Error as StdError;
use std::fmt::Display;
use std::io;
use std::time::Duration;

use etcd_client::Error as EtcdError;
use lockkit_core::support::{self, ErrorClass, Outcome};

/// [`Outcome::Rejected`] means that every endpoint would reject the request, so the client does not
/// fail over. An endpoint that is merely unable to start it yields [`Outcome::NotSent`].
pub(crate) type BackendError = support::BackendError<Code>;

/// The rejections that need special handling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    /// The storage quota is exceeded. The write that exceeds it gets this error although it was
    /// applied (see etcd's `quotaApplierV3`). No rejected write is applied later.
    OutOfSpace,
    LeaseNotFound,
    /// The connection must authenticate again.
    StaleAuthToken,
    /// The server rejected the password or the client certificate, which may have been rotated.
    LoginFailed,
    /// The server accepts no login, because authentication is disabled.
    AuthDisabled,
}

impl Code {
    /// Whether a new driver client, which logs in afresh, may succeed.
    pub(crate) fn needs_login(self) -> bool {
        matches!(self, Self::StaleAuthToken | Self::LoginFailed | Self::AuthDisabled)
    }
}

/// gRPC status codes.
mod grpc {
    pub(super) const INVALID_ARGUMENT: i32 = 3;
    pub(super) const NOT_FOUND: i32 = 5;
    pub(super) const PERMISSION_DENIED: i32 = 7;
    pub(super) const RESOURCE_EXHAUSTED: i32 = 8;
    pub(super) const FAILED_PRECONDITION: i32 = 9;
    pub(super) const UNIMPLEMENTED: i32 = 12;
    pub(super) const UNAUTHENTICATED: i32 = 16;
}

/// How tonic reports that the task that drove the connection ended, usually with its runtime.
const DRIVER_TASK_ENDED: &str = "Service was not ready";

/// Whether the request failed in the transport. A status that the server sent has no source.
pub(crate) fn is_transport_failure(error: &EtcdError) -> bool {
    matches!(error, EtcdError::GRpcStatus(status) if status.source().is_some())
}

pub(crate) fn is_permission_denied(error: &EtcdError) -> bool {
    matches!(error, EtcdError::GRpcStatus(status) if status.code() == tonic::Code::PermissionDenied)
}

pub(crate) fn has_driver_task_ended(error: &EtcdError) -> bool {
    matches!(error, EtcdError::GRpcStatus(status) if status.message().contains(DRIVER_TASK_ENDED))
}

pub(crate) fn connect_timeout(endpoint: impl Display, timeout: Duration) -> BackendError {
    BackendError::not_sent(format!("connection to {endpoint} timed out after {timeout:.1?}"))
}

pub(crate) fn response_timeout(endpoint: &str, timeout: Duration) -> BackendError {
    BackendError::unknown(format!("{endpoint} did not respond within {timeout:.1?}"))
}

/// The request was executed, but its response is incomplete.
pub(crate) fn missing_field(field: &str) -> BackendError {
    BackendError::unknown(format!("invalid response from etcd: {field} is missing"))
}

pub(crate) fn from_driver(endpoint: impl Display, error: EtcdError) -> BackendError {
    with_driver_error(classify(&error).context(endpoint), error)
}

/// Like [`from_driver`], for a TLS connection on which no call has succeeded yet.
///
/// In TLS 1.3, the server rejects a client certificate after the client has finished the handshake.
/// The client then often fails to write its request, and never reads the server's alert.
pub(crate) fn from_new_tls_connection(endpoint: impl Display, error: EtcdError) -> BackendError {
    let mut classified = classify(&error);
    if classified.is_in_doubt() && is_transport_failure(&error) {
        classified = BackendError::unknown(
            "the TLS connection failed (check the address, that the server uses TLS and, if it \
             requires a client certificate, `tls_cert` and `tls_key`)",
        );
    }
    with_driver_error(classified.context(endpoint), error)
}

/// Quotes a status by its message and root cause, because tonic displays the private fields of its source.
fn with_driver_error(error: BackendError, source: EtcdError) -> BackendError {
    let EtcdError::GRpcStatus(status) = &source else { return error.with_source(source) };
    let text = match std::iter::successors(status.source(), |&cause| cause.source()).last() {
        Some(cause) => format!("{}: {cause}", status.message()),
        None => format!("{} (gRPC status {:?})", status.message(), status.code()),
    };
    error.with_source(source).with_source_text(text.replace(char::is_control, " "))
}

fn classify(error: &EtcdError) -> BackendError {
    match error {
        EtcdError::GRpcStatus(status) if is_connection_refused(status) => {
            BackendError::not_sent("connection failed")
        }
        // Another endpoint may accept the certificate, so the outcome allows a failover.
        EtcdError::GRpcStatus(status) if is_certificate_rejected(status) => BackendError::new(
            ErrorClass::Permission,
            Outcome::NotSent,
            "the server requires a valid client certificate (check `tls_cert` and `tls_key`)",
        )
        .with_code(Code::LoginFailed),
        EtcdError::GRpcStatus(status) => classify_status(status.code().into(), status.message()),
        EtcdError::LeaseKeepAliveError(text) if text.contains("lease not found") => {
            lease_not_found()
        }
        EtcdError::InvalidArgs(_) | EtcdError::InvalidUri(_) => {
            BackendError::configuration("invalid connection settings")
        }
        EtcdError::TransportError(_) => BackendError::not_sent("connection failed"),
        _ => BackendError::unknown("request failed"),
    }
}

pub(crate) fn lease_not_found() -> BackendError {
    BackendError::rejected("the etcd lease expired or was revoked").with_code(Code::LeaseNotFound)
}

/// etcd and tonic distinguish many conditions only by their message. The order of the arms matters.
fn classify_status(code: i32, message: &str) -> BackendError {
    use BackendError as E;
    let has = |text| message.contains(text);
    let denied = |text| E::new(ErrorClass::Permission, Outcome::Rejected, text);
    match code {
        _ if has(DRIVER_TASK_ENDED) => E::not_sent("the connection is closed"),
        // Retryable, because another endpoint may have a valid certificate.
        _ if has("invalid peer certificate") => {
            E::not_sent("the server's certificate is not trusted (set `tls_ca` to its CA)")
        }
        _ if has("lease not found") => lease_not_found(),
        // The status code depends on the etcd version.
        _ if has("not supported for learner") || has("not capable") => {
            E::not_sent("the member is a learner or is still starting")
        }
        grpc::PERMISSION_DENIED => denied(
            "the user needs a role with the `readwrite` permission on the key prefix (`etcdctl \
             role grant-permission ROLE --prefix=true readwrite PREFIX`)",
        ),
        grpc::UNAUTHENTICATED => denied("invalid auth token").with_code(Code::StaleAuthToken),
        _ if has("auth store is old") => {
            E::rejected("users or roles changed since login").with_code(Code::StaleAuthToken)
        }
        _ if has("invalid user ID or password") => {
            denied("wrong user name or password").with_code(Code::LoginFailed)
        }
        _ if has("user name is empty") => denied("a user name and password are required"),
        _ if has("authentication is not enabled") => {
            E::configuration("authentication is not enabled").with_code(Code::AuthDisabled)
        }
        _ if has("database space exceeded") => {
            E::rejected("etcd is out of space (compact and defragment it, then disarm the alarm)")
                .with_code(Code::OutOfSpace)
        }
        // Reported under several codes, including `RESOURCE_EXHAUSTED`.
        _ if has("http2 error") => E::unknown(
            "the connection broke (check that the server is etcd and whether it needs TLS)",
        ),
        grpc::RESOURCE_EXHAUSTED => E::not_sent("the server is overloaded"),
        // Another endpoint may be newer, so the outcome allows a failover.
        grpc::UNIMPLEMENTED => E::configuration("unsupported request (etcd 3.4+ is required)")
            .with_outcome(Outcome::NotSent),
        grpc::INVALID_ARGUMENT | grpc::NOT_FOUND | grpc::FAILED_PRECONDITION => {
            E::configuration("the server rejected the request")
        }
        _ if has("no leader") => E::unknown("the member has no leader"),
        _ => E::unknown("request failed"),
    }
}

/// Whether the server ended the TLS handshake with an alert about the client certificate. The
/// HTTP/2 layer keeps only the text of that alert.
fn is_certificate_rejected(status: &(dyn StdError + 'static)) -> bool {
    std::iter::successors(Some(status), |&error| error.source()).any(|error| {
        let text = error.to_string();
        let alert = text.split_once("received fatal alert: ").map_or("", |(_, alert)| alert);
        alert.contains("Certificate") || alert.contains("UnknownCA")
    })
}

fn is_connection_refused(status: &(dyn StdError + 'static)) -> bool {
    std::iter::successors(Some(status), |&error| error.source())
        .find_map(|error| error.downcast_ref::<io::Error>())
        .is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A learner returns `UNAVAILABLE` (14) up to etcd 3.5, and `FAILED_PRECONDITION` since 3.6.
    #[test]
    fn learner_errors_allow_failover() {
        for code in [14, grpc::FAILED_PRECONDITION] {
            let error = classify_status(code, "etcdserver: rpc not supported for learner");
            assert_eq!(error.outcome, Outcome::NotSent, "{code}");
        }
        let error = classify_status(grpc::FAILED_PRECONDITION, "etcdserver: anything else");
        assert_eq!((error.outcome, error.code), (Outcome::Rejected, None));
    }

    #[test]
    fn refusals_of_one_member_allow_failover() {
        for (code, message) in [
            (14, "etcdserver: no leader"),
            (14, "etcdserver: server stopped"),
            (15, "etcdserver: corrupt cluster"),
            (grpc::FAILED_PRECONDITION, "etcdserver: not capable"),
            (grpc::UNIMPLEMENTED, "unknown service etcdserverpb.KV"),
        ] {
            assert_ne!(classify_status(code, message).outcome, Outcome::Rejected, "{message}");
        }
    }

    /// Only a response from the server proves that it did not execute the request.
    #[test]
    fn broken_connection_has_an_unknown_outcome_regardless_of_the_code() {
        let classify = |message| classify_status(grpc::RESOURCE_EXHAUSTED, message);
        assert_eq!(classify("etcdserver: too many requests").outcome, Outcome::NotSent);
        assert_eq!(classify("h2 protocol error: http2 error").outcome, Outcome::Unknown);
        let error = classify("etcdserver: mvcc: database space exceeded");
        assert_eq!((error.outcome, error.code), (Outcome::Rejected, Some(Code::OutOfSpace)));
    }
}
