//! A replica set.

use mongodb::bson::{Document, doc};

use super::{MongoServer, START_WITHIN, TEST_COMMANDS};
use crate::redis::StartError;
use crate::{Scratch, eventually};

const OPTIONS: [&str; 3] = ["--replSet=rs", "--oplogSize=64", TEST_COMMANDS];

/// It stops a secondary from fetching the oplog.
const FAIL_POINT: &str = "stopReplProducer";

/// Members without logins. They end on drop.
#[derive(Debug)]
pub struct MongoSet {
    members: Vec<MongoServer>,
    /// How many of them hold data. The others are arbiters.
    with_data: usize,
}

impl MongoSet {
    /// Starts three members, and waits until each is the primary or a secondary.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start() -> Result<Self, StartError> {
        Self::start_in(Scratch::in_memory)
    }

    /// As [`MongoSet::start`], with each member's data in a new `dir`.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_in(dir: fn() -> Scratch) -> Result<Self, StartError> {
        Self::launch(dir, 3, 0)
    }

    /// Starts so many members with data, and so many arbiters.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn of(with_data: usize, arbiters: usize) -> Result<Self, StartError> {
        Self::launch(Scratch::in_memory, with_data, arbiters)
    }

    fn launch(dir: fn() -> Scratch, with_data: usize, arbiters: usize) -> Result<Self, StartError> {
        let members = (0..with_data + arbiters).map(|_| MongoServer::start_in(dir(), &OPTIONS));
        let members = members.collect::<Result<Vec<_>, _>>()?;
        let listed = members.iter().enumerate().map(|(id, member)| {
            doc! { "_id": id as i32, "host": member.addr().to_string(), "arbiterOnly": id >= with_data }
        });
        let config = doc! { "_id": "rs", "members": listed.collect::<Vec<_>>() };
        members[0].run("admin", doc! { "replSetInitiate": config });
        let set = MongoSet { members, with_data };
        set.until_whole();
        Ok(set)
    }

    /// All members.
    pub fn members(&self) -> &[MongoServer] {
        &self.members
    }

    /// The URL of its database `app`.
    pub fn url(&self) -> String {
        let hosts: Vec<String> = self.members.iter().map(|member| member.addr().to_string()).collect();
        format!("mongodb://{}/app?replicaSet=rs", hosts.join(","))
    }

    /// Waits for a primary.
    pub fn primary(&self) -> &MongoServer {
        eventually(START_WITHIN, "a member is elected", || {
            self.members.iter().find(|member| member.is_primary())
        })
    }

    /// The members besides `member`.
    pub fn others(&self, member: &MongoServer) -> impl Iterator<Item = &MongoServer> + Clone {
        let addr = member.addr();
        self.members.iter().filter(move |other| other.addr() != addr)
    }

    /// Waits until one member is the primary and the others have its writes.
    pub fn until_whole(&self) {
        let is_ready = |hello: Document| {
            ["secondary", "arbiterOnly"].iter().any(|role| hello.get_bool(role).unwrap_or(false))
        };
        eventually(START_WITHIN, "all members replicate", || {
            let primary = self.members.iter().find(|member| member.is_primary())?;
            self.others(primary).all(|other| other.hello().is_some_and(is_ready)).then_some(())?;
            let note = doc! { "appendOplogNote": 1, "data": {}, "writeConcern": { "w": self.with_data as i32, "wtimeout": 5000 } };
            primary
                .try_run("admin", note)
                .ok()
                .filter(|reply| !reply.contains_key("writeConcernError"))
                .map(drop)
        });
    }

    /// Makes the primary hand over to another member, as during maintenance.
    pub fn step_down(&self) {
        let old = self.primary();
        old.run("admin", doc! { "replSetStepDown": 11, "secondaryCatchUpPeriodSecs": 10 });
        self.primary();
        // It may be elected again at once.
        old.run("admin", doc! { "replSetFreeze": 0 });
    }

    /// Keeps all later writes from the secondaries, until [`MongoSet::replace_primary`].
    pub fn hold_replication(&self) {
        let primary = self.primary();
        for member in self.others(primary) {
            let reply = member.run("admin", doc! { "configureFailPoint": FAIL_POINT, "mode": "alwaysOn" });
            let entered =
                reply.get_i64("count").unwrap_or_else(|_| reply.get_i32("count").map_or(0, i64::from));
            // A write wakes the member's fetcher, which then meets the fail point.
            primary.run("admin", doc! { "appendOplogNote": 1, "data": {}, "writeConcern": { "w": 1 } });
            let wait =
                doc! { "waitForFailPoint": FAIL_POINT, "timesEntered": entered + 1, "maxTimeMS": 60_000 };
            member.run("admin", wait);
        }
    }

    /// Kills the primary, and returns it once another member is elected. It does not wait for the election timeout.
    pub fn replace_primary(&self) -> &MongoServer {
        let old = self.primary();
        old.stop();
        for member in self.others(old) {
            member.run("admin", doc! { "configureFailPoint": FAIL_POINT, "mode": "off" });
        }
        // Only a member with the latest writes wins.
        eventually(START_WITHIN, "another member is elected", || {
            let mut others = self.others(old);
            (others.clone().any(MongoServer::is_primary)
                || others.any(|other| other.try_run("admin", doc! { "replSetStepUp": 1 }).is_ok()))
            .then_some(())
        });
        self.primary();
        old
    }
}
