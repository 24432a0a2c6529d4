//! One run of a kubeconfig's credential plugin. kube-client would run it again for each connection, with this process's
//! input, and never after a rejection.

use std::io::{self, Read};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use kube_client::config::{ExecConfig, ExecInteractiveMode, Kubeconfig};
use leasehold_backend_common::{one_line, timeout};
use serde_json::{Value, json};

use crate::error::PLUGIN_FAILED;

/// Far more than a token, or a key with its certificates.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The `status` of the plugin's `ExecCredential`. With `may_prompt` it can read this process's input. Blocks.
pub(crate) fn run(exec: &ExecConfig, may_prompt: bool) -> Result<Value, String> {
    let program =
        exec.command.as_deref().ok_or("the kubeconfig's credential plugin has no command: add one")?;
    let is_interactive = may_prompt && exec.interactive_mode != Some(ExecInteractiveMode::Never);
    let mut request = json!({"apiVersion": exec.api_version, "kind": "ExecCredential", "spec": {"interactive": is_interactive}});
    if let Some(cluster) = &exec.cluster {
        request["spec"]["cluster"] = json!(cluster);
    }
    let mut command = Command::new(program);
    command
        .args(exec.args.iter().flatten())
        .envs(exec.env.iter().flatten().filter_map(|pair| pair.get("name").zip(pair.get("value"))))
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() })
        .stdout(Stdio::piped())
        // Some print the address of a login page, or why they failed.
        .stderr(Stdio::inherit());
    let mut child = command.spawn().map_err(|error| {
        let advice =
            exec.install_hint.as_deref().unwrap_or("install it, or correct the kubeconfig's command");
        format!("cannot start the credential plugin {program:?} ({error}): {}", one_line(advice, 300))
    })?;

    let deadline = Instant::now() + timeout::MAX;
    let output = read_output(&mut child, deadline);
    let has_succeeded = finish(&mut child, deadline);
    let status = output.filter(|_| has_succeeded).as_deref().and_then(status_in);
    status.ok_or_else(|| PLUGIN_FAILED.to_owned())
}

fn read_output(child: &mut Child, deadline: Instant) -> Option<String> {
    let (stdout, (sender, receiver)) = (child.stdout.take()?, mpsc::channel());
    let read = move || drop(sender.send(io::read_to_string(stdout.take(OUTPUT_BYTES_MAX))));
    std::thread::Builder::new().name("leasehold-plugin".to_owned()).spawn(read).ok()?;
    receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()?.ok()
}

/// Waits for the plugin's end, or kills it at `deadline`. Returns false if it is known to have failed.
fn finish(child: &mut Child, deadline: Instant) -> bool {
    loop {
        match child.try_wait() {
            Ok(Some(status)) => return status.success(),
            // A process that reaps every child, as `leasehold run` does, has taken the status. The output decides then.
            Err(_) => return true,
            Ok(None) if Instant::now() < deadline => std::thread::sleep(LOOK_EVERY),
            Ok(None) => {
                let _ = child.kill().and_then(|()| child.wait());
                return false;
            }
        }
    }
}

fn status_in(output: &str) -> Option<Value> {
    match serde_json::from_str::<Value>(output) {
        Ok(credential) => credential.get("status").cloned(),
        // YAML is allowed too, and this parser keeps the fields that it does not know.
        Err(_) => Kubeconfig::from_yaml(output).ok()?.other.remove("status"),
    }
}
