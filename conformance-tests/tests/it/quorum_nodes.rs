//! Goal: a quorum does its work while a minority of its nodes is down, silent, slow or has lost its data, and does none
//! when a majority is. Who has lost its data votes again when that is safe, and not before.
//!
//! Method: memory stores, each behind a combinator that breaks it on order, and that can be emptied. Time is virtual, and
//! goes on no faster than the machine does: nothing runs out because a test had to wait for its turn.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use leasehold_conformance::fixtures::until;
use leasehold_conformance::{Fate, Faulty, Op};
use leasehold_core::backend::{Member, Movable};
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Clock, Effect, ErrorKind, Facets, Fenced,
    FencedStore, Grant, Inspection, LeaseAdmin, LeaseBackend, LeaseClient, LeaseName, ManualClock,
    MemoryBackend, OwnerId, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Settings, Token,
    TokenSource, Wait, Waiter, Watchdog, async_trait,
};
use leasehold_quorum::QuorumBackend;

const TTL: Duration = Duration::from_secs(30);
/// The longest that anybody may ask for.
const MAX_TTL: Duration = Duration::from_secs(60);
const OPS: [Op; 3] = [Op::Acquire, Op::Renew, Op::Release];

/// A store that restarts without its data.
#[derive(Clone, Debug)]
struct Forgetful(Arc<RwLock<MemoryBackend>>);

impl Forgetful {
    fn new(context: &BackendContext) -> Self {
        Forgetful(Arc::new(RwLock::new(MemoryBackend::new(context.clone()))))
    }

    fn now(&self) -> MemoryBackend {
        self.0.read().expect("nobody panics in here").clone()
    }

    fn restart_empty(&self, context: &BackendContext) {
        *self.0.write().expect("nobody panics in here") = MemoryBackend::new(context.clone());
    }
}

#[async_trait]
impl LeaseBackend for Forgetful {
    fn profile(&self) -> &Profile {
        &MemoryBackend::PROFILE
    }
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.now().acquire(request).await
    }
    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.now().renew(renewals).await
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.now().release(request).await
    }
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.now().inspect(name).await
    }
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.now().waiter(request).await
    }
    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.admin = Some(self);
        facets.member = Some(self);
        facets
    }
    async fn close(&self) {}
}

#[async_trait]
impl Member for Forgetful {
    async fn highest_token(&self) -> Result<Option<Token>, BackendError> {
        self.now().highest_token().await
    }
    async fn raise_floor_while(
        &self,
        name: &LeaseName,
        token: Token,
        floor: Token,
    ) -> Result<bool, BackendError> {
        self.now().raise_floor_while(name, token, floor).await
    }
}

#[async_trait]
impl LeaseAdmin for Forgetful {
    async fn list(&self, prefix: &str, page: &leasehold_core::Page) -> Result<Vec<Inspection>, BackendError> {
        LeaseAdmin::list(&self.now(), prefix, page).await
    }
    async fn force_release(&self, request: &leasehold_core::ForceRelease) -> Result<Released, BackendError> {
        self.now().force_release(request).await
    }
    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        self.now().raise_floor(name, token).await
    }
    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        self.now().raise_epoch().await
    }
    async fn prepare(&self) -> Result<(), BackendError> {
        self.now().prepare().await
    }
    async fn probe(&self) -> Result<(), BackendError> {
        self.now().probe().await
    }
}

struct Cluster {
    stores: Vec<Forgetful>,
    context: BackendContext,
    clock: ManualClock,
    watchdog: Watchdog,
    ticks: tokio::task::JoinHandle<()>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.ticks.abort();
    }
}

impl Cluster {
    const TICK: Duration = Duration::from_millis(1);

    fn new(nodes: usize) -> Self {
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("threads");
        let (context, ticking) = (watchdog.context(), clock.clone());
        let ticks = tokio::spawn(async move {
            loop {
                tokio::time::sleep(Self::TICK).await;
                ticking.advance(Self::TICK);
            }
        });
        let stores = (0..nodes).map(|_| Forgetful::new(&context)).collect();
        Cluster { stores, context, clock, watchdog, ticks }
    }

