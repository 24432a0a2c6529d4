//! The processes of one workload.

use std::fs::File;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Stdio};

use leasehold_testkit::Scratch;

use super::Incident;
use super::expected::{DEFAULT_TTL, Expected};
use super::log;
use super::workload::{Role, Run};
use crate::common::program;

struct Started {
    run: Run,
    /// Not a `Proc`, each of which searches all processes when it is dropped. The guardian ends the job of a killed run.
    child: Child,
    is_waiting: bool,
    has_exited: bool,
}

pub(crate) struct Fleet<'a> {
    pub(crate) expected: Expected,
    incident: &'a dyn Incident,
    started: Vec<Started>,
    dir: Scratch,
}

impl<'a> Fleet<'a> {
    pub(crate) fn new(incident: &'a dyn Incident, expected: Expected) -> Self {
        let dir = Scratch::in_memory();
        std::fs::write(dir.join("job.sh"), include_str!("job.sh")).expect("own directory");
        Fleet { expected, incident, started: Vec::new(), dir }
    }

    pub(crate) fn log(&self) -> String {
        self.dir.read("log")
    }

    pub(crate) fn note(&self, what: &str) {
        log::append(&self.dir.join("log"), log::STORE, what);
    }

    /// The JSON events of a run.
    pub(crate) fn said_by(&self, run: &str) -> String {
        self.dir.read(run)
    }

    /// Starts each follower whose predecessor has exited.
    pub(crate) fn start_followers(&mut self) {
        for run in self.expected.with_role(Role::Follows).copied().collect::<Vec<_>>() {
            if self
                .started
                .iter()
                .filter(|one| one.run.name == run.name)
                .all(|one| one.has_exited && one.run.id != run.id)
            {
                self.spawn(run);
            }
        }
    }

    pub(crate) fn spawn(&mut self, run: Run) {
        let Expected { ttl, lasts, .. } = &self.expected;
        let mut command = self.incident.program();
        command.args(run.lock.args()).arg("--json");
        if *ttl != DEFAULT_TTL {
            command.arg(format!("--ttl={}s", ttl.as_secs()));
        }
        // Workloads share a server.
        let name = format!("{}-{}-{}", run.name, lasts.start().as_secs(), ttl.as_secs());
        // Work that runs again must reach the log at once.
        let holds = run.role != Role::Follows && (run.role != Role::Waits || run.job == "hold");
        command
            .args([&name, "--", "sh", "job.sh", run.job, &run.code.to_string()])
            .env("INCIDENT_RUN", run.id)
            .env("INCIDENT_LOG", self.dir.join("log"))
            .env("INCIDENT_PROGRAM", program::path())
            .current_dir(self.dir.path())
            .process_group(0)
            .stdin(if holds { Stdio::piped() } else { Stdio::null() })
            .stdout(Stdio::null())
            .stderr(File::create(self.dir.join(run.id)).expect("own directory"));
        let child = command.spawn().expect("the program starts");
        self.started.push(Started { run, child, is_waiting: false, has_exited: false });
    }

    /// Lets the jobs of these runs finish, now or as soon as they begin.
    pub(crate) fn finish(&mut self, role: Role) {
        self.started.iter_mut().filter(|one| one.run.role == role).for_each(|one| one.child.stdin = None);
    }

    /// Logs the runs that have begun to wait, or have exited.
    pub(crate) fn observe(&mut self) {
        let log = self.dir.join("log");
        for one in self.started.iter_mut().filter(|one| !one.has_exited) {
            let id = one.run.id;
            if one.run.role == Role::Waits
                && !one.is_waiting
                && self.dir.read(id).contains(r#""event":"waiting""#)
            {
                one.is_waiting = true;
                log::append(&log, id, "waits");
            }
            if let Some(status) = one.child.try_wait().expect("a child") {
                one.has_exited = true;
                let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
                log::append(&log, id, &format!("exit {code}"));
            }
        }
    }

    pub(crate) fn has_logged(&self, run: &Run, what: &str) -> bool {
        log::Log::parse(&self.log()).first(run.id, what).is_some()
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.started.len() == self.expected.runs.len() && self.started.iter().all(|one| one.has_exited)
    }
}

impl Drop for Fleet<'_> {
    fn drop(&mut self) {
        for Started { child, .. } in &mut self.started {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}
