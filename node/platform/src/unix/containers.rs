//! The systemd units of Compose applications, and the setup of Docker or rootless Podman for them.

use std::path::Path;
use std::process::Command;

use super::service;
use crate::atomic;

/// The file in which root gives permissions to products. The node's own settings would not do: its user writes those.
pub const PERMISSIONS_FILE: &str = "/etc/updraft/containers.toml";
/// The parent of the units' state directories.
pub const STATE: &str = "/var/lib/updraft-compose";
/// The variable that `set_up` gives the units. Without it they do nothing, even on a machine that has Docker.
pub const ENGINE_VARIABLE: &str = "UPDRAFT_CONTAINERS";
/// The user who owns all containers under Podman.
const PODMAN_USER: &str = "updraft-podman";
/// The drop-in directories of the three units. The second applies to every unit with that prefix.
const DROP_IN_DIRECTORIES: [&str; 2] =
    ["/etc/systemd/system/updraft-compose@.service.d", "/etc/systemd/system/updraft-compose-.service.d"];

/// The units that take the place of a product's `updraft-app@` unit while its release is a Compose application.
#[derive(Debug)]
pub struct ComposeUnits {
    /// Runs and watches the application. The containers outlive it, so that a restart replaces only those that differ.
    pub run: String,
    /// Removes the containers when it is stopped.
    pub down: String,
    /// Removes the images when it is started.
    pub purge: String,
    /// Whether the product has ever been started as a Compose application on this machine.
    pub were_used: bool,
}

impl ComposeUnits {
    /// `None` unless `unit` is the package's unit for an assigned product.
    pub fn of(unit: &str) -> Option<Self> {
        let product = unit.strip_prefix("updraft-app@")?.strip_suffix(".service")?;
        let [run, down, purge] = ["", "-down", "-purge"].map(|kind| format!("updraft-compose{kind}@{product}.service"));
        Some(Self { run, down, purge, were_used: Path::new(STATE).join(product).exists() })
    }
}

/// Sends lines such as `READY=1` to the supervisor, if there is one (`sd_notify(3)`).
pub fn notify(message: &str) {
    service::notify(message.as_bytes());
}

/// Waits until all that any program has written is on disk.
pub fn sync_disks() {
    rustix::fs::sync();
}

/// Runs a command whose words have no spaces, and returns its output.
fn run(line: &str) -> Result<String, String> {
    let words: Vec<&str> = line.split(' ').collect();
    match Command::new(words[0]).args(&words[1..]).current_dir("/").output() {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        Ok(output) => Err(format!("`{line}` failed: {}", String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Err(format!("`{line}` cannot be run: {error}")),
    }
}

/// Starts the engine, now and at boot, and points the units at it. Returns whether their settings have changed. The
/// error is a message for people.
///
/// # Errors
///
/// If the engine cannot be started, or the units' settings cannot be written.
pub fn set_up(is_podman: bool) -> Result<bool, String> {
    service::check_unit("updraft-compose@product.service")?;
    run("docker compose version")?;
    let (engine, needed, user, socket) = if is_podman {
        let id = set_up_podman()?;
        ("podman", format!("user@{id}.service"), PODMAN_USER, format!("/run/user/{id}/podman/podman.sock"))
    } else {
        run("systemctl enable --now docker.service")?;
        ("docker", "docker.service".to_owned(), "root", "/run/docker.sock".to_owned())
    };
    run(&format!("docker --host=unix://{socket} version"))?;
    let text = format!(
        "# Written by `updraft setup peer --containers`.\n[Unit]\nWants={needed}\nAfter={needed}\n\n\
         [Service]\nUser={user}\nEnvironment={ENGINE_VARIABLE}={engine} DOCKER_HOST=unix://{socket}\n"
    );
    let mut has_changed = false;
    for directory in DROP_IN_DIRECTORIES.map(Path::new) {
        let path = directory.join("10-engine.conf");
        if std::fs::read_to_string(&path).ok().as_ref() != Some(&text) {
            let written = atomic::make_dirs(directory).and_then(|()| atomic::write(&path, text.as_bytes(), 0o644));
            written.map_err(|error| format!("cannot write {}: {error}", path.display()))?;
            has_changed = true;
        }
    }
    if has_changed {
        run("systemctl daemon-reload")?;
    }
    Ok(has_changed)
}

/// Creates the user of the containers, whose own systemd offers Podman's socket. Returns the user's id.
fn set_up_podman() -> Result<String, String> {
    run("podman --version")?;
    let user = PODMAN_USER;
    let home = format!("/var/lib/{PODMAN_USER}");
    if run(&format!("id -u {user}")).is_err() {
        // A system user would get no subordinate ids, which containers need for their own users.
        run(&format!("useradd --user-group --no-create-home --home-dir {home} --shell /usr/sbin/nologin {user}"))?;
    }
    let id = run(&format!("id -u {user}"))?;
    run(&format!("install -d -m 700 -o {user} -g {user} {home}"))?;
    run(&format!("loginctl enable-linger {user}"))?;
    run(&format!("systemctl start user@{id}.service"))?;
    let as_user = format!("runuser -u {user} -- env -i HOME={home} XDG_RUNTIME_DIR=/run/user/{id}");
    run(&format!("{as_user} systemctl --user enable --now podman.socket"))?;
    Ok(id)
}