    /// Until when a node keeps the name, as it sees it now.
    async fn left_at(&self, node: usize, name: &LeaseName) -> Option<Duration> {
        self.stores[node].inspect(name).await.expect("in memory").free_in
    }

    /// A client with a way of its own to each node.
    async fn client(&self) -> (Arc<QuorumBackend>, Vec<Faulty>) {
        let links: Vec<Faulty> = self
            .stores
            .iter()
            .map(|store| Faulty::new(Arc::new(store.clone()), self.context.clone()))
            .collect();
        let stores = links.iter().map(|link| Arc::new(link.clone()) as _).collect();
        let quorum = QuorumBackend::connect(stores, MAX_TTL, self.context.clone()).await;
        let quorum = quorum.expect("all nodes answer");
        (Arc::new(quorum), links)
    }

    fn request(&self, name: &str) -> AcquireRequest {
        let name = name.parse().expect("a legal name");
        AcquireRequest::new(name, OwnerId::random(), TTL, self.context.now())
    }

    async fn try_for(&self, quorum: &QuorumBackend, name: &str) -> Option<Grant> {
        match quorum.acquire(&self.request(name)).await.expect("a majority answers") {
            Attempt::Granted(grant) => Some(grant),
            Attempt::Held(_) => None,
        }
    }

    async fn release(&self, quorum: &QuorumBackend, grant: &Grant) {
        let request = ReleaseRequest::new(grant.claim(), self.context.now());
        assert!(matches!(quorum.release(&request).await, Ok(Released::Released)));
    }

    /// Takes, renews and releases a name, which keeps somebody else out meanwhile.
    async fn works(&self, quorum: &QuorumBackend, other: &QuorumBackend, name: &str) -> Token {
        let grant = self.try_for(quorum, name).await.expect("it is free");
        assert!(self.try_for(other, name).await.is_none(), "granted twice");
        let renewal = Renewal::new(grant.claim(), TTL, self.context.now());
        let renewed = quorum.renew(&[renewal]).await.pop().expect("one answer");
        assert!(matches!(renewed, Ok(RenewAnswer::Renewed { .. })), "{renewed:?}");
        let seen = quorum.inspect(&grant.name).await.expect("a majority answers");
        assert_eq!(seen.holder().map(|holder| &holder.fingerprint), Some(&grant.owner.fingerprint()));
        self.release(quorum, &grant).await;
        grant.token
    }
}

fn break_all(link: &Faulty, fate: Fate) {
    OPS.iter().for_each(|op| link.set(*op, fate));
}

/// Each node in turn, and each pair of neighbours, is down, silent or slow: nobody waits for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_minority_slows_nobody() {
    const SLOW: Duration = Duration::from_secs(20);
    let cluster = Cluster::new(5);
    let ((quorum, links), (other, _)) = (cluster.client().await, cluster.client().await);
    let mut last = None;
    for fate in [Fate::Refuse, Fate::DropRequest, Fate::LoseReply, Fate::LateReply(SLOW)] {
        for first in 0..links.len() {
            for broken in [vec![first], vec![first, (first + 1) % links.len()]] {
                broken.iter().for_each(|node| break_all(&links[*node], fate));
                let began = cluster.clock.now();
                let token = cluster.works(&quorum, &other, "job").await;
                let took = cluster.clock.now().since(began);
                assert!(took < SLOW / 10, "{fate:?} of {broken:?} cost {took:?}");
                assert!(Some(token) > last, "{token} after {last:?}");
                last = Some(token);
                broken.iter().for_each(|node| break_all(&links[*node], Fate::Pass));
                // Whoever is not waited for is told all the same.
                let name = "job".parse().expect("a legal name");
                for store in &cluster.stores {
                    while store.inspect(&name).await.expect("in memory").holder().is_some() {
                        assert!(
                            cluster.clock.now().since(began) < SLOW,
                            "left over after {fate:?} of {broken:?}"
                        );
                        tokio::task::yield_now().await;
                    }
                }
            }
        }
    }
}

