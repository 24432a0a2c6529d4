//! Shared grants. A reader is an ordinary node with a [mark](super::mark), and it holds the name when only readers are ahead
//! of it. An exclusive client waits for every node ahead of it, so it needs to know nothing about readers.

use std::collections::HashSet;

use leasehold_backend_common::call::Call;
use leasehold_core::{AcquireRequest, BackendError, Inspection, LeaseName, Mode, Token};

use crate::conn::reads::{Get, Read};
use crate::conn::session::Session;
use crate::core::{Found, Occupant, Store};
use crate::error::{Failure, OrError};
use crate::keys::Place;
use crate::lease::calls::shown;
use crate::lease::decide::Line;
use crate::lease::group::founder;
use crate::lease::mark::{self, Role};

/// The records of a queue, and the queue as it was after they were read.
pub(crate) struct Survey {
    /// The records of the listed nodes that are still in `line`, in order.
    pub(crate) nodes: Vec<Found>,
    /// Whether no listed node has left.
    pub(crate) is_complete: bool,
    pub(crate) line: Line,
}

impl Survey {
    /// The readers ahead of the first writer.
    pub(crate) fn readers(&self) -> impl Iterator<Item = &Found> + Clone {
        self.nodes.iter().take_while(|node| node.role().is_reader())
    }

    /// The queue without the readers other than `mine`. A kept name blocks no reader while another one still holds it.
    pub(crate) fn blocking(&self, mine: Place) -> Line {
        let readers = self.nodes.iter().filter(|node| node.role().is_reader());
        let readers: HashSet<Place> = readers.map(|node| node.place).collect();
        let mut line = self.line.clone();
        line.places.retain(|place| *place == mine || !readers.contains(place));
        line.is_kept &= !self.readers().any(|node| mark::is_holding(&node.record.info));
        line
    }
}

impl Store {
    /// Reads the nodes of `listed` and then the directory, in one request.
    async fn read_all(
        &self,
        session: &Session,
        name: &LeaseName,
        listed: &[Place],
        call: Call<'_>,
    ) -> Result<Survey, Failure> {
        let gets = listed.iter().map(|place| Get::Data(self.path(name, *place)));
        let gets: Vec<Get> = gets.chain([Get::Children(self.keys.dir(name))]).collect();
        let mut got = self.link.many(&session.client()?, &gets, Read::Local, call).await?;
        let line = Line::new(got.pop().unwrap_or_default().children);
        let present: HashSet<&Place> = line.places.iter().collect();
        let mut nodes = Vec::new();
        for (place, got) in listed.iter().zip(got) {
            if let Some((text, stat)) = got.data.filter(|_| present.contains(place)) {
                nodes.push(Found::parse(call.op(), *place, &text, &stat)?);
            }
        }
        Ok(Survey { is_complete: nodes.len() == listed.len(), nodes, line })
    }

    /// Reads the nodes of `line`, until it has the record of every node ahead of `mine`.
    pub(crate) async fn survey(
        &self,
        name: &LeaseName,
        (session, mine): (&Session, Place),
        mut line: Line,
        call: Call<'_>,
    ) -> Result<Survey, Failure> {
        loop {
            let survey = self.read_all(session, name, &line.places, call).await?;
            let Some(at) = survey.line.places.iter().position(|place| *place == mine) else {
                return Ok(survey);
            };
            if survey.nodes.get(at).is_some_and(|node| node.place == mine) {
                return Ok(survey);
            }
            // A node ahead has moved to another session, or was converted.
            line = survey.line;
        }
    }

    /// The part of `line` that can block `mine`: all of it, or for a shared request all but the readers.
    pub(crate) async fn blocking(
        &self,
        request: &AcquireRequest,
        (session, mine): (&Session, Place),
        line: Line,
        call: Call<'_>,
    ) -> Result<Line, Failure> {
        if request.mode != Mode::Shared || line.holder() == Some(mine) {
            return Ok(line);
        }
        Ok(self.survey(&request.name, (session, mine), line, call).await?.blocking(mine))
    }

    /// The readers among `listed` that are ahead of its first writer, including nodes that were replaced since the listing.
    async fn leading_readers(
        &self,
        session: &Session,
        name: &LeaseName,
        mut listed: Vec<Place>,
        call: Call<'_>,
    ) -> Result<Vec<Found>, Failure> {
        while !listed.is_empty() {
            let survey = self.read_all(session, name, &listed, call).await?;
            // A move keeps the sequence and the tag, and a conversion the sequence and the session.
            let is_listed = |new: &Place| {
                listed.iter().any(|old| {
                    old.sequence == new.sequence && (old.tag == new.tag || old.session == new.session)
                })
            };
            let present: Vec<Place> = survey.line.places.iter().copied().filter(is_listed).collect();
            if present.len() == survey.nodes.len() {
                return Ok(survey.readers().cloned().collect());
            }
            listed = present;
        }
        Ok(Vec::new())
    }

    /// All holders of a name. A reader that has not settled yet has the token that it is about to get.
    ///
    /// On a kept name a reader may hold without proof of it, so one with the token `sought` always counts.
    pub(crate) async fn holders(
        &self,
        session: &Session,
        name: &LeaseName,
        (line, occupant): (&Line, &Occupant),
        sought: Option<Token>,
        call: Call<'_>,
    ) -> Result<Vec<Found>, Failure> {
        let (mut holders, rest) = match occupant {
            Occupant::Nobody => return Ok(Vec::new()),
            Occupant::Holder(first) if !first.role().is_reader() => return Ok(vec![first.clone()]),
            Occupant::Holder(first) => (vec![first.clone()], line.places.get(1..).unwrap_or_default()),
            Occupant::Kept(..) => (Vec::new(), &line.places[..]),
        };
        let mut readers = self.leading_readers(session, name, rest.to_vec(), call).await?;
        if let Occupant::Kept(_, last) = occupant {
            // Earlier readers still hold a kept name, and those that join them are settled. A waiter's token is above the last grant's.
            readers.retain(|it| {
                mark::is_holding(&it.record.info) || it.token <= *last || Some(it.token) == sought
            });
        }
        holders.append(&mut readers);
        for at in 0..holders.len() {
            if holders[at].role() == Role::Unsettled
                && let Some(token) = founder(holders.iter(), holders[at].record.meta).map(|it| it.token)
            {
                holders[at].token = token;
            }
        }
        Ok(holders)
    }

    /// Whom a refusal names: a reader that holds a kept name, or else the occupant.
    pub(crate) async fn obstacle(
        &self,
        session: &Session,
        name: &LeaseName,
        line: &Line,
        call: Call<'_>,
    ) -> Result<Occupant, Failure> {
        let occupant = self.occupant(session, name, line, call).await?;
        let (Occupant::Kept(..), Some(first)) = (&occupant, line.places.first()) else { return Ok(occupant) };
        let first = self.read(session, name, *first, call).await?;
        Ok(first.filter(|it| mark::is_holding(&it.record.info)).map_or(occupant, Occupant::Holder))
    }

    /// The state of a name, with all its holders.
    pub(crate) async fn inspection(
        &self,
        session: &Session,
        name: &LeaseName,
        (line, occupant): (&Line, &Occupant),
        call: Call<'_>,
    ) -> Result<Inspection, BackendError> {
        let holders = self.holders(session, name, (line, occupant), None, call).await.or_error(call.op())?;
        Ok(shown(name.clone(), line, occupant, &holders))
    }
}
