//! Inspects many names at once: a sync, one multi-read of their directories, and one of their first nodes.

use futures_util::future::try_join_all;
use leasehold_core::{BackendError, Inspection, LeaseName, Observe, Watcher, async_trait};

use crate::backend::ZkBackend;
use crate::conn::reads::{Get, Read};
use crate::core::{Found, Occupant, Store, TRIES_MAX};
use crate::error::{ERRORS, Failure, OrError};
use crate::keys::KEPT;
use crate::lease::decide::Line;
use crate::wait::watcher::ZkWatcher;

const OP: &str = "inspect";

#[async_trait]
impl Observe for ZkBackend {
    async fn inspect_many(&self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        Ok(self.store.inspect_many(names).await?.into_iter().map(|(seen, _)| seen).collect())
    }

    async fn are_taken(&self, names: &[LeaseName]) -> Result<Vec<bool>, BackendError> {
        let Store { link, pool, keys, .. } = &*self.store;
        link.refuse_closed(OP)?;
        let call = link.begin(OP);
        let session = pool.control(link, call).await?;
        let dirs: Vec<Get> = names.iter().map(|name| Get::Children(keys.dir(name))).collect();
        let dirs =
            link.many(&session.client().or_error(OP)?, &dirs, Read::Synced, call).await.or_error(OP)?;
        Ok(dirs.into_iter().map(|dir| !Line::new(dir.children).is_free()).collect())
    }

    async fn watch(&self, names: &[LeaseName]) -> Result<Box<dyn Watcher>, BackendError> {
        self.store.link.refuse_closed(OP)?;
        Ok(Box::new(ZkWatcher::new(&self.store, names)))
    }
}

impl Store {
    /// The state of each name, with the queue that it was read from.
    pub(crate) async fn inspect_many(
        &self,
        names: &[LeaseName],
    ) -> Result<Vec<(Inspection, Line)>, BackendError> {
        self.link.refuse_closed(OP)?;
        let call = self.link.begin(OP);
        let session = self.pool.control(&self.link, call).await?;
        let client = session.client().or_error(OP)?;
        let mut read: Vec<Option<(Line, Occupant)>> = vec![None; names.len()];
        for tried in 0..TRIES_MAX {
            let open: Vec<_> = names.iter().zip(&mut read).filter(|(_, slot)| slot.is_none()).collect();
            let dirs: Vec<Get> = open.iter().map(|(name, _)| Get::Children(self.keys.dir(name))).collect();
            // A session never reads an older state than it has seen.
            let age = if tried == 0 { Read::Synced } else { Read::Local };
            let dirs = self.link.many(&client, &dirs, age, call).await.or_error(OP)?;
            let (mut taken, mut firsts) = (Vec::new(), Vec::new());
            for ((name, slot), dir) in open.into_iter().zip(dirs) {
                let line = Line::new(dir.children);
                self.refuse_foreign(OP, &line).map_err(|e| e.with_name(name))?;
                if line.is_free() {
                    *slot = Some((line, Occupant::Nobody));
                    continue;
                }
                let first = line.holder().map_or_else(|| KEPT.to_owned(), |place| place.to_text());
                firsts.push(Get::Data(format!("{}/{first}", self.keys.dir(name))));
                taken.push((name, slot, line));
            }
            let firsts = self.link.many(&client, &firsts, Read::Local, call).await.or_error(OP)?;
            for ((name, slot, line), first) in taken.into_iter().zip(firsts) {
                // A name whose first node left between the two reads is read again.
                let Some((text, stat)) = first.data else { continue };
                let occupant: Result<Occupant, Failure> = match line.holder() {
                    Some(place) => Found::parse(OP, place, &text, &stat).map(Occupant::Holder),
                    None => self.parse_kept(OP, &text, &stat),
                };
                *slot = Some((line, occupant.or_error(OP).map_err(|e| e.with_name(name))?));
            }
            if read.iter().all(Option::is_some) {
                let mut inspecting = Vec::new();
                for (name, (line, occupant)) in names.iter().zip(read.into_iter().flatten()) {
                    let session = &session;
                    inspecting.push(async move {
                        let seen = self.inspection(session, name, (&line, &occupant), call).await;
                        seen.map(|seen| (seen, line))
                    });
                }
                return try_join_all(inspecting).await;
            }
        }
        Err(ERRORS.busy(OP))
    }
}
