//! A network of a test's own, which can be partitioned between any of its processes.
//!
//! A proxy stands between a client and one address. Members of a cluster find each other, and send clients
//! elsewhere, so their partitions are made by the kernel:
//!
//! 1. [`Network::private`] runs the test once more in a new network namespace. The machine's firewall is never touched, and
//!    the rules end with the test, however it ends.
//! 2. There each server runs under a group id of its own, by which nftables knows its sockets.
//! 3. A fault marks the connections from some groups to some listening ports, and drops their packets on arrival.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::port::ports_of;
use crate::{Proc, Scratch};

/// Set inside the namespace: the file that is created when the test has passed there.
const PASSED: &str = "LEASEHOLD_TEST_NETWORK";
/// Longer than any test allows itself.
const TEST_MAX: Duration = Duration::from_secs(3_600);
/// The first of the servers' group ids: Debian assigns none from here to 64,999 unless a package asks.
const FIRST_GROUP: u32 = 61_000;

/// The group for a server that is started now; none outside a private network.
pub(crate) fn next_group() -> Option<u32> {
    static NEXT: AtomicU32 = AtomicU32::new(FIRST_GROUP);
    std::env::var_os(PASSED).map(|_| NEXT.fetch_add(1, Ordering::Relaxed))
}

/// What happens to the packets between clients and servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packets {
    /// None arrives.
    Dropped,
    /// Requests arrive, and nothing comes back.
    RepliesDropped,
    /// So many percent are dropped, at random.
    Lossy(u8),
    /// Each is answered with a reset.
    Reset,
    /// Two a second arrive, of all connections together.
    Throttled,
    /// New connections are refused, and those that stand go on.
    NewRefused,
}

/// The loopback network of one test. It has one fault at a time. Needs root and `nft`.
#[derive(Debug)]
pub struct Network {
    /// Each fault has its own mark: connections keep the marks of earlier ones.
    faults: AtomicU32,
}

impl Network {
    /// Runs `test`, a closure in the body of an ignored test, in a process that has its own network.
    ///
    /// # Panics
    /// When the test fails there, or no namespace can be made.
    pub fn private<F: FnOnce(&Network)>(test: F) {
        if let Some(passed) = std::env::var_os(PASSED) {
            // Connections are tracked only while a rule asks for it. After a gap their packets would count as invalid, and
            // pass every fault.
            nft(
                "table inet tracked { chain sent { type filter hook output priority 0; ct state new accept; }; }",
            );
            std::fs::write("/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal", "1")
                .expect("this namespace's own");
            test(&Network { faults: AtomicU32::new(0) });
            return std::fs::write(passed, "").expect("the parent's folder");
        }
        // `program::test::{{closure}}`
        let (_, name) = std::any::type_name::<F>().split_once("::").expect("a path");
        let name = name.trim_end_matches("::{{closure}}");
        let scratch = Scratch::new();
        let inner = Proc::spawn_tied("unshare", |command| {
            command.args(["--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"]);
            command.arg(std::env::current_exe().expect("this test"));
            // Its summary line would count the test twice.
            command.args(["--exact", name, "--ignored", "--nocapture"]).env(PASSED, scratch.join("passed"));
            command.stdout(std::fs::File::create(scratch.join("said")).expect("own folder"));
        });
        let status = inner.expect("unshare (util-linux)").wait(TEST_MAX, "the test ends in its own network");
        let said = scratch.read("said");
        said.lines().filter(|line| !line.starts_with("test ")).for_each(|line| println!("{line}"));
        assert!(status.success() && scratch.join("passed").exists(), "{name} in its own network: {status}");
    }

    /// Cuts the server `member` off from the other `servers`, all given by pid. Clients still reach every one.
    ///
    /// # Panics
    /// When a server does not run, or `nft` fails.
    pub fn isolate(&self, member: i32, servers: &[i32]) {
        let others: Vec<i32> = servers.iter().copied().filter(|pid| *pid != member).collect();
        self.apply(&[(&[member], &others), (&others, &[member])], "counter drop");
    }

    /// Disturbs the way from this process and its children to `servers`. The servers still reach each other.
    ///
    /// # Panics
    /// As [`Network::isolate`].
    pub fn disturb_clients(&self, servers: &[i32], packets: Packets) {
        let verdict = match packets {
            Packets::Dropped => "counter drop".to_owned(),
            Packets::RepliesDropped => "ct direction reply counter drop".to_owned(),
            Packets::Lossy(percent) => format!("numgen random mod 100 < {percent} counter drop"),
            Packets::Reset => "tcp flags != rst counter reject with tcp reset".to_owned(),
            Packets::Throttled => "limit rate over 2/second burst 1 packets counter drop".to_owned(),
            Packets::NewRefused => "tcp flags == syn counter reject with tcp reset".to_owned(),
        };
        self.apply(&[(&[std::process::id() as i32], servers)], &verdict);
    }

    /// From now on this process and its children reach the second address of a pair when they connect to the first, as when a
    /// DNS record or a load balancer is changed. Their connections to the first are reset. It is never healed.
    ///
    /// # Panics
    /// When `nft` fails.
    pub fn redirect_clients(&self, pairs: impl IntoIterator<Item = (SocketAddr, SocketAddr)>) {
        let clients = format!("meta skgid {}", group(std::process::id() as i32));
        for (from, to) in pairs {
            let (from, to) = (from.port(), to.port());
            // The filter comes after the translation, and sees the old port only on old connections.
            nft(&format!(
                "table ip redirected {{ \
                 chain new {{ type nat hook output priority -100; {clients} tcp dport {from} redirect to :{to}; }}; \
                 chain old {{ type filter hook output priority 0; {clients} tcp dport {from} reject with tcp reset; }}; }}"
            ));
        }
    }

    /// Ends the fault, and returns how many packets it has hit.
    ///
    /// # Panics
    /// When there is none.
    pub fn heal(&self) -> u64 {
        let rules = nft("list table inet fault");
        nft("delete table inet fault");
        let count = rules.split_once("counter packets ").and_then(|(_, rest)| rest.split(' ').next());
        count.and_then(|count| count.parse().ok()).unwrap_or_else(|| panic!("no counter in {rules}"))
    }

    /// Passes `verdict` on every connection that a process on the left of a pair has made to one on its right.
    fn apply(&self, pairs: &[(&[i32], &[i32])], verdict: &str) {
        let mark = self.faults.fetch_add(1, Ordering::Relaxed) + 1;
        let mut rules = String::from("table inet fault { chain sent { type filter hook output priority 0; ");
        for (from, to) in pairs {
            let (groups, ports) = (set(from.iter().copied().map(group)), ports(to));
            // Writing to a string does not fail.
            let _ = write!(rules, "meta skgid {groups} tcp dport {ports} ct mark set {mark}; ");
        }
        // On arrival, as a network drops: the sender is not told.
        let arrived =
            format!("chain arrived {{ type filter hook input priority 0; ct mark {mark} {verdict}; }}");
        nft(&format!("{rules} }}; {arrived}; }}"));
    }
}

fn group(pid: i32) -> u32 {
    std::fs::metadata(format!("/proc/{pid}")).expect("it runs").gid()
}

fn ports(servers: &[i32]) -> String {
    set(servers.iter().flat_map(|pid| ports_of(*pid)).map(u32::from))
}

fn set(numbers: impl Iterator<Item = u32>) -> String {
    format!("{{ {} }}", numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(", "))
}

fn nft(script: &str) -> String {
    let output = Command::new("/usr/sbin/nft").arg(script).output().expect("apt-get install nftables");
    assert!(output.status.success(), "nft {script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
