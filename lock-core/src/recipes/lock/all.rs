//! Several names at once. Every client takes them in sorted order, so no two can deadlock.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{Either, join_all, select, select_all};

use super::{Error, InvalidLock, Lock, Options, shared};
use crate::engine::acquire::Role;
use crate::engine::{scope, unwind};
use crate::{Lease, LeaseClient, LeaseName, LeaseOver, NameError, Settings, Token, Wait};

/// Locks on several names that are not acquired yet. See [`LeaseClient::lock_all`].
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until `run` or `acquire` is awaited"]
pub struct LockAll {
    /// Each with whether it is a read lock.
    names: Vec<(Result<LeaseName, NameError>, bool)>,
    options: Options,
}

/// The leases of a [`LockAll`], sorted by name. Each token orders the holders of its own name.
#[derive(Debug)]
#[must_use = "the leases are released when they are dropped"]
pub struct Leases(Vec<Lease>);

impl LeaseClient {
    /// Exclusive locks on all of `names`, or on none. The names that sort first are held while the call waits for the
    /// others, and `max_hold` starts when it has them all.
    pub fn lock_all(&self, names: impl IntoIterator<Item: AsRef<str>>) -> LockAll {
        LockAll {
            names: names.into_iter().map(|name| (LeaseName::new(name), false)).collect(),
            options: Options::new(self),
        }
    }
}

impl LockAll {
    option_methods!();

    /// Adds [read locks](Lock::shared) on `names` to the set.
    pub fn shared(mut self, names: impl IntoIterator<Item: AsRef<str>>) -> Self {
        self.names.extend(names.into_iter().map(|name| (LeaseName::new(name), true)));
        self
    }

    /// Waits for all names, runs `work`, and releases them. `work` is dropped if any lease is lost.
    ///
    /// # Errors
    /// As [`LockAll::acquire`], and [`Error::Lost`].
    ///
    /// # Cancel safety
    /// As [`Lock::run`].
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run<T>(&self, work: impl AsyncFnOnce(&Leases) -> T) -> Result<T, Error> {
        let leases = self.acquire().await?;
        let running = async {
            match select(pin!(leases.ending()), scope::poll(&leases.0, pin!(work(&leases)))).await {
                Either::Left((over, _)) => Err(over),
                Either::Right((output, _)) => Ok(output),
            }
        };
        let output = match unwind::catch(running).await {
            Ok(output) => output,
            Err(panic) => leases.release_and_resume(panic).await,
        };
        let completed = leases.complete().await;
        Ok(output.and_then(|output| completed.map(|()| output))?)
    }

    /// Waits for all names.
    ///
    /// # Errors
    /// As [`Lock::acquire`](super::Lock::acquire); [`Error::Invalid`] for an empty set or a duplicate. No name is held
    /// after an error.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no grant.
    pub async fn acquire(&self) -> Result<Leases, Error> {
        let (names, given) = (self.sorted()?, self.options.checked()?);
        let mut waiting = self.options.waiting().of_several_calls(names.len() > 1);
        for (name, _) in names.iter().filter(|(_, is_shared)| *is_shared) {
            shared::check(&self.options.client, name, &given)?;
        }
        // Before any wait: the holder of an earlier name may be waiting for the caller's.
        for (name, is_shared) in &names {
            let role = if *is_shared { Role::Reader } else { Role::Lock };
            if let Some(seen) = waiting.nested_conflict(name, role).await {
                return Err(waiting.timed_out(name, seen).into());
            }
        }
        let settings =
            Settings { max_hold: given.max_hold.filter(|_| mutant!(HoldStartsAtFirstName)), ..given.clone() };
        let mut leases = Leases(Vec::new());
        while let Some((name, is_shared)) = names.get(leases.0.len()) {
            let lock =
                Lock { is_shared: *is_shared, ..Lock::exclusive(Ok(name.clone()), self.options.clone()) };
            match lock.acquire_within(&mut waiting, name, &settings).await {
                Ok(lease) => leases.0.push(lease),
                Err(error) => {
                    leases.give_back().await;
                    return Err(error);
                }
            }
            // An earlier name may have ended during the wait. Taking it again out of order could deadlock.
            if let Err(over) = leases.check() {
                leases.give_back().await;
                if waiting.left() == Wait::AtMost(Duration::ZERO) {
                    return Err(over.into());
                }
            }
        }
        if let Some(max_hold) = given.max_hold {
            leases.iter().for_each(|lease| lease.start_hold(max_hold));
        }
        // The wait for later names is not the work's time.
        if given.progress_every.is_some() {
            leases.report_progress();
        }
        Ok(leases)
    }

    /// As [`LockAll::acquire`], without waiting.
    ///
    /// # Errors
    /// As [`LockAll::acquire`]; [`Error::Held`] if any name is taken.
    pub async fn try_acquire(&self) -> Result<Leases, Error> {
        self.clone().wait(Duration::ZERO).acquire().await
    }

    fn sorted(&self) -> Result<Vec<(LeaseName, bool)>, Error> {
        let given = self.names.iter().map(|(name, is_shared)| Ok((name.clone()?, *is_shared)));
        let given = given.collect::<Result<Vec<_>, NameError>>()?;
        given.iter().try_for_each(|(name, _)| name.refuse_for_acquire())?;
        let mut names = given.clone();
        names.sort_unstable();
        match names.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some(pair) => Err(InvalidLock::DuplicateName { name: pair[0].0.clone() }.into()),
            None if names.is_empty() => Err(InvalidLock::NoNames.into()),
            None => Ok(if mutant!(NamesUnsorted) { given } else { names }),
        }
    }
}

impl Leases {
    /// The leases, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Lease> {
        self.0.iter()
    }

    /// The fencing token of `name`; none if it is not in the set.
    pub fn token(&self, name: impl AsRef<str>) -> Option<Token> {
        self.iter().find(|lease| lease.name().as_str() == name.as_ref()).map(Lease::token)
    }

    /// Whether all leases are valid now.
    ///
    /// # Errors
    /// [`LeaseOver`] for the first that is not.
    pub fn check(&self) -> Result<(), LeaseOver> {
        self.iter().try_for_each(Lease::check)
    }

    /// Releases all leases, as [`Lease::complete`] does.
    ///
    /// # Errors
    /// [`LeaseOver`] for the first lease that had ended.
    pub async fn complete(self) -> Result<(), LeaseOver> {
        join_all(self.0.into_iter().map(Lease::complete)).await.into_iter().collect()
    }

    /// Calls [`Lease::report_progress`] on every lease.
    pub fn report_progress(&self) {
        self.iter().for_each(Lease::report_progress);
    }

    /// As [`Lease::in_scope`].
    pub fn in_scope<T>(&self, work: impl FnOnce() -> T) -> T {
        scope::call(&self.0, work)
    }

    /// As [`Lease::release_and_resume`].
    pub async fn release_and_resume(self, panic: unwind::Panic) -> ! {
        unwind::release_and_resume(self.0, panic).await
    }

    async fn ending(&self) -> LeaseOver {
        let endings: Vec<_> = self.0.iter().map(|lease| lease.ending().boxed()).collect();
        select_all(endings).await.0
    }

    async fn give_back(&mut self) {
        if mutant!(PartialSetKept) {
            std::mem::forget(std::mem::take(&mut self.0));
        }
        join_all(std::mem::take(&mut self.0).into_iter().map(Lease::release_unused)).await;
    }
}
