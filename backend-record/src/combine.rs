//! Exchanges that wait for a connection share the next one's request.
//!
//! Each waits for a turn by its own priority, and the one that gets it takes others of its kind along. Nothing waits for company,
//! but only a few shared requests are under way at a time, so that each carries many. `DESIGN.md` has the rules.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::future::{Either, maybe_done, select};
use leasehold_backend_common::call::Call;
use leasehold_backend_common::turns::{Priority, Turns};
use leasehold_core::{BackendContext, BootTime, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::StoreError;
use crate::exchange::{self, Answer, Exchange, Proof};
use crate::format::{Data, META, Values};
use crate::options::Options;
use crate::pool::{self, Connection, Does, Lane, Pool, StartedAt};
use crate::store::Swap;

/// The records of one combined write, together. A larger one would slow the others down.
const BYTES_MAX: usize = 64 << 10;
const REFUSED_MAX: usize = 256;
/// Each kind gets this part of the connections. With all of them, most requests would carry one call, and cost the server as much.
const CONNECTION_PARTS: usize = 5;

/// `None` if the exchange was not applied, and has to be sent by itself.
type Outcome = Option<Result<Answer, StoreError>>;
/// Releases first, then by the age of the call, then by arrival.
type Place = (bool, BootTime, u64);

/// Only exchanges of one kind share a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Read(Proof),
    Create,
    Replace,
}

struct Waiting {
    exchange: Arc<Exchange>,
    /// That of the request in which it is sent.
    started_at: Arc<OnceLock<StartedAt>>,
    caller: oneshot::Sender<Outcome>,
    /// Dropping it ends the wait for a turn.
    wants_turn: oneshot::Sender<()>,
}

#[derive(Default)]
struct State {
    waiting: BTreeMap<Place, Waiting>,
    arrivals: u64,
    /// The right to lead a request, by its kind and by whether a release leads it.
    leads: HashMap<(Kind, bool), Arc<Turns>>,
    /// The [subjects](Exchange::subject) that the store refused last time. A locked row then holds up others only once.
    refused: HashSet<(bool, String)>,
}

pub(crate) struct Combiner {
    pool: Arc<Pool>,
    context: BackendContext,
    calls_max: usize,
    keys_max: usize,
    connections: usize,
    /// The exchanges of calls that wait or are being sent.
    under_way: AtomicUsize,
    state: Mutex<State>,
}

/// Counts an exchange until it is dropped.
pub(crate) struct UnderWay<'a>(&'a Combiner);

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Withdraws an exchange when it is dropped, unless that has been sent.
struct Queued<'a>(&'a Combiner, Place);

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.withdraw(self.1);
    }
}

impl Exchange {
    fn kind(&self) -> Kind {
        match &self.swap {
            None => Kind::Read(self.proof),
            Some(Swap { expected: None, .. }) => Kind::Create,
            Some(_) => Kind::Replace,
        }
    }

    fn bytes(&self) -> usize {
        self.swap.as_ref().map_or(0, |swap| swap.body.bytes.len())
    }

    /// Whether it writes, and its first key.
    fn subject(&self) -> (bool, String) {
        let key = self.swap.as_ref().map(|swap| &swap.key).or(self.keys.first());
        (self.swap.is_some(), key.cloned().unwrap_or_default())
    }

    /// Its keys without a final `meta`.
    fn own_keys(&self) -> &[String] {
        self.keys.split_last().filter(|(last, _)| *last == META).map_or(&self.keys, |(_, rest)| rest)
    }

    /// The size of fenced values is not known before they are read.
    fn is_small(&self) -> bool {
        match self.kind() {
            Kind::Read(Proof::Durable) => false,
            Kind::Read(_) => !self.keys.iter().any(|key| key.starts_with(Values::PREFIX)),
            Kind::Create | Kind::Replace => self.bytes() <= BYTES_MAX / 4,
        }
    }
}

impl Combiner {
    pub(crate) fn new(pool: &Arc<Pool>, context: &BackendContext, options: &Options) -> Arc<Self> {
        Arc::new(Combiner {
            pool: Arc::clone(pool),
            context: context.clone(),
            calls_max: options.calls_per_request,
            keys_max: options.keys_per_read,
            connections: options.connections,
            under_way: AtomicUsize::new(0),
            state: Mutex::default(),
        })
    }

