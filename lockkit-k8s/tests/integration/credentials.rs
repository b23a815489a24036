//! Tokens, certificates and kubeconfigs that change while a client runs.

use std::fs;
use std::path::PathBuf;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Disconnect, Kubernetes};
use conformance_tests::tls_checks::check_rewritten_files;
use k8s_openapi::ByteString;
use lockkit_core::{Deadline, DistributedLock, Error, LockExt, Renewal};
use serde_json::json;

use crate::fixture::*;

#[tokio::test]
async fn a_lock_survives_the_rotation_of_its_token() {
    let (namespace, user) = namespace();
    let mut holder = contender(&client(&user, ""), "a", LONG);
    grant(&mut holder).await;
    let directory = tempfile::tempdir().unwrap();
    let old_token = fs::read_to_string(user.token_file());
    let stale = edit_kubeconfig(&user.kubeconfig(), directory.path(), |config| {
        config["users"][0]["user"] = json!({ "token": old_token.unwrap() });
    });
    let stale = open(&url(&stale, "")).unwrap();
    user.rotate_token().unwrap();
    eventually(Strict(LIMIT), "the old token is rejected", async || {
        matches!(stale.inspect(&key("a")).await, Err(Error::Permission(_)))
    })
    .await;
    assert!(matches!(holder.renew(Deadline::after(LIMIT)).await.unwrap(), Renewal::Extended(_)));
    holder.release(Deadline::after(LIMIT)).await.unwrap();
    assert!(namespace.leases().unwrap().is_empty());
}

#[tokio::test]
async fn an_empty_token_file_does_not_replace_the_token() {
    let (namespace, user) = namespace();
    let token = fs::read_to_string(user.token_file());
    let proxy = namespace.server().proxy().unwrap();
    fs::write(user.token_file(), token.unwrap() + "\n").unwrap();
    let lock = open(&url(&user.kubeconfig_via(proxy.address()).unwrap(), "")).unwrap();
    fs::write(user.token_file(), "").unwrap();
    // Failed connections make the client reload its credentials.
    proxy.refuse();
    eventually(Strict(LIMIT), "a warning", async || {
        lock.ping().await.is_err() && has_warning(&lock, "is empty")
    })
    .await;
    proxy.accept().unwrap();
    lock.ping().await.unwrap();
}

#[tokio::test]
async fn a_client_never_moves_to_another_server() {
    let (namespace, user) = namespace();
    let directory = tempfile::tempdir().unwrap();
    let proxy = namespace.server().proxy().unwrap();
    let path =
        edit_kubeconfig(&user.kubeconfig_via(proxy.address()).unwrap(), directory.path(), |_| {});
    let lock = open(&url(&path, "")).unwrap();
    edit_kubeconfig(&user.kubeconfig(), directory.path(), |_| {});
    proxy.refuse();
    proxy.disconnect(Disconnect::Reset);
    eventually(Strict(LIMIT), "a warning", async || {
        lock.ping().await.unwrap_err();
        has_warning(&lock, "another server")
    })
    .await;
}

#[tokio::test]
async fn a_credential_plugin_supplies_the_token() {
    let (_namespace, user) = namespace();
    let directory = tempfile::tempdir().unwrap();
    let with_plugin = |script: &str| {
        let path = edit_kubeconfig(&user.kubeconfig(), directory.path(), |config| {
            config["users"][0]["user"] = json!({ "exec": {
                "apiVersion": "client.authentication.k8s.io/v1", "interactiveMode": "Never",
                "command": "sh", "args": ["-c", script],
            } });
        });
        open(&url(&path, ""))
    };
    let print = |token: &str| format!("printf '%s' '{}'", json!({ "status": { "token": token } }));
    let token = fs::read_to_string(user.token_file()).unwrap();
    with_plugin(&print(&token)).unwrap().acquire("a").await.unwrap().release().await.unwrap();
    for script in ["echo hunter2; exit 1", "echo '[hunter2'", &print("hunter2\n")] {
        let error = with_plugin(script).unwrap_err();
        assert!(!format!("{error} {error:#?}").contains("hunter2"), "{error}");
    }
}

#[tokio::test]
async fn the_last_valid_certificates_are_kept() {
    let server = Kubernetes::shared().unwrap();
    let directory = tempfile::tempdir().unwrap();
    check_rewritten_files(server.address(), server.certificates(), |address, files| {
        let (certificate, key) = files.client();
        let directory = directory.path().join(address.port().to_string());
        fs::create_dir_all(&directory).unwrap();
        let path = edit_kubeconfig(&server.kubeconfig(), &directory, |config| {
            let server = format!("https://{address}");
            config["clusters"][0]["cluster"] =
                json!({ "server": server, "certificate-authority": files.authority() });
            config["users"][0]["user"] =
                json!({ "client-certificate": certificate, "client-key": key });
        });
        // The certificate's user has no Role, which a ping tolerates only with raw names.
        open(&url(&path, "names=raw")).unwrap()
    })
    .await;
}

