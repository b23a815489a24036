//! A Kubernetes API server for tests, with its own etcd.

mod api;
mod elector;
mod namespace;
mod user;

use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use serde_json::json;

use super::{
    Certificates, Etcd, Framing, Launch, Process, Program, Proxy, Result, ServerError,
    on_free_port, ports,
};

pub use api::{KubeApi, KubeResponse};
pub use namespace::KubeNamespace;
pub use user::KubeUser;

/// The conda-forge package with the Kubernetes programs. Debian has none.
const PACKAGE: &str = "kubernetes-server";

const SERVER: Program = Program { name: "kube-apiserver", package: PACKAGE };

/// Guards only against a hang while the server applies a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Configures a [`Kubernetes`] server. It always uses TLS, bearer tokens and RBAC.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct KubernetesBuilder {
    args: Vec<String>,
    audit: bool,
}

impl KubernetesBuilder {
    /// Adds a command-line argument of `kube-apiserver`.
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Logs the requests for Leases, for [`KubeUser::requests`].
    pub fn audit(mut self) -> Self {
        self.audit = true;
        self
    }

    /// Starts etcd and the API server, and waits until they are ready. This takes several seconds
    /// of CPU time, so prefer [`Kubernetes::shared`].
    ///
    /// # Errors
    /// If `kube-apiserver`, `etcd`, `openssl` or `curl` is missing or fails. The error includes its
    /// output.
    pub fn start(&self) -> Result<Kubernetes> {
        require(SERVER)?;
        let etcd = Etcd::start()?;
        let (process, admin, certificates) = on_free_port(|port| self.start_at(port, &etcd))?;
        let server = Kubernetes { process, etcd, admin, certificates };
        server.admin.write_kubeconfig(&server.kubeconfig(), "default")?;
        Ok(server)
    }

    fn start_at(&self, port: u16, etcd: &Etcd) -> Result<(Process, KubeApi, Certificates)> {
        let mut launch = Launch::new(SERVER)?;
        let directory = launch.persistent_dir().to_owned();
        let certificates = Certificates::make(&directory)?;
        let admin = KubeApi {
            address: ports::loopback(port),
            authority: certificates.authority(),
            token_file: directory.join("admin.token"),
        };
        let token = unique_name("admin");
        std::fs::write(&admin.token_file, &token)?;
        let (certificate, key) = certificates.server();
        for (option, file) in [
            ("--tls-cert-file", &certificate),
            ("--tls-private-key-file", &key),
            ("--service-account-key-file", &certificate),
            ("--service-account-signing-key-file", &key),
            ("--client-ca-file", &admin.authority),
        ] {
            launch = launch.arg(option).arg(file);
        }
        launch = launch.file("tokens.csv", format!("{token},admin,1,system:masters\n")).args([
            &format!("--etcd-servers=http://{}", etcd.address()),
            &format!("--secure-port={port}"),
            &format!("--service-account-issuer=https://{}", admin.address),
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--service-cluster-ip-range=127.1.0.0/24",
            // The default reconciler rejects a loopback address.
            "--endpoint-reconciler-type=none",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
        ]);
        if self.audit {
            launch = launch.file("audit.json", audit_policy());
            launch = launch.args(["--audit-policy-file=audit.json", "--audit-log-path"]);
            launch = launch.arg(directory.join(AUDIT_LOG));
        }
        let probe = admin.clone();
        let process = Process::start(launch.args(&self.args), move || {
            // The server creates the default namespace in the background.
            ["/readyz", "/api/v1/namespaces/default"]
                .into_iter()
                .try_for_each(|path| probe.call("GET", path, None).map(drop))
        })?;
        Ok((process, admin, certificates))
    }
}

const AUDIT_LOG: &str = "audit.log";

/// Logs each request on arrival, so that its entry exists before its response is sent.
fn audit_policy() -> String {
    let resources = json!([{ "group": "coordination.k8s.io", "resources": ["leases"] }]);
    let policy = json!({
        "apiVersion": "audit.k8s.io/v1",
        "kind": "Policy",
        "omitStages": ["ResponseStarted", "ResponseComplete"],
        "rules": [{ "level": "Metadata", "resources": resources }],
    });
    policy.to_string()
}

/// A `kube-apiserver` on a dedicated loopback port, without nodes or controllers. It is killed on
/// drop.
#[derive(Debug)]
pub struct Kubernetes {
    process: Process,
    etcd: Etcd,
    admin: KubeApi,
    certificates: Certificates,
}

impl Kubernetes {
    /// Returns the server that all tests of this process share, and starts it on the first call. It
    /// has an [audit log](KubernetesBuilder::audit).
    ///
    /// Use a new [namespace](Self::namespace) for each test, and inject faults only through a
    /// [proxy](Self::proxy).
    ///
    /// # Errors
    /// See [`KubernetesBuilder::start`].
    pub fn shared() -> Result<&'static Self> {
        static SHARED: OnceLock<Result<Kubernetes>> = OnceLock::new();
        SHARED.get_or_init(|| Self::builder().audit().start()).as_ref().map_err(ServerError::clone)
    }

    /// Starts an instance with the defaults of [`builder`](Self::builder).
    ///
    /// # Errors
    /// See [`KubernetesBuilder::start`].
    pub fn start() -> Result<Self> {
        Self::builder().start()
    }

    /// Returns a builder for custom settings.
    pub fn builder() -> KubernetesBuilder {
        KubernetesBuilder::default()
    }

    /// The API server process. All objects and credentials survive its restart.
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// The etcd server that stores the objects.
    pub fn etcd(&self) -> &Etcd {
        &self.etcd
    }

    /// The address to which clients connect.
    pub fn address(&self) -> SocketAddr {
        self.admin.address
    }

    /// The TLS files. The client certificate authenticates the user `lockkit test client`, who has
    /// no permissions.
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// A client with all permissions, which the server never throttles.
    pub fn admin(&self) -> &KubeApi {
        &self.admin
    }

    /// The path of a kubeconfig for the [admin](Self::admin), with the namespace `default`.
    pub fn kubeconfig(&self) -> PathBuf {
        self.file("admin.kubeconfig")
    }

    /// Starts a fault proxy for this server. See [`KubeUser::kubeconfig_via`].
    ///
    /// # Errors
    /// If no loopback port is free.
    pub fn proxy(&self) -> Result<Proxy> {
        Proxy::start_framed(self.address(), Framing::Raw)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.process.launch().persistent_dir().join(name)
    }
}

fn require(program: Program) -> Result<()> {
    program.find().map(drop).map_err(|_| {
        ServerError::new(format!(
            "`{}` is missing; it is in conda-forge's package `{PACKAGE}` (see CONTRIBUTING.md)",
            program.name
        ))
    })
}

fn unique_name(stem: &str) -> String {
    format!("{stem}-{:012x}", fastrand::u64(..1 << 48))
}

/// Replaces `path` atomically, so that a concurrent reader never sees a partial file.
fn replace_file(path: &Path, text: &str) -> Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
    file.write_all(text.as_bytes())?;
    file.persist(path).map_err(|error| error.error)?;
    Ok(())
}
