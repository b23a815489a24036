//! The features that choose the TLS crypto provider.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use conformance_tests::servers::{Etcd, Kubernetes, MariaDb, Postgres, Redis};
use conformance_tests::tls_checks::url_parameters;

const BACKENDS: [&str; 5] = ["etcd", "k8s", "mysql", "postgres", "redis"];

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The providers in the dependency graph of `package`.
fn providers(package: &str, flags: &[&str]) -> Vec<&'static str> {
    let tree = run(Command::new("cargo")
        .args(["tree", "--locked", "--edges=no-dev", "--prefix=none", "--package", package])
        .args(flags));
    let is_built = |name: &&str| tree.lines().any(|line| line.split(' ').next() == Some(name));
    ["aws-lc-sys", "ring"].into_iter().filter(is_built).collect()
}

#[test]
fn the_no_provider_features_do_not_build_aws_lc() {
    // Features are additive, so what holds for all of them together holds for each.
    let all = BACKENDS.map(|backend| format!("{backend}-no-provider")).join(",");
    assert_eq!(providers("lockkit", &["--features", &all, "--features=cli"]), [""; 0]);
    assert_eq!(providers("lockkit", &["--features", &all, "--features=ring"]), ["ring"]);
}

#[test]
fn the_usual_features_build_only_aws_lc() {
    for backend in BACKENDS {
        assert_eq!(providers("lockkit", &["--features", backend]), ["aws-lc-sys"], "{backend}");
    }
    for package in ["lockkit-etcd", "lockkit-k8s", "lockkit-redis"] {
        assert_eq!(providers(package, &[]), ["aws-lc-sys"], "{package}");
    }
}

/// The features of `lockkit` in a build of the workspace.
fn workspace_features(flags: &[&str]) -> BTreeSet<String> {
    let tree = run(Command::new("cargo")
        .args(["tree", "--locked", "--workspace", "--depth=0", "--format={p} {f}"])
        .args(flags));
    let line = tree.lines().find(|line| line.starts_with("lockkit v")).unwrap();
    line.rsplit(' ').next().unwrap().split(',').map(str::to_owned).collect()
}

#[test]
fn the_workspace_is_tested_with_every_feature_but_ring() {
    let untested = &workspace_features(&["--all-features"]) - &workspace_features(&[]);
    assert_eq!(Vec::from_iter(untested), ["ring"], "update tests/features/Cargo.toml");
    let tree =
        run(Command::new("cargo").args(["tree", "--locked", "--workspace", "--prefix=none"]));
    assert!(!tree.lines().any(|line| line.starts_with("ring ")), "sqlx would use ring");
}

/// Builds an application whose own rustls has `rustls_features`, and returns its executable.
fn build(features: &[String], rustls_features: &[&str]) -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    let directory = std::path::absolute(target).unwrap().join("crypto-providers");
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let manifest = format!(
        r#"
        [workspace]
        [package]
        name = "application"
        edition = "2024"
        [profile.dev]
        debug = false
        [dependencies]
        k8s-openapi = {{ version = "*", features = ["latest"] }}
        lockkit = {{ path = {root:?}, features = {features:?} }}
        rustls = {{ version = "*", default-features = false, features = {rustls_features:?} }}
        tokio = {{ version = "*", features = ["macros", "rt"] }}
        "#
    );
    fs::create_dir_all(directory.join("src")).unwrap();
    fs::write(directory.join("Cargo.toml"), manifest).unwrap();
    fs::write(directory.join("src/main.rs"), include_str!("application.rs")).unwrap();
    fs::copy(root.join("Cargo.lock"), directory.join("Cargo.lock")).unwrap();
    run(Command::new("cargo").args(["build", "--target-dir=."]).current_dir(&directory));
    directory.join("debug/application")
}

#[test]
#[ignore = "full tier: features"]
fn an_application_takes_locks_over_tls_with_each_provider() {
    let redis = Redis::builder().tls().start().unwrap();
    let etcd = Etcd::builder().tls().start().unwrap();
    let postgres = Postgres::builder().tls().start().unwrap();
    let mysql = MariaDb::builder().tls().start().unwrap();
    let missing = std::env::var("LOCKKIT_MISSING_PACKAGES").unwrap_or_default();
    let has_kubernetes = !missing.contains("kubernetes-server") && !missing.contains("curl");
    let kubernetes = has_kubernetes.then(|| Kubernetes::start().unwrap());
    let url = |base: String, files| format!("{base}?op_timeout=9s&{}", url_parameters(files));
    let mut others = vec![
        url(format!("rediss://{}", redis.address()), redis.certificates().unwrap()),
        url(format!("etcds://{}", etcd.address()), etcd.certificates().unwrap()),
    ];
    others.extend(kubernetes.iter().map(|server| {
        format!("k8s://default?op_timeout=9s&kubeconfig={}", server.kubeconfig().display())
    }));
    let sql = [
        url(postgres.url(), postgres.certificates().unwrap()),
        url(mysql.url(), mysql.certificates().unwrap()),
    ];
    let verify_ca = sql.clone().map(|url| url + "&sslmode=verify-ca");
    let expect = |application: &Path, variables: &[&str], urls: &[String], expected: &[&str]| {
        for url in urls {
            let output = run(Command::new(application)
                .arg(url)
                .env_clear()
                .envs(variables.iter().map(|name| (name, "1"))));
            let matches = expected.iter().all(|part| output.contains(part));
            assert!(matches, "{url} with {variables:?}: expected {expected:?}: {output}");
        }
    };
    let no_provider = BACKENDS.map(|backend| format!("{backend}-no-provider"));
    let own = ["INSTALL_PROVIDER", "OWN_TLS"];

    // ring, through lockkit's feature.
    let ring = build(&[&no_provider[..], &["ring".to_owned()]].concat(), &["ring"]);
    for urls in [&others[..], &sql] {
        expect(&ring, &[], urls, &["locked; none installed"]);
        expect(&ring, &["OWN_TLS"], urls, &["locked"]);
    }
    expect(&ring, &[], &verify_ca, &["locked; installed"]);

    // The application's own provider. With `custom-provider`, rustls never picks one itself.
    let custom = build(&no_provider, &["ring", "custom-provider"]);
    expect(&custom, &own, &others, &["locked; installed and used"]);
    for urls in [&others[..], &verify_ca] {
        expect(&custom, &[], urls, &["configuration: ", "needs a rustls crypto provider"]);
    }
    for variables in [&own[..], &[]] {
        expect(&custom, variables, &sql, &["configuration: ", "sqlx uses only its own crypto"]);
    }
    let plain = Postgres::start().unwrap();
    expect(&custom, &[], &[plain.url()], &["locked", "connects in plaintext"]);

    // aws-lc-rs, while the application compiles in ring as well.
    let both = build(&BACKENDS.map(str::to_owned), &["ring"]);
    for urls in [&others[..], &sql] {
        expect(&both, &[], urls, &["locked; none installed"]);
    }
    expect(&both, &[], &verify_ca, &["locked; installed"]);
    expect(&both, &own, &others, &["locked; installed and used"]);
}