#[tokio::test]
async fn embedded_certificates_identify_both_sides() {
    let server = Kubernetes::shared().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let embed = |path: PathBuf| ByteString(fs::read(path).unwrap());
    let (certificate, private_key) = server.certificates().client();
    let connect = async |name: &str| {
        let path = edit_kubeconfig(&server.kubeconfig(), directory.path(), |config| {
            config["clusters"][0]["cluster"] = json!({
                "server": format!("https://{}", server.address()),
                "certificate-authority-data": embed(server.certificates().authority()),
                "tls-server-name": name,
            });
            config["users"][0]["user"] = json!({
                "client-certificate-data": embed(certificate.clone()),
                "client-key-data": embed(private_key.clone()),
            });
        });
        open(&url(&path, "")).unwrap().ping().await.unwrap_err().to_string()
    };
    let error = connect("localhost").await;
    assert!(error.contains("User \"lockkit test client\" cannot get"), "{error}");
    let error = connect("other.invalid").await;
    assert!(error.contains("certificate is not trusted"), "{error}");
}

#[tokio::test]
async fn a_valid_token_and_its_connection_outlive_a_failing_plugin() {
    let (namespace, user) = namespace();
    let directory = tempfile::tempdir().unwrap();
    let proxy = namespace.server().proxy().unwrap();
    let runs = directory.path().join("runs");
    // The first run issues a token that is due for replacement. All later runs fail.
    let status = json!({ "status": {
        "token": fs::read_to_string(user.token_file()).unwrap(),
        "expirationTimestamp": "2001-01-01T00:00:00Z",
    } });
    let script = format!(r#"echo >>"$0"; [ "$(wc -l <"$0")" -eq 1 ] && printf '%s' '{status}'"#);
    let via_proxy = user.kubeconfig_via(proxy.address()).unwrap();
    let path = edit_kubeconfig(&via_proxy, directory.path(), |config| {
        config["users"][0]["user"] = json!({ "exec": {
            "apiVersion": "client.authentication.k8s.io/v1", "interactiveMode": "Never",
            "command": "sh", "args": ["-c", script, runs],
        } });
    });
    let lock = open(&url(&path, "")).unwrap();
    let mut holder = contender(&lock, "a", LONG);
    grant(&mut holder).await;
    // The sweep that follows a grant may occupy the first connection, so this opens a second one.
    let other = key("b");
    tokio::try_join!(lock.inspect(&other), lock.inspect(&other)).unwrap();
    proxy.refuse();
    eventually(Strict(LIMIT), "the plugin has failed twice", async || {
        assert!(matches!(
            holder.renew(Deadline::after(LIMIT)).await.unwrap(),
            Renewal::Extended(_)
        ));
        fs::read_to_string(&runs).unwrap().len() >= 3
    })
    .await;
    holder.release(Deadline::after(LIMIT)).await.unwrap();
}

#[tokio::test]
async fn a_token_is_the_fallback_for_a_token_file() {
    let (_namespace, user) = namespace();
    let directory = tempfile::tempdir().unwrap();
    let valid = fs::read_to_string(user.token_file()).unwrap();
    for login in [
        json!({ "token": "stale", "tokenFile": user.token_file() }),
        json!({ "token": valid, "tokenFile": directory.path().join("missing") }),
    ] {
        let path = edit_kubeconfig(&user.kubeconfig(), directory.path(), |config| {
            config["users"][0]["user"] = login.clone();
        });
        open(&url(&path, "")).unwrap().ping().await.unwrap();
    }
}

#[test]
fn a_version_1_certificate_is_named() {
    let (_namespace, user) = namespace();
    let directory = tempfile::tempdir().unwrap();
    // The version is detected from the first field: a certificate that has only a serial number.
    let der = ByteString(vec![0x30, 5, 0x30, 3, 2, 1, 1]);
    let base64 = json!(der).as_str().unwrap().to_owned();
    let pem = format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n");
    let path = edit_kubeconfig(&user.kubeconfig(), directory.path(), |config| {
        config["users"][0]["user"] = json!({
            "client-certificate-data": ByteString(pem.clone().into_bytes()),
            "client-key": Kubernetes::shared().unwrap().certificates().client().1,
        });
    });
    let error = open(&url(&path, "")).unwrap_err();
    assert!(error.to_string().contains("X.509 version 1"), "{error}");
}