    /// Counts an exchange, unless it can never share a request. Renewals have their own connections and batches.
    pub(crate) fn begin(&self, priority: Priority) -> Option<UnderWay<'_>> {
        (self.calls_max > 1 && Lane::of(priority) == Lane::Calls).then(|| {
            self.under_way.fetch_add(1, Ordering::Relaxed);
            UnderWay(self)
        })
    }

    /// Whether `exchange`, which has [begun](Combiner::begin), cannot have a connection of its own, and may share one.
    pub(crate) fn takes(&self, exchange: &Exchange, does: Does) -> bool {
        (self.under_way.load(Ordering::Relaxed) > self.connections || self.pool.is_busy(does))
            && exchange.is_small()
            && !self.state.lock().refused.contains(&exchange.subject())
    }

    /// Notes how an exchange has ended.
    pub(crate) fn note(&self, exchange: &Exchange, result: &Result<Answer, StoreError>) {
        if self.calls_max == 1 {
            return;
        }
        let refused = &mut self.state.lock().refused;
        match result {
            Ok(_) if !refused.is_empty() => drop(refused.remove(&exchange.subject())),
            Err(error) if error.may_concern_one_record() => {
                if refused.len() >= REFUSED_MAX {
                    refused.clear();
                }
                refused.insert(exchange.subject());
            }
            _ => {}
        }
    }

    /// As [`Pool::send`], but in whichever request of its kind is sent first.
    pub(crate) async fn send(
        self: &Arc<Self>,
        exchange: &Arc<Exchange>,
        priority: Priority,
        began: BootTime,
        does: Does,
    ) -> Outcome {
        let ((caller, mut outcome), (wants_turn, left)) = (oneshot::channel(), oneshot::channel());
        let started_at = Arc::new(OnceLock::new());
        let waiting = Waiting {
            exchange: Arc::clone(exchange),
            started_at: Arc::clone(&started_at),
            caller,
            wants_turn,
        };
        let (place, leads) = {
            let mut state = self.state.lock();
            state.arrivals += 1;
            let place = (priority != Priority::Release, began, state.arrivals);
            state.waiting.insert(place, waiting);
            let new = || Turns::new(self.connections.div_ceil(CONNECTION_PARTS));
            (
                place,
                Arc::clone(
                    state.leads.entry((exchange.kind(), priority == Priority::Release)).or_insert_with(new),
                ),
            )
        };
        let (_queued, combiner) = (Queued(self, place), Arc::clone(self));
        self.context.io().spawn(async move {
            let turn = Box::pin(async {
                let lead = leads.take(priority, began).await?;
                Some((lead, Arc::clone(&combiner.pool).turn(priority, began, does).await?))
            });
            let Either::Right((turn, _)) = select(left, turn).await else { return };
            match turn {
                Some(_turn) => combiner.lead(place).await,
                None => {
                    combiner.withdraw(place).into_iter().for_each(|it| it.answer(Some(Err(pool::closed()))))
                }
            }
        });
        let mut outcome = pin!(maybe_done(poll_fn(|cx| {
            self.context
                .restart_timeouts(started_at.get().and_then(|at| *at.lock()).unwrap_or(BootTime::ZERO));
            Pin::new(&mut outcome).poll(cx)
        })));
        let queued = Call::new(self.pool.pace(Lane::Calls)).queue(priority, outcome.as_mut()).await;
        if let Err(unserved) = queued
            && self.withdraw(place).is_some()
        {
            return Some(Err(StoreError::unserved(unserved)));
        }
        outcome.as_mut().await;
        let outcome =
            outcome.take_output().and_then(Result::ok).unwrap_or_else(|| Some(Err(pool::stopped())));
        if !matches!(outcome, Some(Err(_))) {
            self.context.restart_timeouts(self.context.now());
        }
        outcome
    }

    /// `None` if it has been sent.
    fn withdraw(&self, place: Place) -> Option<Waiting> {
        self.state.lock().waiting.remove(&place)
    }

    /// The exchange at `place`, unless it has left, and those that fit into its request.
    fn gather(&self, place: Place) -> Vec<Waiting> {
        let waiting = &mut self.state.lock().waiting;
        let Some(first) = waiting.remove(&place) else { return Vec::new() };
        let (kind, mut bytes) = (first.exchange.kind(), first.exchange.bytes());
        // One more is `meta`.
        let mut keys = first.exchange.own_keys().len() + 1;
        let mut written: HashSet<String> = first.exchange.swap.iter().map(|swap| swap.key.clone()).collect();
        let others = waiting.extract_if(.., |_, Waiting { exchange, .. }| {
            let more = (keys + exchange.own_keys().len(), bytes + exchange.bytes());
            let fits = exchange.kind() == kind
                && more.0 <= self.keys_max
                && more.1 <= BYTES_MAX
                && exchange.swap.as_ref().is_none_or(|swap| written.insert(swap.key.clone()));
            if fits {
                (keys, bytes) = more;
            }
            fits
        });
        [first].into_iter().chain(others.take(self.calls_max - 1).map(|(_, other)| other)).collect()
    }

    /// Sends a request in the turn of the exchange at `place`. It runs to its end even if all of its callers leave.
    async fn lead(&self, place: Place) {
        let (started_at, mut exchanges, mut callers) = (StartedAt::default(), Vec::new(), Vec::new());
        for one in self.gather(place) {
            drop(one.wants_turn);
            one.started_at.get_or_init(|| Arc::clone(&started_at));
            exchanges.push(one.exchange);
            callers.push(one.caller);
        }
        let Some(first) = exchanges.first() else { return };
        let does = if first.swap.is_some() { Does::Write } else { Does::Read };
        let (exchanges, clock) = (Arc::<[_]>::from(exchanges), Arc::clone(self.context.clock()));
        let sending = self.pool.send_in_turn(does, started_at, move |store| {
            let (exchanges, sent) = (Arc::clone(&exchanges), clock.now());
            Box::pin(async move { send_together(&exchanges, store, sent).await })
        });
        let outcomes: Vec<Outcome> = match sending.await {
            Ok(answers) => answers.into_iter().map(Some).collect(),
            Err(error) if error.may_concern_one_record() && callers.len() > 1 => {
                callers.iter().map(|_| None).collect()
            }
            Err(error) => callers.iter().map(|_| Some(Err(error.clone()))).collect(),
        };
        callers.into_iter().zip(outcomes).for_each(|(caller, outcome)| drop(caller.send(outcome)));
    }
}