/// Two nodes that are down and a near one answer first. The two far ones make the majority.
#[tokio::test]
async fn a_renewal_waits_for_the_nodes_that_it_needs() {
    let cluster = Cluster::new(5);
    let (quorum, links) = cluster.client().await;
    links[..2].iter().for_each(|link| break_all(link, Fate::Refuse));
    let grant = cluster.try_for(&quorum, "job").await.expect("three are free");
    links[3..].iter().for_each(|link| break_all(link, Fate::LateReply(Duration::from_millis(200))));
    let renewed = quorum.renew(&[Renewal::new(grant.claim(), TTL, cluster.context.now())]).await;
    assert!(matches!(renewed[..], [Ok(RenewAnswer::Renewed { .. })]), "{renewed:?}");
}

#[tokio::test]
async fn a_broken_majority_grants_nothing_and_says_which() {
    let cluster = Cluster::new(5);
    let (quorum, links) = cluster.client().await;
    links[1..4].iter().for_each(|link| break_all(link, Fate::Refuse));
    let error = quorum.acquire(&cluster.request("job")).await.expect_err("three of five are down");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(["node 2", "node 3", "node 4"].iter().all(|node| error.to_string().contains(node)), "{error}");
    links.iter().for_each(|link| break_all(link, Fate::Pass));
    let grant = cluster.try_for(&quorum, "job").await.expect("three are free");
    links[..3].iter().for_each(|link| break_all(link, Fate::Refuse));
    let renewal = Renewal::new(grant.claim(), TTL, cluster.context.now());
    let renewed = quorum.renew(&[renewal]).await.pop().expect("one answer");
    assert_eq!(renewed.expect_err("nobody knows").effect(), Effect::Unknown);
}

/// A holds three of five nodes, one of which forgets. Without the epoch B would get it and the two others.
#[tokio::test]
async fn a_node_that_has_lost_its_data_does_not_vote() {
    let cluster = Cluster::new(5);
    let ((a, links), (b, _)) = (cluster.client().await, cluster.client().await);
    links[3..].iter().for_each(|link| break_all(link, Fate::Refuse));
    let held = cluster.try_for(&a, "job").await.expect("three of five");
    cluster.stores[0].restart_empty(&cluster.context);
    let granted = cluster.stores[0].acquire(&cluster.request("job")).await;
    assert!(matches!(granted, Ok(Attempt::Granted(_))), "it would have voted: {granted:?}");
    cluster.stores[0].restart_empty(&cluster.context);
    for _ in 0..3 {
        assert!(cluster.try_for(&b, "job").await.is_none(), "granted twice");
    }
    cluster.release(&a, &held).await;
}

/// How long it takes until a quorum is granted a name that it needs node 1 for; none when `limit` passes before.
async fn granted_within(
    cluster: &Cluster,
    quorum: &QuorumBackend,
    limit: Duration,
) -> Option<(Duration, Grant)> {
    let (began, mut request) = (cluster.clock.now(), cluster.request("job"));
    loop {
        request.sent_at = cluster.clock.now();
        if let Ok(Attempt::Granted(grant)) = quorum.acquire(&request).await {
            return Some((cluster.clock.now().since(began), grant));
        }
        if cluster.clock.now().since(began) >= limit {
            return None;
        }
        cluster.clock.advance(Duration::from_secs(1));
    }
}

/// Node 1 votes again when everything is over that it has forgotten, and not before; then above all that the others store,
/// whatever its clock says.
#[tokio::test]
async fn a_node_that_forgot_votes_again_in_time_and_above_the_others() {
    let cluster = Cluster::new(3);
    let ((a, links), (b, _)) = (cluster.client().await, cluster.client().await);
    let ahead = cluster.works(&a, &b, "job").await.get() + 1_000_000_000_000;
    a.raise_floor(None, Token::new(ahead).expect("legal")).await.expect("a majority answers");
    let before = cluster.works(&a, &b, "job").await;
    cluster.stores[0].restart_empty(&cluster.context);
    let Ok(Attempt::Granted(fresh)) = cluster.stores[0].acquire(&cluster.request("other")).await else {
        panic!("it is empty")
    };
    assert!(fresh.token.native() < before.native(), "it would be above the others anyway");
    links[2].set(Op::Acquire, Fate::Refuse);
    let (took, next) = granted_within(&cluster, &a, MAX_TTL * 3).await.expect("node 1 votes again");
    assert!(took >= MAX_TTL, "after {took:?} somebody may still rely on its vote");
    assert!(next.token > before, "{} after {before}", next.token);
    cluster.release(&a, &next).await;
}

