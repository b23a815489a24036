//! Runs ZooKeeper from the jars in Debian's packages.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;

use crate::servers::{Launch, Program, Result, ServerError};
use crate::util::scratch;

const JAVA: Program = Program { name: "java", package: "default-jre-headless" };

pub(super) const MAIN_CLASS: &str = "org.apache.zookeeper.server.quorum.QuorumPeerMain";

/// The server jar, whose manifest lists most dependencies; the Netty jars that it omits but TLS
/// needs; and a logger that writes to stderr.
const JARS: [&str; 5] = [
    "/usr/share/java/zookeeper.jar",
    "/usr/share/java/netty-codec.jar",
    "/usr/share/java/netty-resolver.jar",
    "/usr/share/java/netty-transport-native-unix-common.jar",
    "/usr/share/java/slf4j-simple.jar",
];

/// Provides the server and its dependencies, without installing a service.
const PACKAGE: &str = "libzookeeper-java";

/// Tuned for fast startup and low memory use, because test servers only live for seconds.
const JVM_OPTIONS: [&str; 7] = [
    "-Xmx256m",
    "-XX:-UsePerfData",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    "-Dzookeeper.jmx.log4j.disable=true",
    // Tests delete empty containers themselves, and the server's own sweep would race with them.
    "-Dznode.container.checkIntervalMs=3600000",
];

/// Syncing is slow on test machines, and unsynced writes still survive a killed process.
const NO_FSYNC: &str = "-Dzookeeper.forceSync=no";

/// The environment variable that selects another ZooKeeper installation, as a `java -cp` value.
const CLASS_PATH: &str = "LOCKKIT_ZOOKEEPER_CLASSPATH";

/// Returns the `java` command, up to but excluding the main class.
pub(super) fn launch() -> Result<Launch> {
    let no_fsync = (!scratch::is_on_disk()).then_some(NO_FSYNC);
    Ok(Launch::new(JAVA)?.args(JVM_OPTIONS).args(no_fsync).arg("-cp").arg(class_path()?))
}

fn class_path() -> Result<OsString> {
    if let Some(custom) = std::env::var_os(CLASS_PATH) {
        return Ok(custom);
    }
    match JARS.iter().find(|jar| !Path::new(jar).exists()) {
        None => Ok(JARS.join(":").into()),
        Some(missing) => Err(ServerError::new(format!(
            "`{missing}` is missing; on Debian it comes with `{PACKAGE}`; set the environment \
             variable `{CLASS_PATH}` to use another installation"
        ))),
    }
}

/// JVM options that route all outgoing connections through a SOCKS proxy.
pub(super) fn socks_options(socks_address: SocketAddr) -> [String; 3] {
    [
        format!("-DsocksProxyHost={}", socks_address.ip()),
        format!("-DsocksProxyPort={}", socks_address.port()),
        // By default, Java bypasses the proxy for loopback addresses.
        "-DsocksNonProxyHosts=".to_owned(),
    ]
}
