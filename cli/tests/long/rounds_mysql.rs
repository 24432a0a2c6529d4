//! Many runs of the program contend for a few names on one MariaDB server. They are killed and frozen, and so is the server
//! frozen, and the way to it cut, for less and for more than the TTL.

#![cfg(all(feature = "mysql", any(feature = "redis", feature = "postgres")))]

use leasehold_testkit::boot_now;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::proxy::{Framing, Proxy};

use crate::campaign::silence::Silence::{self, LongCut, LongFreeze, ShortCut, ShortFreeze};
use crate::campaign::{Campaign, Outcome, Store, StoreFault};

const EACH: [Silence; 4] = [ShortCut, LongCut, ShortFreeze, LongFreeze];
const BLOCK: &[Silence] = &[ShortCut, ShortCut, ShortCut, ShortFreeze, ShortFreeze, LongCut, LongFreeze];

struct Mysql {
    server: MysqlServer,
    link: Proxy,
}

impl Store for Mysql {
    fn url(&self) -> String {
        format!("mysql://root@{}/app", self.link.addr())
    }

    fn disturb(&self, campaign: &Campaign<'_>) {
        let server = self.server.proc();
        campaign.sabotage(&EACH, BLOCK, (60, 130), |what, rng| {
            let from = boot_now();
            what.keep(&self.link, |still| assert!(if still { server.freeze() } else { server.thaw() }), rng);
            let to = boot_now();
            let ends_leases = what.is_long() || StoreFault::is_too_long(from, to);
            let backoff = std::time::Duration::ZERO;
            StoreFault { what: what.name(), from, to, backoff, ends_leases, is_down: true, forgets: false }
        });
    }

    fn assert_dangers(&self, outcome: &Outcome) {
        let seen = EACH.map(|what| what.met(outcome));
        assert!(seen.iter().any(|seen| seen.met > 0), "nothing met a holder");
        assert!(
            outcome.is_short || seen.iter().any(|seen| seen.lived > 0),
            "nobody lived through a short fault"
        );
        assert!(outcome.is_short || seen.iter().any(|seen| seen.lost > 0), "no long fault cost a lease");
    }
}

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_two_jobs_of_one_name_overlap_whatever_is_done_to_server_and_link() {
    let server = MysqlServer::start(&[]).expect("a server");
    let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    Campaign::new(&Mysql { server, link }).run();
}
