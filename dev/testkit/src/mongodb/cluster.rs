//! A sharded cluster.

use mongodb::bson::doc;

use super::commands::key_option;
use super::{MongoServer, failed, mongod};
use crate::redis::StartError;
use crate::{Scratch, WallClock};

/// A router, a configuration server and one shard of one member. They end on drop.
#[derive(Debug)]
pub struct MongoCluster {
    router: MongoServer,
    _shard: MongoServer,
    config: MongoServer,
    /// The option for the key file, and its directory.
    key: Option<(String, Scratch)>,
}

impl MongoCluster {
    /// Starts a cluster without logins or databases. `mongos` must be in the folder of `mongod`.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start() -> Result<Self, StartError> {
        Self::launch(None)
    }

    /// As [`MongoCluster::start`], but it requires logins. Its only user is [`ROOT`](super::ROOT).
    ///
    /// # Errors
    /// [`StartError`].
    pub fn secured() -> Result<Self, StartError> {
        let dir = Scratch::in_memory();
        Self::launch(Some((key_option(&dir)?, dir)))
    }

    fn launch(key: Option<(String, Scratch)>) -> Result<Self, StartError> {
        let option = key.as_ref().map(|(option, _)| option.as_str());
        let member = |name, role| {
            MongoServer::only_member(Scratch::in_memory(), name, &[&[role], option.as_slice()].concat())
        };
        let (config, shard) = (member("config", "--configsvr")?, member("shard", "--shardsvr")?);
        let router = start_router(&config, option, None)?;
        if key.is_some() {
            router.create_root();
        }
        router.run("admin", doc! { "addShard": format!("shard/{}", shard.addr()) });
        Ok(MongoCluster { router, _shard: shard, config, key })
    }

    /// Its first router.
    pub fn router(&self) -> &MongoServer {
        &self.router
    }

    /// Starts another router, whose wall clock is so many `seconds` ahead.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn router_ahead(&self, seconds: i64) -> Result<MongoServer, StartError> {
        let clock = WallClock::build().map_err(failed)?;
        clock.step_to(seconds).map_err(failed)?;
        start_router(&self.config, self.key.as_ref().map(|(option, _)| option.as_str()), Some(clock))
    }
}

fn start_router(
    config: &MongoServer,
    key: Option<&str>,
    clock: Option<WallClock>,
) -> Result<MongoServer, StartError> {
    let config = format!("--configdb=config/{}", config.addr());
    let options = [&[config.as_str()], key.as_slice()].concat();
    MongoServer::launch(mongod()?.with_file_name("mongos"), &options, clock, Scratch::in_memory())
}
