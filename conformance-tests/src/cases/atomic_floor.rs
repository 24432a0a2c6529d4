//! Floors only rise, and a seal binds every grant, however long a client stalls. Each case has a namespace of its own.

use std::fmt;

use leasehold_core::{Attempt, BootTime, ErrorKind, LeaseBackend, Token, TokenSource};

use super::movable::{first_of, last_of};
use crate::case::check;
use crate::checker::Property;
use crate::stall::{Overtaken, Scope, Trial, at_every_request};
use crate::{Bench, Failed};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Raise {
    Epoch,
    FloorOfName,
    FloorOfAll,
    Seal,
}

impl fmt::Display for Raise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Raise::Epoch => "a raise of the epoch",
            Raise::FloorOfName => "a raise of a name's floor",
            Raise::FloorOfAll => "a raise of the floor of all names",
            Raise::Seal => "a seal",
        })
    }
}

/// A raise of a floor or of the epoch that stalls at any request does not undo a higher raise that overtook it.
pub(crate) async fn stalled_raise_lowers_no_floor(bench: Bench) -> Result<(), Failed> {
    bench.isolate().await?;
    let first = bench.node().await?;
    let mut raises = vec![Raise::Epoch];
    raises.extend((first.profile().token == TokenSource::Value).then_some(Raise::FloorOfName));
    match first.store.facets().movable {
        Some(_) => raises.push(Raise::Seal),
        None => raises.extend((first.profile().token == TokenSource::Value).then_some(Raise::FloorOfAll)),
    }
    bench.retire(&first).await;
    at_every_request(&bench, Scope::Namespace, &raises, raise).await
}

async fn raise(trial: &Trial<'_>, raise: Raise) -> Result<(), Failed> {
    let (ours, theirs, name) = (trial.client.admin_to_stall()?, trial.rival.admin()?, trial.bench.name());
    let token = async || {
        let grant = trial.succeed(&name).await?.grant;
        trial.release(trial.rival, &grant.claim()).await?;
        Ok::<Token, Failed>(grant.token)
    };
    let epoch = token().await?.epoch();
    let scope = (raise == Raise::FloorOfName).then_some(&name);
    let low = if raise == Raise::Seal { last_of(epoch)? } else { first_of(epoch + 1)? };
    let high = first_of(epoch + 2)?;
    let call = async {
        match raise {
            Raise::Epoch => ours.raise_epoch().await.map(drop),
            _ => ours.raise_floor(scope, low).await,
        }
    };
    let overtake = async || {
        let higher = async || match raise {
            Raise::Epoch => Ok((theirs.raise_epoch().await? >= high.epoch()).then_some(())),
            _ => theirs.raise_floor(scope, high).await.map(Some),
        };
        trial.eventually("raise the floor", higher).await
    };
    if trial.interleave(BootTime::MAX, call, overtake()).await?.is_none() {
        // The next play needs an open store.
        return if raise == Raise::Seal { overtake().await } else { Ok(()) };
    }
    let expected = format!(
        "{trial}: expected a token of {name} above {high}, to which a rival raised the floor meanwhile"
    );
    let rival = trial.rival;
    match rival.store.acquire(&rival.request(&name, rival.long_ttl())).await {
        Ok(Attempt::Granted(grant)) => {
            check!(grant.token > high, "{expected}, but after the delivery it got {}", grant.token);
            trial.release(rival, &grant.claim()).await
        }
        Err(error) if error.kind() != ErrorKind::TokenRegression => Err(error.into()),
        other => Err(Failed::new(format!("{expected}, but after the delivery it got {other:?}"))),
    }
}

/// An acquire that stalls while the store is sealed is either refused or already shown by an inspection after the seal.
pub(crate) async fn stalled_acquire_slips_past_no_seal(bench: Bench) -> Result<(), Failed> {
    bench.isolate().await?;
    // As in the other stalled acquires: a grant may have expired when its response arrives.
    bench.excuse(Property::H4);
    let scene = async |trial: &Trial<'_>, _| {
        let (client, rival, name) = (&trial.client, trial.rival, bench.name());
        let (admin, epoch) = (rival.admin()?, super::movable::of(rival)?.epoch().await?);
        let (seal, reopened) = (last_of(epoch)?, first_of(epoch + 1)?);
        let request = client.request(&name, client.ttl());
        // What a migrating client does before it locks the name in the target alone.
        let overtake = async {
            trial
                .eventually("seal the store", async || admin.raise_floor(None, seal).await.map(Some))
                .await?;
            let attempt = async || match rival.store.acquire(&rival.request(&name, rival.ttl())).await {
                Ok(attempt) => Ok(Some(matches!(attempt, Attempt::Granted(_)))),
                Err(error) if error.kind() == ErrorKind::TokenRegression => Ok(Some(false)),
                Err(error) => Err(error),
            };
            let is_granted = trial.eventually(&format!("be refused {name}"), attempt).await?;
            check!(
                !is_granted,
                "{trial}: expected the sealed store to refuse {name} to a rival, but it granted it"
            );
            let inspect = async || rival.store.inspect(&name).await.map(Some);
            let seen = trial.eventually(&format!("inspect {name}"), inspect).await?;
            Ok((seen.holder().is_none() && seen.free_in.is_none()).then(|| bench.now()))
        };
        let call = client.store.behind().acquire(&request);
        let Some(Overtaken { answer, rival: free_at }) =
            trial.interleave(BootTime::MAX, call, overtake).await?
        else {
            return trial.release(client, &request.claim()).await;
        };
        if let Some(free_at) = free_at {
            let is_granted = matches!(
                &answer,
                Some(Attempt::Granted(late)) if late.anchor + late.ttl > free_at + bench.store_slack()
            );
            check!(
                !is_granted,
                "{trial}: expected it to be refused, because the store was sealed meanwhile and showed {name} as free, but \
                 after the delivery it was granted"
            );
        }
        trial.eventually("reopen the store", async || admin.raise_floor(None, reopened).await.map(Some)).await
    };
    at_every_request(&bench, Scope::Namespace, &["an acquire"], scene).await
}
