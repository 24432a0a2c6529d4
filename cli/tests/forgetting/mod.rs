//! A store forgets the holder of every kind of lock. Each has a rival that was waiting, and one that starts afterwards.
//!
//! The jobs append lines to one log, without a fence. They overlap if a holder's line follows a rival's.

#![allow(dead_code, reason = "each test binary uses a part")]

use std::fs::File;
use std::time::Duration;

use leasehold_testkit::{Proc, boot_now, eventually};

use crate::common::{Bench, SOON};

/// How a holder and its rivals ask for a name, which is the name of the kind.
pub(crate) struct Kind {
    name: &'static str,
    holder: &'static [&'static str],
    rival: &'static [&'static str],
}

impl Kind {
    const fn alike(name: &'static str, args: &'static [&'static str]) -> Self {
        Kind { name, holder: args, rival: args }
    }
}

pub(crate) const KINDS: &[Kind] = &[
    Kind::alike("exclusive", &["run"]),
    Kind::alike("permit", &["run", "--limit=1"]),
    Kind::alike("leader", &["elect"]),
    Kind::alike("once", &["run", "--once-for=key"]),
    Kind { name: "reader", holder: &["run", "--shared"], rival: &["run"] },
    Kind { name: "writer", holder: &["run"], rival: &["run", "--shared"] },
];
pub(crate) const WITHOUT_READERS: &[Kind] = KINDS.split_at(4).0;

/// From the end of the delay until all rivals have run, on a busy machine. A periodic job first waits some seconds for its
/// predecessor's record.
const SERVED_WITHIN: Duration = Duration::from_secs(20);
/// It works until it is killed.
const HOLDER: &str = r#"trap '' TERM; echo "$LEASEHOLD_TOKEN" >"$LEASEHOLD_NAME.token"
    while :; do echo "$LEASEHOLD_NAME holder" >>log; sleep 0.1; done"#;
const RIVAL: &str = r#"echo "$LEASEHOLD_NAME rival" >>log"#;

pub(crate) struct Scene<'a> {
    bench: Bench,
    url: &'a str,
    /// Half of it must be enough for the store to return.
    ttl: Duration,
    kinds: &'a [Kind],
}

impl<'a> Scene<'a> {
    /// Uses the store once, so that it has its tables and knows its server.
    pub(crate) fn new(url: &'a str, ttl: Duration, kinds: &'a [Kind]) -> Self {
        let bench = Bench::new();
        for kind in kinds {
            let ran = bench.ran(&["--store", url, "--op-timeout=20s", "run", kind.name, "true"]);
            assert_eq!(ran.code, 0, "{ran:?}");
        }
        Scene { bench, url, ttl, kinds }
    }

    /// Starts the holders and their rivals, and calls `crash`. That returns when the store works again, and has lost all writes
    /// since this call. Returns the names whose jobs overlapped.
    pub(crate) fn overlaps_after(&self, crash: impl FnOnce()) -> Vec<&'static str> {
        let Scene { bench, kinds, .. } = self;
        let holders = self.start_all("holder", |kind| kind.holder, HOLDER);
        let tokens = Vec::from_iter(kinds.iter().map(|kind| bench.written(&format!("{}.token", kind.name))));
        let mut rivals = self.start_all("waiter", |kind| kind.rival, RIVAL);
        for (said, rival) in &mut rivals {
            eventually(SOON, &format!("{said} waits for the holder"), || {
                let text = bench.scratch.read(&said);
                let is_running = rival.try_wait().expect("a child").is_none();
                assert!(is_running && !text.contains(r#""event":"recovery_delay""#), "{said}: {text}");
                text.contains(r#""event":"waiting""#).then_some(())
            });
        }
        assert_eq!(self.still_held(&tokens), kinds.len(), "the store shows each holder");

        // The worst case: no renewal tells them of the loss, so their jobs run until the deadline.
        holders.iter().for_each(|(_, holder)| assert!(holder.freeze()));
        crash();
        let returned = boot_now();
        assert_eq!(self.still_held(&tokens), 0, "the danger: the store has forgotten each holder");
        let earlier = bench.scratch.read("log").len();
        rivals.extend(self.start_all("newcomer", |kind| kind.rival, RIVAL));
        for (said, rival) in &mut rivals {
            let left = (returned + self.ttl + SERVED_WITHIN).saturating_sub(boot_now());
            let status = rival.wait(left, &format!("the delay lasts for one TTL, also for {said}"));
            assert!(status.success(), "{said}: {status}\n{}", bench.scratch.read(&said));
        }

        // A job that is still running logs a line meanwhile.
        std::thread::sleep(Duration::from_millis(500));
        let log = bench.scratch.read("log");
        let overlaps = |name: &&str| {
            let last = log.rfind(&format!("{name} holder")).expect("the holder has run");
            assert!(last >= earlier, "the danger: the job of {name} still ran when the store was back");
            log.find(&format!("{name} rival")).expect("a rival has run") < last
        };
        kinds.iter().map(|kind| kind.name).filter(overlaps).collect()
    }

    /// One run for each kind, and the file with its messages.
    fn start_all(
        &self,
        role: &str,
        args: fn(&Kind) -> &'static [&'static str],
        job: &str,
    ) -> Vec<(String, Proc)> {
        let start = |kind: &Kind| {
            let said = format!("{}.{role}", kind.name);
            let mut program = self.bench.program();
            program
                .args(["--store", self.url, "--op-timeout=20s"])
                .args(args(kind))
                .arg(format!("--ttl={}s", self.ttl.as_secs()));
            program.args(["--json", kind.name, "--", "sh", "-c", job]);
            program.stderr(File::create(self.bench.path(&said)).expect("own directory"));
            (said, Proc::spawn(&mut program).expect("the program starts"))
        };
        self.kinds.iter().map(start).collect()
    }

    /// How many of the holders with these tokens the store shows.
    fn still_held(&self, tokens: &[String]) -> usize {
        let listed = self.bench.ran(&["--store", self.url, "--op-timeout=20s", "list", "-o", "json"]);
        assert_eq!(listed.code, 0, "{listed:?}");
        tokens.iter().filter(|token| listed.stdout.contains(*token)).count()
    }
}

/// Kills a Redis that takes only snapshots, and starts it again.
#[cfg(feature = "redis")]
pub(crate) fn overlaps_after_a_restart_of_redis(query: &str) -> Vec<&'static str> {
    use leasehold_testkit::redis::{Keep, Persistence, RedisOptions};

    let server = RedisOptions::new().persistence(Persistence::Snapshot).start().expect("a server");
    let url = server.url() + query;
    let scene = Scene::new(&url, Duration::from_secs(10), KINDS);
    server.must(["SAVE"]);
    scene.overlaps_after(|| server.restart(Keep::Data).expect("restarted"))
}