/// What a node remembers counts from its last loss. Without a majority of others that remember, nobody can tell what it has
/// forgotten: it stays out.
#[tokio::test]
async fn a_node_that_forgets_again_waits_again_and_needs_the_others() {
    let cluster = Cluster::new(3);
    let (a, links) = cluster.client().await;
    links[2].set(Op::Acquire, Fate::Refuse);
    cluster.stores[0].restart_empty(&cluster.context);
    assert!(granted_within(&cluster, &a, MAX_TTL * 2 / 3).await.is_none());
    cluster.stores[0].restart_empty(&cluster.context);
    let (took, grant) = granted_within(&cluster, &a, MAX_TTL * 3).await.expect("node 1 votes again");
    assert!(took >= MAX_TTL, "{took:?} after it forgot again");
    cluster.release(&a, &grant).await;

    cluster.stores[0].restart_empty(&cluster.context);
    cluster.stores[2].restart_empty(&cluster.context);
    assert!(granted_within(&cluster, &a, MAX_TTL * 3).await.is_none(), "one of three remembers");
    // An operator knows that everything is over.
    while cluster.stores[0].raise_epoch().await.expect("in memory") < 2 {}
    assert!(granted_within(&cluster, &a, MAX_TTL * 3).await.is_some());
}

/// Whoever raises a floor or the epoch of a quorum makes no node vote that has lost its data, however often.
#[tokio::test]
async fn raising_floors_admits_nobody() {
    let cluster = Cluster::new(3);
    let (a, _) = cluster.client().await;
    cluster.stores[0].restart_empty(&cluster.context);
    let epoch = a.raise_epoch().await.expect("two of three remember");
    assert_eq!(a.raise_epoch().await.expect("two of three remember"), epoch + 1);
    a.raise_floor(None, Token::from_parts(epoch + 7, 1).expect("legal")).await.expect("two of three");
    for (node, store) in cluster.stores.iter().enumerate() {
        let highest = store.highest_token().await.expect("in memory").map_or(0, Token::epoch);
        assert_eq!(highest, if node == 0 { 0 } else { epoch + 7 }, "node {}", node + 1);
    }
}

/// A node that was down when the name was granted is taken by a renewal, so that another one may fail after that.
#[tokio::test]
async fn a_renewal_takes_nodes_that_are_free() {
    let cluster = Cluster::new(3);
    let ((a, links), (b, _)) = (cluster.client().await, cluster.client().await);
    break_all(&links[0], Fate::Refuse);
    let grant = cluster.try_for(&a, "job").await.expect("two of three");
    break_all(&links[0], Fate::Pass);
    assert_eq!(cluster.left_at(0, &grant.name).await, None);
    let renew = || async {
        let renewal = Renewal::new(grant.claim(), TTL, cluster.context.now());
        a.renew(&[renewal]).await.pop().expect("one answer").expect("a majority answers")
    };
    assert!(matches!(renew().await, RenewAnswer::Renewed { .. }));
    while cluster.left_at(0, &grant.name).await.is_none() {
        tokio::task::yield_now().await;
    }
    cluster.stores[1].now().lose_record(&grant.name);
    break_all(&links[1], Fate::Refuse);
    assert!(matches!(renew().await, RenewAnswer::Renewed { .. }), "nodes 1 and 3 hold it");
    assert!(cluster.try_for(&b, "job").await.is_none(), "granted twice");
}

