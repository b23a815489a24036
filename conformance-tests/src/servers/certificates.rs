//! TLS certificates for tests, generated with `openssl`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::{Program, Result};

const OPENSSL: Program = Program { name: "openssl", package: "openssl" };

/// Kills `openssl` if the server neither responds nor closes the connection.
const TIMEOUT: Program = Program { name: "timeout", package: "coreutils" };

/// An explicit configuration, so that the system's OpenSSL settings have no effect.
const CONFIGURATION: &str = "[req]
distinguished_name = name
prompt = no
[name]
CN = lockkit test
[authority]
basicConstraints = critical, CA:TRUE
keyUsage = critical, keyCertSign, cRLSign
subjectKeyIdentifier = hash
[server]
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
# The HTTP gateway of recent etcd versions may connect to its own TLS port with this certificate.
extendedKeyUsage = serverAuth, clientAuth
subjectAltName = DNS:localhost, IP:127.0.0.1
[client]
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = clientAuth
";

/// A private certificate authority (CA), a server certificate for 127.0.0.1 and `localhost`, and a
/// client certificate. All are PEM files, valid for two days.
#[derive(Debug, Clone)]
pub struct Certificates {
    directory: PathBuf,
}

impl Certificates {
    /// Generates the files in `directory`, which must exist for as long as they are used.
    ///
    /// # Errors
    /// If `openssl` is missing or fails.
    pub fn make(directory: &Path) -> Result<Self> {
        let certificates = Self { directory: directory.to_owned() };
        std::fs::write(certificates.file("openssl.cnf"), CONFIGURATION)?;
        certificates.issue("authority", &["-x509", "-days", "2", "-extensions", "authority"])?;
        for role in ["server", "client"] {
            let key = certificates.path_string("authority.key");
            let authority = certificates.path_string("authority.pem");
            let signing_args =
                ["-x509", "-days", "2", "-extensions", role, "-CA", &authority, "-CAkey", &key];
            certificates.issue(role, &signing_args)?;
        }
        Ok(certificates)
    }

    /// The CA certificate, which peers must trust.
    pub fn authority(&self) -> PathBuf {
        self.file("authority.pem")
    }

    /// The certificate and the key of the server.
    pub fn server(&self) -> (PathBuf, PathBuf) {
        (self.file("server.pem"), self.file("server.key"))
    }

    /// The certificate and the key of the client.
    pub fn client(&self) -> (PathBuf, PathBuf) {
        (self.file("client.pem"), self.file("client.key"))
    }

    /// Checks that a mutual TLS handshake with `address` succeeds.
    pub(super) fn check_handshake(&self, address: SocketAddr) -> Result<()> {
        let address = address.to_string();
        let [authority, certificate, key] =
            ["authority.pem", "client.pem", "client.key"].map(|name| self.path_string(name));
        let handshake =
            ["5", OPENSSL.name, "s_client", "-verify_return_error", "-connect", &address];
        let credentials = ["-CAfile", &authority, "-cert", &certificate, "-key", &key];
        TIMEOUT.run(&[&handshake[..], &credentials].concat()).map(drop)
    }

    fn issue(&self, role: &str, signing_args: &[&str]) -> Result<()> {
        let configuration = self.path_string("openssl.cnf");
        let key = self.path_string(&format!("{role}.key"));
        let certificate = self.path_string(&format!("{role}.pem"));
        let subject = format!("/CN=lockkit test {role}");
        let request = [
            "req",
            "-config",
            &configuration,
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:prime256v1",
            "-nodes",
            "-subj",
            &subject,
            "-keyout",
            &key,
            "-out",
            &certificate,
        ];
        OPENSSL.run(&[&request, signing_args].concat()).map(drop)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn path_string(&self, name: &str) -> String {
        self.file(name).to_string_lossy().into_owned()
    }
}
