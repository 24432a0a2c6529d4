//! Shared grants. A reader is an ordinary node whose holder metadata has a mark, and it holds the name when only readers
//! are ahead of it. An exclusive client waits for every node ahead of it, so it needs to know nothing about readers.

use std::collections::HashSet;

use futures_util::future::try_join_all;
use leasehold_core::{
    AcquireRequest, BackendError, BootTime, ErrorKind, HolderInfo, Inspection, LeaseName, Mode,
};

use crate::conn::reads::Read;
use crate::conn::session::Session;
use crate::core::{Found, Occupant, Store};
use crate::error::{Failure, OrError, refused};
use crate::keys::Place;
use crate::lease::calls::shown;
use crate::lease::decide::Line;

const MARK: &str = "leasehold.shared";

fn is_reader(info: &HolderInfo) -> bool {
    info.meta().any(|(key, _)| key == MARK)
}

/// The request's holder information, with the mark if and only if the request is shared.
pub(crate) fn marked_info(op: &'static str, request: &AcquireRequest) -> Result<HolderInfo, BackendError> {
    let (info, is_shared) = (&request.holder_info, request.mode == Mode::Shared);
    if is_shared == is_reader(info) {
        return Ok(info.clone());
    }
    let meta = info.meta().filter(|(key, _)| *key != MARK).chain(is_shared.then_some((MARK, "1")));
    HolderInfo::new(info.label(), meta).map_err(|_| {
        refused(
            op,
            ErrorKind::ConfigInvalid,
            "a shared lock needs 32 bytes of the holder metadata; shorten it",
        )
    })
}

impl Store {
    /// The part of `line` that can block `mine`: all of it, or for a shared request all but the readers ahead.
    pub(crate) async fn blocking(
        &self,
        op: &'static str,
        request: &AcquireRequest,
        (session, mine): (&Session, Place),
        mut line: Line,
        give_up: BootTime,
    ) -> Result<Line, Failure> {
        if request.mode != Mode::Shared {
            return Ok(line);
        }
        let (name, mut readers) = (&request.name, HashSet::new());
        loop {
            let ahead = line.places.iter().take_while(|place| **place != mine);
            let unread = ahead.filter(|place| !readers.contains(*place));
            let found =
                try_join_all(unread.map(|place| self.read(session, op, name, *place, give_up))).await?;
            readers.extend(found.iter().flatten().filter(|f| is_reader(&f.record.info)).map(|f| f.place));
            if found.iter().all(Option::is_some) {
                line.places.retain(|place| !readers.contains(place));
                return Ok(line);
            }
            // A missing node may have moved to another session, or have left the name kept.
            line = self.line(session, op, name, Read::Local, give_up).await?;
        }
    }

    /// The readers that hold the name beside its first holder.
    pub(crate) async fn other_readers(
        &self,
        session: &Session,
        op: &'static str,
        name: &LeaseName,
        (line, occupant): (&Line, &Occupant),
        give_up: BootTime,
    ) -> Result<Vec<Found>, Failure> {
        if !matches!(occupant, Occupant::Holder(first) if is_reader(&first.record.info)) {
            return Ok(Vec::new());
        }
        let reads = line.places.iter().skip(1).map(|place| self.read(session, op, name, *place, give_up));
        let found = try_join_all(reads).await?;
        Ok(found.into_iter().flatten().take_while(|found| is_reader(&found.record.info)).collect())
    }

    /// The state of a name, with all its holders.
    pub(crate) async fn inspection(
        &self,
        session: &Session,
        op: &'static str,
        name: &LeaseName,
        (line, occupant): (&Line, &Occupant),
        give_up: BootTime,
    ) -> Result<Inspection, BackendError> {
        let mut inspection = shown(name.clone(), line, occupant);
        for reader in self.other_readers(session, op, name, (line, occupant), give_up).await.or_error(op)? {
            inspection.waiting = inspection.waiting.map(|waiting| waiting.saturating_sub(1));
            inspection.free_in = inspection.free_in.max(Some(reader.record.ttl()));
            inspection.token_floor = inspection.token_floor.max(Some(reader.token));
            inspection.holders.push(reader.view());
        }
        Ok(inspection)
    }
}