/// A renewal with a short ttl is held up on its way to a node, and the next one with a long ttl overtakes it. When it
/// arrives it cuts the long one: the holder must not count on that node for longer.
#[tokio::test]
async fn a_renewal_that_was_overtaken_shortens_no_belief() {
    const SHORT: Duration = Duration::from_secs(5);
    let cluster = Cluster::new(3);
    let ((a, links), (b, _)) = (cluster.client().await, cluster.client().await);
    let mut request = cluster.request("job");
    request.store_ttl = SHORT;
    let Ok(Attempt::Granted(grant)) = a.acquire(&request).await else { panic!("it is free") };
    for node in 0..3 {
        while cluster.left_at(node, &grant.name).await.is_none() {
            tokio::task::yield_now().await;
        }
    }
    let renew = async |ttl| {
        let renewal = Renewal::new(grant.claim(), ttl, cluster.context.now());
        match a.renew(&[renewal]).await.pop().expect("one answer").expect("a majority answers") {
            RenewAnswer::Renewed { anchor, ttl, .. } => anchor + ttl,
            lost => panic!("{lost:?}"),
        }
    };
    links[2].set_times(Op::Renew, Fate::HoldRequest, 1);
    renew(SHORT).await;
    links[1].set(Op::Renew, Fate::Refuse);
    let until = renew(TTL).await;
    assert!(cluster.left_at(2, &grant.name).await > Some(SHORT), "the long one arrived first");
    links[2].open();
    while cluster.left_at(2, &grant.name).await > Some(SHORT) {
        tokio::task::yield_now().await;
    }
    cluster.clock.advance(SHORT);
    assert!(cluster.try_for(&b, "job").await.is_some(), "nodes 2 and 3 are free: the danger was there");
    assert!(cluster.clock.now() >= until, "two holders");
}

/// Somebody who holds a name asks for it again, and a majority does not answer: what it holds stays.
#[tokio::test]
async fn asking_again_in_vain_gives_nothing_away() {
    let cluster = Cluster::new(3);
    let ((a, links), (b, _)) = (cluster.client().await, cluster.client().await);
    let mut request = cluster.request("job");
    assert!(matches!(a.acquire(&request).await, Ok(Attempt::Granted(_))));
    while cluster.left_at(2, &request.name).await.is_none() {
        tokio::task::yield_now().await;
    }
    links[1..].iter().for_each(|link| link.set(Op::Acquire, Fate::DropRequest));
    (request.store_ttl, request.sent_at) = (Duration::from_millis(50), cluster.context.now());
    let error = a.acquire(&request).await.expect_err("one of three answers");
    assert_eq!(error.effect(), Effect::Unknown, "{error}");
    // What might be sent now is sent by the same thread, in order.
    let sent = cluster.context.io().spawn(async { tokio::task::yield_now().await });
    sent.await.expect("it goes on");
    assert!(cluster.try_for(&b, "job").await.is_none(), "granted twice");
}

/// A node that has lost its data was asked, and could not be told that it does not count: what it keeps for the holder is no
/// vote at the next renewal either.
#[tokio::test]
async fn a_node_that_forgot_renews_nothing() {
    let cluster = Cluster::new(3);
    let (a, links) = cluster.client().await;
    cluster.stores[0].restart_empty(&cluster.context);
    links[0].set(Op::Release, Fate::DropRequest);
    let grant = cluster.try_for(&a, "job").await.expect("two of three remember");
    while cluster.left_at(0, &grant.name).await.is_none() || links[0].count(Op::Release) == 0 {
        tokio::task::yield_now().await;
    }
    links[1].set(Op::Renew, Fate::Refuse);
    let renewal = Renewal::new(grant.claim(), TTL, cluster.context.now());
    let renewed = a.renew(&[renewal]).await.pop().expect("one answer");
    assert_eq!(renewed.expect_err("one of two that count").effect(), Effect::Unknown);
}

/// Nobody waits for time to pass because somebody else joins as well.
#[tokio::test]
async fn clients_join_while_time_stands() {
    let cluster = Cluster::new(5);
    cluster.ticks.abort();
    for _ in 0..50 {
        cluster.client().await;
    }
}

