//! Selects and merges the kubeconfig files as kubectl does.

use std::env;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kube::config::{Kubeconfig, KubeconfigError};
use lockkit_core::support::{check_file_size, redact};
use lockkit_core::url::redact_input;
use lockkit_core::{Error, Result};

use crate::config::Source;

/// Unlike `kube::Config::infer`, this never falls back from a broken kubeconfig to another cluster.
pub(crate) fn load(source: &mut Source) -> Result<kube::Config> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    let paths = match (&source.kubeconfig, variable("KUBECONFIG")) {
        (Some(path), _) => vec![PathBuf::from(path)],
        (None, Some(list)) => {
            env::split_paths(&list).filter(|path| path != Path::new("")).collect()
        }
        _ if source.context.is_none() && variable("KUBERNETES_SERVICE_HOST").is_some() => {
            return kube::Config::incluster().map_err(|error| {
                Error::configuration(format!("cannot use the pod's service account: {error}"))
            });
        }
        _ => vec![env::home_dir().unwrap_or_default().join(".kube").join("config")],
    };
    let mut kubeconfig = merge(&paths).map_err(describe)?;
    kubeconfig.current_context = source.context.clone().or(kubeconfig.current_context);
    source.context.clone_from(&kubeconfig.current_context);

    let context = kubeconfig.contexts.iter().find(|c| Some(&c.name) == source.context.as_ref());
    let name = context.and_then(|named| named.context.as_ref()).map(|context| &context.cluster);
    let cluster = kubeconfig.clusters.iter().find(|named| Some(&named.name) == name);
    if let Some(cluster) = cluster.and_then(|named| named.cluster.as_ref()) {
        if cluster.proxy_url.as_ref().is_some_and(|url| !url.is_empty()) {
            return Err(unsupported("`proxy-url`"));
        }
        // kube reports any other problem with the file, if it needs it.
        if let Some(path) = &cluster.certificate_authority
            && let Err(error) = check_file_size(Path::new(path))
            && error.kind() == ErrorKind::InvalidData
        {
            return Err(Error::configuration(format!("cannot read `{path}`: {error}")));
        }
    }
    kube::Config::try_from(kubeconfig).map_err(describe)
}

/// The first file to set a value wins. A file may be missing, unless all are.
fn merge(paths: &[PathBuf]) -> Result<Kubeconfig, KubeconfigError> {
    let has_file = paths.iter().any(|path| path.exists());
    let mut merged = Kubeconfig::default();
    for path in paths {
        match check_file_size(path) {
            Err(error) if error.kind() == ErrorKind::NotFound && has_file => continue,
            Err(error) => return Err(KubeconfigError::ReadConfig(error, path.clone())),
            Ok(()) => {}
        }
        let mut next = Kubeconfig::read_from(path)?;
        next.current_context.take_if(|name| name.is_empty());
        merged = merged.merge(next)?;
    }
    Ok(merged)
}

fn describe(error: KubeconfigError) -> Error {
    Error::configuration(match error {
        // The parser quotes the file, which contains secrets.
        KubeconfigError::Parse(_) => "the kubeconfig is malformed".to_owned(),
        KubeconfigError::ReadConfig(error, path) => format!(
            "cannot read the kubeconfig `{}`: {error}; outside a pod, set `KUBECONFIG` or the URL \
             parameter `kubeconfig` to its path",
            redact_input(&path.to_string_lossy())
        ),
        error => format!("invalid kubeconfig: {}", redact(&error.to_string())),
    })
}

pub(super) fn unsupported(what: &str) -> Error {
    Error::configuration(format!(
        "the kubeconfig uses {what}, which is supported only through `K8sLock::from_client` or \
         `kubectl proxy`"
    ))
}
