//! A real HAProxy in TCP mode, for tests.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use crate::launch::{poll_ready, spawn_logged};
use crate::redis::StartError;
use crate::{Proc, Scratch};

const PROGRAM: &str = "/usr/sbin/haproxy";
const START_WITHIN: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// The column `status` of `show stat`.
const STATUS: usize = 17;

/// One listener and its servers. It ends on drop.
#[derive(Debug)]
pub struct Haproxy {
    /// First, so that it ends before its directory is removed.
    _proc: Proc,
    dir: Scratch,
}

impl Haproxy {
    /// Listens on `addr`. `lines` complete the `listen` section, with at least one `server`.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(addr: SocketAddr, lines: &[String]) -> Result<Self, StartError> {
        let failed = |source| StartError::Program { program: PROGRAM.into(), source };
        let dir = Scratch::in_memory();
        let config = format!(
            "global\nmaxconn 400\nstats socket {}\n\
             listen store\nbind {addr}\nmode tcp\ntimeout connect 4s\ntimeout client 30m\ntimeout server 30m\n{}\n",
            dir.join("stats").display(),
            lines.join("\n")
        );
        std::fs::write(dir.join("config"), config).map_err(failed)?;
        let mut proc = spawn_logged(PROGRAM, &dir.join("log"), |command| {
            command.args(["-db", "-f"]).arg(dir.join("config"));
        })
        .map_err(failed)?;
        poll_ready((START_WITHIN, LOOK_EVERY), || dir.read("log"), || proc.try_wait().ok()?, || stats(&dir))?;
        Ok(Haproxy { _proc: proc, dir })
    }

    /// The names of the servers that get new connections.
    ///
    /// # Panics
    /// If HAProxy does not answer.
    pub fn servers_up(&self) -> Vec<String> {
        let stats = stats(&self.dir).expect("HAProxy answers");
        let rows = stats.lines().map(|line| line.split(',').collect::<Vec<_>>());
        let up = rows.filter(|row| row.get(STATUS).is_some_and(|status| status.starts_with("UP")));
        up.map(|row| row[1].to_owned()).filter(|name| name != "BACKEND").collect()
    }
}

fn stats(dir: &Scratch) -> io::Result<String> {
    let mut stream = UnixStream::connect(dir.join("stats"))?;
    stream.set_read_timeout(Some(START_WITHIN))?;
    stream.write_all(b"show stat\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
