//! Runs the same jobs under the release and under the current version, and compares what a script can see of them.

use std::time::SystemTime;

use leasehold_testkit::eventually;
use serde_json::{Value, json};

use super::facts::{self, Facts, Run, TTL};
use super::periods::ZONE;
use super::{Client, LABEL, SOON, finish};

// The parts of a job's script. Each prints `KEY=VALUE` lines.
const CHECK: &str = r#""$PROGRAM" check; echo "check=$?""#;
const FENCE: &str = r#"advances() {
    "$PROGRAM" fence "$1"; own=$?
    "$PROGRAM" fence "$2" --token $((LEASEHOLD_TOKEN - 1)); echo "$own,$?"
}
lease=${LEASEHOLD_LEASE:-$LEASEHOLD_NAME}; given=${lease%#*}
echo "fence=$(advances "$LEASEHOLD_NAME" "$lease")"
[ "$given" = "$lease" ] || echo "fence_given=$(advances "$given" "$given")""#;
const REPLACE: &str = r#"echo text | "$PROGRAM" fence "$LEASEHOLD_NAME" --replace $id.file
echo "mark=$(tr '\n' ' ' <$id.file.fence)""#;
const STEP: &str = r#""$PROGRAM" step "$LEASEHOLD_NAME" first -- env | sed 's/^/step./'"#;
/// A part, its fact, and how that starts if the part has worked.
const SUCCESS: [(&str, &str, &str); 4] = [
    (CHECK, ".job.check", "0"),
    (FENCE, ".job.fence", "0,76"),
    (REPLACE, ".job.mark", "leasehold fence"),
    (STEP, ".job.step.LEASEHOLD_JOB", "close"),
];

/// Whether these occur depends on the machine's load.
const UNDER_LOAD: [&str; 3] = ["slow_store", "at_risk", "held"];

/// A clean-up raises the token floor of all names, at a random exit.
const NO_CLEAN_UP: (&str, &str) = ("LEASEHOLD_NO_CLEAN_UP", "1");

#[derive(Default)]
struct Job<'a> {
    /// Also the end of its lease's name.
    kind: &'a str,
    flags: &'a [&'a str],
    script: &'a [&'a str],
    /// The flags of a second run, which waits for the job.
    waiter: Option<&'a [&'a str]>,
    has_history: bool,
}

/// The differences that `known.txt` does not list.
pub(super) fn differences(old: &Client<'_>, new: &Client<'_>) -> Vec<String> {
    let fenced: &[&str] = &[CHECK, FENCE, REPLACE];
    let job = |kind, flags, script| Job { kind, flags, script, ..Job::default() };
    let contended = |kind, flags, waiter| Job {
        waiter: old.has_queue().then_some(waiter),
        has_history: true,
        ..job(kind, flags, fenced)
    };
    // With a higher limit, the permit would be random.
    let permit: &[&str] = &["--limit", "1"];
    let monthly = ["--once-per", "month", "--tz", ZONE.as_str(), "--steps", "close"];
    let mut jobs = vec![
        contended("plain", &[], &[][..]),
        contended("permit", permit, permit),
        job("periodic", &["--once-per", "36500d"], &[]),
        job("calendar", &monthly, &[STEP]),
        job("keyed", &["--once-for", "v1.4"], &[]),
        job("steps", &["--steps", "close"], &[STEP]),
    ];
    jobs.extend(old.shares_with_other_version().then(|| contended("shared", &["--shared"], &[])));
    let (new, mut found) = (&Client { env: &[NO_CLEAN_UP], ..new.clone() }, Vec::new());
    let old = &Client { env: &[NO_CLEAN_UP], ..old.clone() };
    for job in &jobs {
        let [released, mixed] = job.observe(old, [old, new]).expect("the release runs the job");
        // Two equal failures would prove nothing.
        for (_, path, start) in SUCCESS.iter().filter(|(part, ..)| job.script.contains(part)) {
            let has_worked = released.get(*path).is_some_and(|fact| fact[1..].starts_with(start));
            assert!(has_worked, "{path} of {}: {:?}", job.kind, released.get(*path));
        }
        let mut lines = facts::compare(&released, &mixed, "mixed");
        match job.observe(new, [new]) {
            Ok([current]) => lines.extend(facts::compare(&released, &current, "current")),
            Err(events) => lines.push(format!("does not start: {events}")),
        }
        found.extend(lines.iter().map(|line| format!("{} {} {line}", old.store(), job.kind)));
    }
    facts::unknown(found)
}

