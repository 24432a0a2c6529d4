//! A fenced write compares its token and takes effect in one step, however long its client stalls.

use std::fmt;

use leasehold_core::{BootTime, Fenced, FencedValue, Token};

use crate::case::check;
use crate::stall::{Overtaken, Scope, Trial, at_every_request};
use crate::{Bench, Failed};

const KEY: &str = "state";
const EARLIER: &[u8] = b"earlier";
const STALLED: &[u8] = b"stalled";
const RIVAL: &[u8] = b"rival";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Write {
    Put,
    Advance,
    Purge,
}

#[derive(Clone, Copy)]
struct Race {
    stalled: Write,
    /// Whether the name has no high-water mark yet: inserting one races differently from updating it.
    is_first: bool,
    /// Otherwise the rival only raises the mark, and reads.
    rival_puts: bool,
}

impl fmt::Display for Race {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let call = match self.stalled {
            Write::Put => "put",
            Write::Advance => "advance",
            Write::Purge => "purge",
        };
        write!(f, "{} fenced {call}", if self.is_first { "a name's first" } else { "a" })
    }
}

/// A fenced write that stalls at any request changes no value once the next holder has presented its token.
pub(crate) async fn stalled_write_changes_no_newer_value(bench: Bench) -> Result<(), Failed> {
    let put = |is_first, rival_puts| Race { stalled: Write::Put, is_first, rival_puts };
    at_every_request(&bench, Scope::Name, &[put(true, true), put(false, true), put(false, false)], race).await
}

/// An advance or a purge that stalls at any request neither lowers the high-water mark nor deletes the next holder's
/// values.
pub(crate) async fn stalled_advance_or_purge_undoes_no_newer_write(bench: Bench) -> Result<(), Failed> {
    let of = |stalled, is_first| Race { stalled, is_first, rival_puts: true };
    let races = [of(Write::Advance, true), of(Write::Advance, false), of(Write::Purge, false)];
    at_every_request(&bench, Scope::Name, &races, race).await
}

async fn race(trial: &Trial<'_>, race: Race) -> Result<(), Failed> {
    let (client, name) = (&trial.client, trial.bench.name());
    let (ours, theirs) = (client.fenced_to_stall()?, trial.rival.fenced()?);
    // A fence compares tokens alone, so a release ends the grant as well as an expiry would. It also lets the rival in
    // before the stalled call times out and stops sending.
    let grant = trial.grant(&name).await?;
    trial.release(client, &grant.claim()).await?;
    let old = grant.token;
    if !race.is_first {
        let put =
            async || ours.put(&name, KEY, EARLIER, Token::new(old.get() - 1).unwrap_or(old)).await.map(Some);
        let earlier = trial.eventually(&format!("write {name}"), put).await?;
        check!(
            earlier == Fenced::Accepted,
            "expected the first write of {name} to be accepted, but got {earlier:?}"
        );
    }
    let call = async {
        match race.stalled {
            Write::Put => ours.put(&name, KEY, STALLED, old).await,
            Write::Advance => ours.advance(&name, old).await,
            Write::Purge => ours.purge(&name, old).await,
        }
    };
    let read = async || {
        trial.eventually(&format!("read {name}"), async || theirs.get(&name, KEY).await.map(Some)).await
    };
    let overtake = async {
        let next = trial.succeed(&name).await?.grant;
        let write = async || match race.rival_puts {
            true => theirs.put(&name, KEY, RIVAL, next.token).await.map(Some),
            false => theirs.advance(&name, next.token).await.map(Some),
        };
        let written = trial.eventually(&format!("write {name}"), write).await?;
        check!(
            written == Fenced::Accepted,
            "{trial}: expected the next holder of {name} to be accepted, but got {written:?}"
        );
        let value = match race.rival_puts {
            true => Some(FencedValue { value: RIVAL.to_vec(), token: next.token }),
            false => read().await?,
        };
        Ok((next, value))
    };
    let Some(Overtaken { answer, rival: (next, before) }) =
        trial.interleave(BootTime::MAX, call, overtake).await?
    else {
        return Ok(());
    };
    let (after, new) = (read().await?, next.token);
    check!(
        after == before,
        "{trial} with token {old}: expected {name} to keep {}, because token {new} was presented meanwhile, but after the \
         delivery it has {}",
        shown(before.as_ref()),
        shown(after.as_ref())
    );
    if answer == Some(Fenced::Accepted) && !race.rival_puts {
        check!(
            after.as_ref().is_some_and(|after| after.value == STALLED),
            "{trial}: it was accepted, so expected its value under {name}, but found {}",
            shown(after.as_ref())
        );
    }
    let again = trial
        .eventually(&format!("write {name}"), async || theirs.advance(&name, old).await.map(Some))
        .await?;
    check!(
        matches!(again, Fenced::Stale(stale) if stale.highest == new),
        "{trial}: expected the high-water mark of {name} to stay at {new}, but after the delivery token {old} gets {again:?}"
    );
    trial.release(trial.rival, &next.claim()).await
}

fn shown(value: Option<&FencedValue>) -> String {
    value.map_or("no value".to_owned(), |found| {
        format!("the value {:?} of token {}", String::from_utf8_lossy(&found.value), found.token)
    })
}
