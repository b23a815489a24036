//! Invalid URLs and kubeconfigs. No test here sends a request.

use lockkit_core::Error;

use crate::fixture::*;

const KUBECONFIG: &str = "
current-context: c
contexts: [{ name: c, context: { cluster: c, user: u } }]
clusters: [{ name: c, cluster: { server: 'http://127.0.0.1:1' } }]
users: [{ name: u, user: { token: hunter2 } }]
";

#[test]
fn errors_name_the_cause_and_no_secret() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let open = |start: &str, kubeconfig: &str| {
        std::fs::write(&file, kubeconfig).unwrap();
        open(&format!("{start}kubeconfig={}", file.path().display()))
    };
    for start in ["k8s:?", "k8s://?", "k8s://a-1?", "k8s://a/?context=c&prefix=&"] {
        assert!(!format!("{:?}", open(start, KUBECONFIG).unwrap()).contains("hunter2"));
    }
    let urls = [
        ("k8s://user:hunter2@127.0.0.1:1?", "invalid namespace"),
        ("k8s://a/b?", "invalid namespace"),
        ("k8s:?context=absent&", "absent"),
        ("k8s:?clock_skew=soon&", "clock_skew"),
        ("k8s:?fair=true&", "fair"),
    ];
    let files = [
        ("hunter2 }", "hunter2 [", "malformed"),
        ("hunter2", "\"hunter2\\n\"", "invalid characters"),
        ("user: u }", "user: u, namespace: a/b }", "invalid namespace"),
        (":1'", ":1', proxy-url: 'http://u:hunter2@127.0.0.1:1'", "proxy-url"),
        ("server: 'http:", "certificate-authority-data: aHVudGVyMg==, server: 'https:", "CA"),
    ];
    let urls = urls.map(|(start, cause)| (open(start, KUBECONFIG), cause));
    let files =
        files.map(|(from, to, cause)| (open("k8s:?", &KUBECONFIG.replace(from, to)), cause));
    for (result, cause) in urls.into_iter().chain(files) {
        let error = result.expect_err(cause);
        assert!(
            matches!(error, Error::Configuration(_)) && error.to_string().contains(cause),
            "{error}"
        );
        assert!(!format!("{error:#?}").contains("hunter2"), "{error:?}");
    }
}