impl Waiting {
    fn answer(self, outcome: Outcome) {
        drop(self.caller.send(outcome));
    }
}

/// Returns one result for each of `exchanges`, which are of one kind.
async fn send_together(
    exchanges: &[Arc<Exchange>],
    store: &mut Connection,
    sent: BootTime,
) -> Result<Vec<Result<Answer, StoreError>>, StoreError> {
    if let [alone] = exchanges {
        return Ok(vec![Ok(alone.send(store, sent).await?)]);
    }
    // Each exchange keeps the order of its keys, and `meta` follows them all.
    let reads_meta = |exchange: &Arc<Exchange>| exchange.own_keys().len() < exchange.keys.len();
    let mut keys: Vec<String> = exchanges.iter().flat_map(|it| it.own_keys()).cloned().collect();
    keys.extend(exchanges.iter().any(reads_meta).then(|| META.to_owned()));
    let swaps: Vec<Swap> = exchanges.iter().filter_map(|it| it.swap.clone()).collect();
    let (written, mut readings) = match swaps.is_empty() {
        true => (Vec::new(), exchange::read(store, &keys, exchanges[0].proof).await?),
        false => store.write_many(&swaps, &keys).await?,
    };
    if written.len() != swaps.len() {
        return Err(StoreError::unknown(ErrorKind::Other, "the store did not return one result per write"));
    }
    if readings.len() != keys.len() {
        readings.clear();
    }
    let (meta, mut written, mut readings) =
        (readings.last().cloned(), written.into_iter(), readings.into_iter());
    let answers = exchanges.iter().map(|exchange| {
        let own = readings.by_ref().take(exchange.own_keys().len());
        let readings = own.chain(meta.iter().filter(|_| reads_meta(exchange)).cloned()).collect();
        Ok(Answer { sent, written: written.next().transpose()?, readings })
    });
    Ok(answers.collect())
}