/// Many want one name over links of different speed: one is inside at a time, and tokens rise.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contenders_on_slow_links_are_inside_one_by_one() {
    const CLIENTS: usize = 4;
    const TURNS: usize = 12;
    let cluster = Cluster::new(5);
    let (inside, highest) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicU64::new(0)));
    let mut tasks = Vec::new();
    for client in 0..CLIENTS {
        let (quorum, links) = cluster.client().await;
        for (node, link) in links.iter().enumerate() {
            // Everybody has another order of nodes.
            let delay = Duration::from_millis(((node + client) % links.len()) as u64);
            OPS.iter().for_each(|op| link.set(*op, Fate::LateReply(delay)));
        }
        let client = LeaseClient::with_backend(quorum, &cluster.watchdog);
        let (inside, highest) = (Arc::clone(&inside), Arc::clone(&highest));
        tasks.push(tokio::spawn(async move {
            let name = "job".parse().expect("a legal name");
            let settings = Settings::new().ttl(Duration::from_secs(20));
            for _ in 0..TURNS {
                let wait = Wait::AtMost(Duration::from_secs(60));
                let lease = client.acquire(&name, &settings, wait).await.expect("its turn comes");
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two are inside");
                let before = highest.swap(lease.token().get(), Ordering::SeqCst);
                assert!(before < lease.token().get(), "{} after {before}", lease.token());
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
                lease.release().await.expect("a majority answers");
            }
        }));
    }
    for task in tasks {
        task.await.expect("no violation");
    }
}

#[tokio::test]
async fn what_cannot_vote_is_refused() {
    let cluster = Cluster::new(0);
    let context = &cluster.context;
    let store = || MemoryBackend::new(context.clone());
    let join = |stores: Vec<MemoryBackend>| {
        let stores = stores.into_iter().map(|store| Arc::new(store) as _).collect();
        QuorumBackend::connect(stores, MAX_TTL, context.clone())
    };
    let refused = |joined: Result<QuorumBackend, BackendError>| {
        let error = joined.expect_err("refused");
        assert_eq!(error.effect(), Effect::None, "{error}");
        println!("{error}");
        error.kind()
    };
    assert_eq!(refused(join(vec![store(), store()]).await), ErrorKind::ConfigInvalid);
    // Over two connections, so that only the store itself can tell.
    let twice = store();
    let again = twice.shared_with(context.clone());
    assert_eq!(refused(join(vec![store(), twice, again]).await), ErrorKind::ConfigInvalid);
    let mut native = MemoryBackend::PROFILE;
    native.token = TokenSource::Native;
    let native = MemoryBackend::declaring(native, context.clone());
    assert_eq!(refused(join(vec![store(), store(), native]).await), ErrorKind::Unsupported);

    // Two of three have forgotten: who holds what is not known any more.
    let member = store();
    member.raise_epoch().await.expect("in memory");
    assert_eq!(refused(join(vec![member, store(), store()]).await), ErrorKind::Unavailable);
    assert!(join(vec![store(), store(), store(), store()]).await.is_ok(), "an even number is allowed");
}

/// Two nodes grant, two refuse, and the fifth is silent.
#[tokio::test]
async fn a_split_vote_does_not_wait_for_a_silent_node() {
    let cluster = Cluster::new(5);
    let (quorum, links) = cluster.client().await;
    let rival = cluster.request("job");
    for store in &cluster.stores[..2] {
        assert!(matches!(store.acquire(&rival).await, Ok(Attempt::Granted(_))));
    }
    links[4].set(Op::Acquire, Fate::DropRequest);
    let began = cluster.clock.now();
    assert!(cluster.try_for(&quorum, "job").await.is_none());
    assert!(cluster.clock.now().since(began) < TTL / 2);
}

/// The only client is a daily job that ends at once.
#[tokio::test]
async fn rare_and_short_clients_readmit_a_node() {
    let cluster = Cluster::new(3);
    cluster.client().await;
    cluster.stores[0].restart_empty(&cluster.context);
    for epoch_after in [0, 1] {
        let (job, _) = cluster.client().await;
        cluster.try_for(&job, "job").await.expect("two of three");
        job.close().await;
        let highest = cluster.stores[0].highest_token().await.expect("in memory");
        assert_eq!(highest.map_or(0, Token::epoch), epoch_after);
        cluster.clock.advance(Duration::from_secs(24 * 3600));
    }
}

