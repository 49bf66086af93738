//! A container: a process with its mounts on a read-only root, without privileges.

use super::{Machine, text, volumes::Volumes};
use crate::peers::newest;
use serde_json::{Value, json};
use std::{fs::File, path::Path, process::Stdio};
use tokio::process::{Child, Command};

/// The program of the image, and the user that the image names.
const ENTRYPOINT: &str = "/usr/bin/shoal";
const USER: &str = "65532";

pub(super) struct Container {
    pub(super) spec: Value,
    process: Option<Child>,
    /// The exit code of the container's last run.
    pub(super) exit: Option<i32>,
    pub(super) restarts: u32,
    /// Whether its startup probe has passed.
    pub(super) started: bool,
    pub(super) ready: bool,
}

impl Container {
    pub(super) fn new(spec: &Value) -> Self {
        Self {
            spec: spec.clone(),
            process: None,
            exit: None,
            restarts: 0,
            started: false,
            ready: false,
        }
    }

    pub(super) fn name(&self) -> String {
        text(&self.spec["name"])
    }

    /// Starts or restarts the container.
    pub(super) fn start(
        &mut self,
        machine: &Machine,
        volumes: &Volumes,
        variables: Vec<(String, String)>,
        account: Option<&Path>,
        log: File,
    ) {
        let mut command = Command::new(newest("bwrap"));
        command.args([
            "--unshare-user",
            "--uid",
            USER,
            "--gid",
            USER,
            "--cap-drop",
            "ALL",
            "--die-with-parent",
            "--clearenv",
        ]);

        // What the image has.
        command.args([
            "--ro-bind",
            "/usr/lib",
            "/usr/lib",
            "--symlink",
            "usr/lib",
            "/lib",
        ]);

        command.args([
            "--ro-bind-try",
            "/usr/lib64",
            "/usr/lib64",
            "--symlink",
            "usr/lib64",
            "/lib64",
        ]);

        command
            .args(["--ro-bind", "/proc", "/proc", "--dev", "/dev", "--ro-bind"])
            .arg(&machine.program)
            .arg(ENTRYPOINT);
        command
            .arg("--ro-bind")
            .arg(machine.folder.join("hosts"))
            .arg("/etc/hosts");

        for mount in self.spec["volumeMounts"].as_array().into_iter().flatten() {
            assert!(
                mount.get("subPath").is_none(),
                "files of a ConfigMap that are mounted alone never change"
            );

            let how = if mount["readOnly"] == true {
                "--ro-bind"
            } else {
                "--bind"
            };

            command
                .arg(how)
                .arg(volumes.path(&text(&mount["name"])))
                .arg(text(&mount["mountPath"]));
        }

        if let Some(folder) = account {
            command
                .arg("--ro-bind")
                .arg(folder)
                .arg("/var/run/secrets/kubernetes.io/serviceaccount");

            let address = machine.cluster.address;
            command.args([
                "--setenv",
                "KUBERNETES_SERVICE_HOST",
                &address.ip().to_string(),
            ]);
            command.args([
                "--setenv",
                "KUBERNETES_SERVICE_PORT",
                &address.port().to_string(),
            ]);
        }

        for (name, value) in variables {
            command.args(["--setenv", &name, &value]);
        }

        command.args(["--remount-ro", "/", ENTRYPOINT]);
        command.args(self.spec["args"].as_array().into_iter().flatten().map(text));
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file can be shared"))
            .stderr(log)
            .kill_on_drop(true);

        self.restarts += u32::from(self.exit.is_some());
        (self.exit, self.started, self.ready) = (None, false, false);
        self.process = Some(command.spawn().expect("bubblewrap is installed"));
    }

    pub(super) fn is_running(&mut self) -> bool {
        let Some(process) = &mut self.process else {
            return false;
        };
        let Some(status) = process.try_wait().expect("its own process") else {
            return true;
        };
        (self.process, self.exit, self.ready) = (None, Some(status.code().unwrap_or(137)), false);
        false
    }

    pub(super) fn has_begun(&self) -> bool {
        self.process.is_some() || self.exit.is_some()
    }

    /// Sends SIGTERM to the program: bubblewrap itself would not pass it on.
    pub(super) fn terminate(&self) {
        let Some(id) = self.process.as_ref().and_then(Child::id) else {
            return;
        };

        let children =
            std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap_or_default();
        for child in children.split_whitespace() {
            // Fails if it has just ended.
            let _ = std::process::Command::new("kill")
                .args(["-TERM", child])
                .stderr(Stdio::null())
                .status();
        }
    }

    pub(super) fn status(&self) -> Value {
        let state = match (&self.process, self.exit) {
            (Some(_), _) => json!({ "running": {} }),
            (None, Some(code)) => json!({ "terminated": { "exitCode": code } }),
            (None, None) => json!({ "waiting": { "reason": "ContainerCreating" } }),
        };

        let (name, image) = (&self.spec["name"], &self.spec["image"]);
        json!({
            "name": name,
            "image": image,
            "imageID": "",
            "ready": self.ready,
            "started": self.started,
            "restartCount": self.restarts,
            "state": state,
        })
    }
}
