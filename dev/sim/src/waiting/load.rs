//! The third phase of a few runs: sustained traffic beside a distant client, or a burst in one client.
//!
//! It follows the other phases and has a generator and a history of its own, so it changes nothing in them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fastrand::Rng;

use super::Run;
use super::check::{self, Checked, Violation, ensure};
use super::history::{End, Kind, Recorder, Seconds};
use super::plan::{Modes, pick};
use super::work::{Step, spawn_steps};
use crate::cluster::Cluster;
use crate::counts::Counts;
use crate::plan::{MS, SECOND};

/// Of so many seeds, one has traffic and one a burst. Each costs as much as dozens of other runs.
const EVERY: u64 = 199;
/// Of the distant client, in each direction. The others write several times within its round trip.
const LATENCY: u64 = 20 * MS;
/// For the distant client's acquire, and again for its release.
const SERVED_WITHIN: u64 = 6 * SECOND;
/// The traffic ends then, even if the distant client has not finished.
const TRAFFIC_MAX: u64 = 40 * SECOND;
const PHASE_MAX: u64 = 120 * SECOND;

/// What a seed of `waiting` or `waiting-records` adds after its quiet phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// Near clients take a lock without a break, while a distant one acquires, renews and releases it.
    Traffic,
    /// Dozens of tasks of one client want a read lock or a permit at once.
    Burst,
}

impl Load {
    /// The load of this seed, if it has one.
    pub fn of(seed: u64) -> Option<Self> {
        match seed % EVERY {
            150 => Some(Load::Traffic),
            151 => Some(Load::Burst),
            _ => None,
        }
    }
}

impl Run {
    pub(super) fn load(&mut self, load: Load, seed: u64) -> Checked {
        let mut rng = Rng::with_seed(seed.rotate_left(32));
        self.recorder = Recorder::new(&self.cluster.time);
        (0..self.workload.hosts.len()).for_each(|number| self.cluster.net.set_latency(number, 0));
        match load {
            Load::Traffic => self.traffic(&mut rng),
            Load::Burst => self.burst(&mut rng),
        }?;
        self.finish(self.bounds.recovery)
    }

    fn spawn(&mut self, number: usize, steps: impl Iterator<Item = Step> + Send + 'static) {
        spawn_steps(self.cluster.process(number), number, &self.workload, &self.recorder, steps);
    }

    /// Runs until all tasks have finished. Each of their calls must succeed.
    fn serve_all(&mut self) -> Checked {
        let is_done = self.cluster.run_until(self.cluster.time.get() + PHASE_MAX, None, Cluster::is_done);
        let history = self.recorder.lock();
        check::safety(&history)?;
        if !is_done {
            return Err(check::never_served(&history, &self.bounds));
        }
        for request in &history.requests {
            ensure!(request.end == End::Done, request.ended, "load: {request} ended as {:?}", request.end);
        }
        Ok(())
    }

    fn traffic(&mut self, rng: &mut Rng) -> Checked {
        use Kind::{Permit, Reader, Writer};
        // The distant client's kind comes first. Without a queue, only a lock that has room for it must serve it.
        let mixes: &[&'static [Kind]] = match (self.workload.modes, self.bounds.is_fifo) {
            (Modes::Mixed, _) => &[&[Writer]],
            (_, false) => &[&[Reader], &[Reader], &[Permit]],
            (_, true) => &[&[Reader], &[Reader], &[Reader, Reader, Reader, Writer], &[Permit], &[Writer]],
        };
        let (kinds, near) = (pick(rng, mixes), rng.usize(1..self.workload.hosts.len().min(4)));
        let limit = if self.bounds.is_fifo { 2 } else { near as u32 + 1 };
        let (is_over, end) = (Arc::new(AtomicBool::new(false)), self.cluster.time.get() + TRAFFIC_MAX);
        for number in 1..=near {
            let (is_over, time, mut rng) = (Arc::clone(&is_over), self.cluster.time.clone(), rng.fork());
            let next = move || {
                let (pause, work) = (rng.u64(..8 * MS) * near as u64, rng.u64(MS..10 * MS));
                let step = Step { pause, kind: pick(&mut rng, kinds), limit, permits: 1, work };
                (!is_over.load(Ordering::Relaxed) && time.get() < end).then_some(step)
            };
            self.spawn(number, std::iter::from_fn(next));
        }
        let work = self.workload.ttls[0] * 9 / 8;
        self.cluster.net.set_latency(0, LATENCY);
        self.spawn(0, [Step { pause: 200 * MS, kind: kinds[0], limit, permits: 1, work }].into_iter());
        self.cluster.run_until(end, None, |cluster| cluster.process(0).is_done());
        is_over.store(true, Ordering::Relaxed);
        self.serve_all()?;

        Counts::add("checked: distant client beside traffic");
        for request in self.recorder.lock().requests.iter().filter(|request| request.process == 0) {
            let took =
                (request.served - request.began).max((request.ended - request.served).saturating_sub(work));
            ensure!(
                took <= SERVED_WITHIN,
                request.ended,
                "traffic: a call of {request} took {} s",
                Seconds(took)
            );
        }
        Ok(())
    }

    /// Four times the tasks may take twice the requests each, which a quadratic cost exceeds.
    fn burst(&mut self, rng: &mut Rng) -> Checked {
        let (kind, is_blocked, tasks) =
            (pick(rng, &[Kind::Reader, Kind::Permit]), rng.bool(), rng.u64(12..=20));
        let kind = if self.workload.modes == Modes::Mixed { Kind::Permit } else { kind };
        let step = Step { pause: 200 * MS, kind, limit: rng.u32(2..=4), permits: 1, work: 5 * MS };
        let mut requests_of = |tasks: u64| {
            let before = self.cluster.net.requests();
            if is_blocked {
                let kind = if kind == Kind::Reader { Kind::Writer } else { kind };
                self.spawn(
                    1,
                    [Step { pause: 0, kind, permits: step.limit, work: SECOND, ..step }].into_iter(),
                );
            }
            (0..tasks).for_each(|_| self.spawn(0, [step].into_iter()));
            self.serve_all().map(|()| self.cluster.net.requests() - before)
        };
        let (few, many) = (requests_of(tasks)?, requests_of(tasks * 4)?);
        Counts::add("checked: burst");
        ensure!(
            many <= few * 8,
            self.cluster.time.get(),
            "burst: {tasks} tasks took {few} requests for a {}, and four times as many took {many}",
            kind.word()
        );
        Ok(())
    }
}