/// A renewal that meets its own release finds the lease over. Its clean-up must not overtake the release, which would report
/// a loss, and keep no name taken.
#[tokio::test]
async fn a_renewal_beside_its_release_releases_nothing() {
    let cluster = Cluster::new(3);
    let (quorum, links) = cluster.client().await;
    let grant = cluster.try_for(&quorum, "job").await.expect("it is free");
    for (node, link) in links.iter().enumerate() {
        let has_voted = async || cluster.left_at(node, &grant.name).await.filter(|_| link.is_idle());
        until("the node has voted", TTL, has_voted).await;
    }
    let before: Vec<usize> = links.iter().map(|link| link.count(Op::Release)).collect();
    let is_held_up = || links.iter().zip(&before).all(|(link, before)| link.count(Op::Release) > *before);
    links.iter().for_each(|link| link.set_times(Op::Release, Fate::HoldRequest, 1));
    let mut request = ReleaseRequest::new(grant.claim(), cluster.context.now());
    request.keep_for = TTL;
    let renewing = async {
        until("the release waits at every node", TTL, async || is_held_up().then_some(())).await;
        let renewed = quorum.renew(&[Renewal::new(grant.claim(), TTL, cluster.context.now())]).await;
        // Nothing tells of a call that is not made. One that is takes microseconds.
        tokio::time::sleep(Duration::from_millis(100)).await;
        links.iter().for_each(Faulty::open);
        renewed
    };
    let (released, renewed) = tokio::join!(quorum.release(&request), renewing);
    assert!(matches!(renewed[..], [Ok(RenewAnswer::Lost(_))]), "the danger: {renewed:?}");
    assert!(matches!(released, Ok(Released::Released)), "{released:?}");
    assert!(cluster.try_for(&quorum, "job").await.is_none(), "the name was to stay taken");
}

/// A migration seals its source, writes its record there, and may reopen it. A coordinator can die between two nodes.
#[tokio::test]
async fn a_sealed_quorum_grants_nothing_and_keeps_its_values_writable() {
    let cluster = Cluster::new(0);
    let stores = [(); 3].map(|()| MemoryBackend::new(cluster.context.clone()));
    let connect = async || {
        let stores = stores.iter().map(|store| Arc::new(store.shared_with(cluster.context.clone())) as _);
        QuorumBackend::connect(stores.collect(), MAX_TTL, cluster.context.clone())
            .await
            .expect("all nodes answer")
    };
    let (quorum, name) = (connect().await, "record".parse::<LeaseName>().expect("legal"));
    let write = async |quorum: &QuorumBackend, value: &[u8]| {
        assert_eq!(quorum.put(&name, "k", value, Token::FIRST).await.expect("written"), Fenced::Accepted);
        assert_eq!(quorum.get(&name, "k").await.expect("read").expect("there").value, value);
    };
    let held = cluster.try_for(&quorum, "held").await.expect("it is free");
    let seal = Token::from_parts(2, Token::NATIVE_MAX).expect("legal");
    write(&quorum, b"open").await;

    stores[0].raise_floor(None, seal).await.expect("in memory");
    write(&quorum, b"one node is sealed").await;

    quorum.raise_floor(None, seal).await.expect("sealed");
    let late = connect().await;
    let refused = late.acquire(&cluster.request("job")).await.expect_err("sealed");
    assert_eq!(refused.kind(), ErrorKind::TokenRegression, "{refused}");
    assert_eq!(late.epoch().await.expect("read"), 2);
    assert_eq!(
        late.inspect(&held.name).await.expect("read").holder().map(|holder| holder.token),
        Some(held.token)
    );
    let renewed = quorum.renew(&[Renewal::new(held.claim(), TTL, cluster.context.now())]).await;
    assert!(matches!(renewed[..], [Ok(RenewAnswer::Renewed { .. })]), "{renewed:?}");
    write(&late, b"sealed").await;

    late.raise_floor(None, Token::from_parts(3, 0).expect("legal")).await.expect("reopened");
    assert_eq!(cluster.try_for(&quorum, "job").await.expect("it is free").token.epoch(), 3);
    write(&quorum, b"reopened").await;
}
