//! The server and the user: from a kubeconfig, or from the pod's service account. There is no default address.

use std::path::PathBuf;

use kube_client::Config;
use kube_client::config::{Kubeconfig, KubeconfigError};

use crate::config::KubernetesConfig;

/// Where a configuration came from.
pub(crate) struct Source {
    /// Empty for a pod's service account.
    files: Vec<PathBuf>,
    /// Fixed at the start, so that `kubectl config use-context` does not affect a running client.
    context: Option<String>,
}

impl Source {
    /// Looks where kubectl does, in the same order.
    pub(crate) fn find(settings: &KubernetesConfig) -> Result<(Self, Config), String> {
        let files = settings.kubeconfig.clone().map_or_else(default_files, |file| vec![file]);
        let mut source = Source { files, context: settings.context.clone() };
        if source.files.is_empty() && source.context.is_none() {
            let config = Config::incluster_env().map_err(|error| {
                format!(
                    "there is no kubeconfig, and no service account of a pod ({error}): set KUBECONFIG, or write \
                     k8s://NAMESPACE?kubeconfig=PATH"
                )
            })?;
            return Ok((source, config));
        }
        let (context, config) = source.read().map_err(explain)?;
        source.context = context;
        Ok((source, config))
    }

    /// What the files say now, unless they are unusable. A pipe is never read twice: it could be a job's input.
    pub(crate) fn reread(&self) -> Option<Config> {
        let are_files = self.files.iter().all(|file| file.is_file());
        Some(are_files.then(|| self.read())?.ok()?.1)
    }

    /// The name of the context, and its configuration.
    fn read(&self) -> Result<(Option<String>, Config), KubeconfigError> {
        let merged = self.files.iter().map(Kubeconfig::read_from).reduce(|merged, next| merged?.merge(next?));
        let mut file = merged.ok_or(KubeconfigError::FindPath)??;
        let context = self.context.clone().or(file.current_context.take());
        file.current_context.clone_from(&context);
        let proxies: Vec<_> =
            file.clusters.iter().filter_map(|it| it.cluster.as_ref()?.proxy_url.clone()).collect();
        let mut config = Config::try_from(file)?;
        // Proxies are not supported. One from HTTPS_PROXY is usually meant for other hosts, and kube-client would fail on it.
        config
            .proxy_url
            .take_if(|url| !proxies.iter().any(|own| own.parse().is_ok_and(|own: http::Uri| own == *url)));
        Ok((context, config))
    }
}

fn default_files() -> Vec<PathBuf> {
    let paths = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let listed: Vec<_> = std::env::split_paths(&paths).filter(|path| !path.as_os_str().is_empty()).collect();
    if listed.is_empty() {
        // A pod's user often may not enter the home directory of its image. That counts as no file.
        let at_home = std::env::home_dir().map(|home| home.join(".kube").join("config"));
        return Vec::from_iter(at_home.filter(|path| path.exists()));
    }
    // kubectl skips the missing files. If all are missing, the error names the first.
    let present: Vec<_> =
        listed.iter().filter(|path| !matches!(path.try_exists(), Ok(false))).cloned().collect();
    if present.is_empty() { listed } else { present }
}

fn explain(error: KubeconfigError) -> String {
    let cause = match error {
        // The parser quotes the file, which has secrets.
        KubeconfigError::Parse(_) => "the kubeconfig is not valid".to_owned(),
        KubeconfigError::LoadContext(_) => "the kubeconfig has no such context".to_owned(),
        error => error.to_string(),
    };
    format!("{cause}: check it with `kubectl config view`, or set the URL's kubeconfig and context")
}