impl Job<'_> {
    /// Runs the job under `runner`. Returns its facts with each viewer's output, or the events if it did not start.
    fn observe<const N: usize>(
        &self,
        runner: &Client<'_>,
        viewers: [&Client<'_>; N],
    ) -> Result<[Facts; N], String> {
        let (began, prefix) = (SystemTime::now(), format!("by-{}", runner.version));
        let (name, history) = (&format!("{prefix}/of-{}", self.kind), format!("{prefix}.jsonl"));
        let ttl = format!("{}s", TTL.as_secs());
        let common = ["--ttl", &ttl, "--owner", LABEL, "--meta", "job=a=b ü"];
        let mut flags = [&common, self.flags].concat();
        flags.extend(["--history", &history].into_iter().filter(|_| self.has_history));

        let script = format!("{{ env; echo pid=$$\n{}\n}} >$id.said 2>/dev/null", self.script.join("\n"));
        let holder = runner.start_with(&flags, name, &script);
        eventually(SOON, "the job starts or is refused", || {
            (holder.has_started() || holder.events().contains("\"exit\"")).then_some(())
        });
        if !holder.has_started() {
            return Err(holder.events());
        }
        let said = runner.bench.written(&format!("{}.said", holder.id));
        let said: Value = said.lines().filter_map(|line| line.split_once('=')).collect();
        let own_name = said["LEASEHOLD_NAME"].as_str().expect("a name");
        let run = Run { began, prefix: &prefix, wrapper_pid: holder.proc.pid(), said: &said };

        let waiter = self.waiter.map(|flags| {
            let waiter = runner.start(&[&common, flags].concat(), name).refused();
            runner.wait_for_waiters(name, 1);
            waiter
        });
        let look = || {
            viewers.map(|viewer| {
                let [inspect, list] =
                    ["inspect", "list"].map(|command| viewer.json(&[command, name, "-o", "json"]));
                (viewer, json!({ "job": said, "inspect": inspect, "list": list }))
            })
        };
        let mut views = look();
        // A waiter writes its note after a while, which can be between two views.
        let is_noted = |seen: &Value| !seen["inspect"]["waiters"][0]["label"].is_null();
        if views.iter().any(|(_, seen)| is_noted(seen) != is_noted(&views[0].1)) {
            views = look();
        }
        let mut runs = json!({ "run": events(&holder.end()), "waiter": waiter.map(|it| events(&it.end())) });
        let is_periodic = self.flags.iter().any(|flag| flag.starts_with("--once-"));
        if is_periodic {
            let again =
                finish(&mut runner.command(&[&["run", "--json"], self.flags, &[name, "false"]].concat()));
            runs["again"] = events(&again.stderr);
        }
        Ok(views.map(|(viewer, mut seen)| {
            seen["events"] = runs.clone();
            if self.has_history {
                seen["history"] = viewer.json(&["history", own_name, "-f", &history, "--json"]);
            }
            if is_periodic {
                seen["periods"] = viewer.json(&["periods", name, "--json"]);
            }
            run.facts(&seen)
        }))
    }
}

/// The first event of each kind, by its name.
fn events(lines: &str) -> Value {
    let events = lines.lines().rev().map(|line| serde_json::from_str::<Value>(line).expect(line));
    let named = events.map(|event| (event["event"].as_str().expect("a name").to_owned(), event));
    named.filter(|(name, _)| !UNDER_LOAD.contains(&name.as_str())).collect()
}
