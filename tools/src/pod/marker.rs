//! The release's *marker*: an entry of a config map which says that the release has had a cluster. It
//! outlasts the volumes, so their loss is not taken for an installation.
//!
//! Invariants:
//! - The chart renders the config map without the entry, so no upgrade or rollback removes it.
//! - An empty cluster is bootstrapped only after the Kubernetes API has shown the map without it.

use std::error::Error;
use std::time::Duration;
use std::{env, fs, iter, thread};

use reqwest::header::CONTENT_TYPE;
use reqwest::{Certificate, Client, Method};
use serde_json::{Value, json};

use super::retry::{Result, report};

const KEY: &str = "created";
/// Has the service account's `token`, `ca.crt` and `namespace`.
const CREDENTIALS: &str = "/etc/corestone/api";
const CALL_WAIT_MAX: Duration = Duration::from_secs(10);
/// The entry is written again, because a deployment tool may replace the whole config map.
const REWRITE_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The name of the config map. A release that never bootstraps has none.
fn name() -> Result<String> {
    Ok(env::var("CORESTONE_POD_MARKER").map_err(|_| "the chart is older than the image")?)
}

/// Fails unless the release has never had a cluster.
pub(super) fn require_absent() -> Result {
    let name = name()?;
    if call(&name, Method::GET, String::new())?["data"][KEY].is_null() {
        return Ok(());
    }
    Err(format!(
        "all volumes are empty, but this release has had a cluster. Bring its volumes back, or set \
         `restore` and delete the pods. To start without data, run: kubectl patch configmap {name} \
         -p '{}'",
        json!({"data": {KEY: null}})
    )
    .into())
}

/// Keeps the marker set while this process runs. The member never waits for that.
pub(super) fn keep_set() {
    let Ok(name) = name() else { return };
    let mut reported = String::new();
    thread::spawn(move || {
        loop {
            let outcome = call(&name, Method::PATCH, json!({"data": {KEY: "true"}}).to_string());
            if let Err(error) = &outcome
                && error.to_string() != reported
            {
                reported = error.to_string();
                report(&format!("Warning: the cluster is not recorded as created: {error}"));
            }
            thread::sleep(if outcome.is_ok() { REWRITE_INTERVAL } else { RETRY_INTERVAL });
        }
    });
}

/// Reads or patches the config map, and returns it.
fn call(name: &str, method: Method, body: String) -> Result<Value> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(request(name, method, body)).map_err(|error| {
        let cause = iter::successors(Some(&*error as &dyn Error), |&it| it.source()).last();
        let cause = cause.unwrap_or(&*error);
        format!("cannot use the config map {name}: {cause}; let the pods reach the Kubernetes API")
            .into()
    })
}

async fn request(name: &str, method: Method, body: String) -> Result<Value> {
    let read = |file: &str| fs::read_to_string(format!("{CREDENTIALS}/{file}"));
    let (host, port) = (env::var("KUBERNETES_SERVICE_HOST")?, env::var("KUBERNETES_SERVICE_PORT")?);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let namespace = read("namespace")?;
    let url = format!("https://{host}:{port}/api/v1/namespaces/{namespace}/configmaps/{name}");
    // A proxy in the environment is meant for S3.
    let client = Client::builder()
        .tls_certs_only(Certificate::from_pem_bundle(read("ca.crt")?.as_bytes())?)
        .no_proxy()
        .timeout(CALL_WAIT_MAX)
        .build()?;
    let request = client.request(method, url).bearer_auth(read("token")?).body(body);
    let response = request.header(CONTENT_TYPE, "application/merge-patch+json").send().await?;
    Ok(serde_json::from_slice(&response.error_for_status()?.bytes().await?)?)
}
