//! Interop with kazoo's `Lock`, installed from PyPI.

use std::path::Path;
use std::process::Command;

use conformance_tests::servers::Zookeeper;

use super::peer::{LOCK_PATH, Peer, assert_shared_queue, assert_shared_raw_names, client};

fn run(program: &Path, args: &[&str]) {
    let output = Command::new(program).args(args).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{} {args:?}: {stderr}", program.display());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: interop"]
async fn shares_a_queue_with_the_kazoo_lock() {
    let directory = tempfile::tempdir().unwrap();
    run(Path::new("python3"), &["-m", "venv", directory.path().to_str().unwrap()]);
    let python = directory.path().join("bin/python");
    run(&python, &["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "kazoo"]);
    let server = Zookeeper::start().unwrap();
    let mut command = Command::new(python);
    command.args(["-c", include_str!("kazoo.py"), &server.address().to_string(), LOCK_PATH]);
    let mut peer = Peer::start(&mut command);
    assert_shared_queue(&server, &client(&server, ""), &mut peer, "mutex").await;
    assert_shared_raw_names(&server, "", &mut peer, "mutex").await;
}
