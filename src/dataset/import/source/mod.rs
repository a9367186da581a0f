//! A server outside of the hive whose data the hive takes over: what must be known of it, and the end of its writes.

mod address;
mod control;
mod cutover;
mod emptied;
mod feed;
mod hive;
mod place;

use std::net::SocketAddr;

pub use address::OldAddress;
use control::Control;
use cutover::{NEEDS_REPLICAS, TOO_MANY};
pub use cutover::{REOPEN, UNTIL_RESTART};
pub use feed::{Feed, Sent};
use hive_election::{Passport, RedisAddr, RedisRole};
use hive_redis::client::{Access, Answer, DialError, Dialer, Endpoint};
pub(crate) use hive_redis::copies::formats;
pub(crate) use hive_redis::copies::loader::Loader;
use hive_redis::dialer;
use hive_redis::info::{Info, Memory, OLDEST};
pub(crate) use hive_redis::probes::contact::{contact, view_of};
use hive_redis::timing::OLD_SERVER_ANSWERS;
use place::Place;
use secrecy::SecretString;
use tokio::time::timeout;

/// The server, with a connection to it and one to the local Redis.
pub struct OldServer {
    place: Place,
    server: Control,
    local: Control,
    /// What it reported last. Another run is another server.
    found: Info,
    /// What the local Redis reported last.
    own: Info,
    /// The number of databases of the local Redis; `None`: unknown.
    databases: Option<u32>,
    /// It belongs to another hive.
    in_hive: bool,
    /// How many replicas its writes need, if it is older than Redis 6.2.
    needs_replicas: Option<String>,
}

/// What is left of a copy whose node was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remains {
    /// That Redis has ended, or has other data.
    Nothing,
    /// It is there.
    Copy,
    /// That Redis does not answer.
    Unknown,
}

/// Whether this run of a Redis of the hive still has the data that it imported from the `old` server.
pub async fn remains(loader: &Loader, redis: SocketAddr, run_id: &str, old: &Passport) -> Remains {
    let endpoint = Endpoint { host: redis.ip().to_string(), port: redis.port() };
    let dialer = dialer(&loader.settings, endpoint, None, "import-");
    let info = match timeout(OLD_SERVER_ANSWERS, contact(dialer)).await {
        Ok(Err(DialError::Refused)) => return Remains::Nothing,
        Ok(Ok((_, answer))) => view_of(&answer).1,
        _ => None,
    };
    let Some(Info { passport: here, .. }) = info else { return Remains::Unknown };
    let other = here.run_id.to_string() != run_id || !here.shares_history(old);
    if other { Remains::Nothing } else { Remains::Copy }
}

/// Connects to a server outside of the hive. `ca` has the certificates that sign its own (PEM), for TLS.
///
/// # Errors
///
/// Why its data cannot be imported, as a sentence that says what to do. Contains no password.
pub async fn meet(
    loader: &Loader,
    address: &OldAddress,
    password: Option<SecretString>,
    ca: Option<&[u8]>,
) -> Result<OldServer, String> {
    if address.tls && ca.is_none() {
        return Err("give the CA that signed its certificate with --ca-file".to_owned());
    }
    let ca = ca.filter(|_| address.tls);
    let access = |password| {
        let own: &Access = &loader.settings.access;
        let access = own.outside(address.username.clone(), password, ca);
        access.map_err(|why| format!("--ca-file: {why}"))
    };
    let to = dialer(&loader.settings, address.endpoint.clone(), None, "import-");
    let place = Place {
        dialer: Dialer { access: access(password)?, ..to },
        open: access(None)?,
        address: address.clone(),
    };
    let local = loader.settings.local.clone().ok_or("this node has no Redis")?;
    let mut local = Control::new(dialer(&loader.settings, local, None, "import-"));
    let databases = local.setting("databases").await.ok().and_then(|count| count.parse().ok());
    let (mut server, found, own) = find(&place, &mut local, databases).await?;
    let needs_replicas = match found.passport.version < OLDEST && !found.valkey {
        true => {
            let present = server.setting(NEEDS_REPLICAS).await?;
            // A cutover that failed has left this number.
            Some(if present == TOO_MANY { "0".to_owned() } else { present })
        }
        false => None,
    };
    let in_hive = false;
    Ok(OldServer { place, server, local, found, own, databases, in_hive, needs_replicas })
}

/// Connects to the server, and checks that the local Redis can take its data.
async fn find(
    place: &Place,
    local: &mut Control,
    databases: Option<u32>,
) -> Result<(Control, Info, Info), String> {
    let mut server = Control::new(place.find().await?);
    let (found, own) = (server.info().await?, local.info().await?);
    server.only = Some(found.passport.run_id);
    suits(&found, &own, databases)?;
    Ok((server, found, own))
}

/// Whether the local Redis can copy from this server.
fn suits(old: &Info, own: &Info, databases: Option<u32>) -> Result<(), String> {
    if old.passport.role == RedisRole::Replica {
        return Err(match old.passport.upstream {
            Some(RedisAddr::PARKED | RedisAddr::HANDED_OVER) => {
                "it accepts no writes since an earlier import: if it has the newest data, \
                                        run REPLICAOF NO ONE there first"
                    .to_owned()
            }
            Some(master) => format!("it is a replica: import from its master, redis://{master}"),
            None => {
                "it is a replica: import from its master, which INFO replication names".to_owned()
            }
        });
    }
    if old.passport.run_id == own.passport.run_id {
        return Err("it is the Redis of this node".to_owned());
    }
    readable(old, own, databases)
}

/// Whether `maxmemory` allows the data. A replica ignores that limit, and a master refuses writes or deletes keys.
fn has_room(old: &Info, own: &Info) -> Result<(), String> {
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    let (data, max) = (data_bytes(old.memory, old.buffers), own.memory.max);
    if max > 0 && data > max {
        return Err(format!(
            "the data of the old server takes {} MiB of memory, and maxmemory of this node is {} MiB: \
             raise it on all nodes, during an import with CONFIG SET, because a restart ends the import",
            mib(data),
            mib(max)
        ));
    }
    Ok(())
}

/// Whether the local Redis can load a whole copy. If it cannot, it notices that when it has discarded its own data.
/// `databases`: how many it has.
fn readable(old: &Info, own: &Info, databases: Option<u32>) -> Result<(), String> {
    if let Some(count) = databases.filter(|count| old.databases > *count) {
        let last = old.databases - 1;
        return Err(format!(
            "the old server has keys in database {last}, and the Redis of this node has only {count} databases: raise \
             `databases` on all nodes, and import again"
        ));
    }
    if formats::loads(own, old) {
        return Ok(());
    }
    Err(format!(
        "it is {}, whose data the {} of this node cannot read: use the same version in the hive, or a newer one",
        formats::name(old),
        formats::name(own)
    ))
}

/// What the data of a server takes, without the buffers of its connections. Beyond its `maxmemory` there are only buffers:
/// otherwise it would evict keys, or refuse writes.
fn data_bytes(memory: Memory, buffers: u64) -> u64 {
    let data = memory.used.saturating_sub(buffers);
    if memory.max > 0 { data.min(memory.max) } else { data }
}

impl OldServer {
    /// What it reported last.
    pub fn found(&self) -> &Passport {
        &self.found.passport
    }

    /// Whether the hive can continue with the data, as both servers have reported it last.
    ///
    /// # Errors
    ///
    /// Why not, as a sentence that says what to do.
    pub fn fits(&self) -> Result<(), String> {
        readable(&self.found, &self.own, self.databases)?;
        has_room(&self.found, &self.own)
    }

    /// Whether the local Redis refuses clients that log in as they do at this server, with the password of the default user.
    pub async fn locks_clients_out(&self) -> bool {
        let access = self.place.dialer.access.clone();
        let same = contact(Dialer { access, ..self.local.dialer.clone() });
        let denied = matches!(
            timeout(OLD_SERVER_ANSWERS, same).await,
            Ok(Ok((_, Answer::Denied(_))) | Err(DialError::Failed(Answer::Denied(_))))
        );
        denied && self.place.address.username.is_none()
    }

    /// Its own address, also if a Sentinel named it.
    pub fn address(&self) -> OldAddress {
        let endpoint = self.server.dialer.endpoint.clone();
        OldAddress { endpoint, master_name: None, ..self.place.address.clone() }
    }

    /// Whether it refuses writes since a cutover.
    ///
    /// # Errors
    ///
    /// It does not answer.
    pub async fn is_closed(&mut self) -> Result<bool, String> {
        Ok(self.server.info().await?.passport.parked())
    }

    /// The present state of the server and of the local Redis.
    ///
    /// # Errors
    ///
    /// One of them does not answer, or another server has taken its place.
    pub async fn look(&mut self) -> Result<(Passport, Passport), String> {
        let there = self.server.info().await?;
        if self.server.is_replaced() {
            return Err("the old server has restarted, or another one has taken over".to_owned());
        }
        self.found = there;
        Ok((self.found.passport, self.local().await?))
    }

    /// As [`OldServer::look`]. If the server has restarted or is no master any more, the one that has taken its place
    /// counts from now on.
    ///
    /// # Errors
    ///
    /// There is no server that can be imported now.
    pub async fn follow(&mut self) -> Result<(Passport, Passport), String> {
        match self.look().await {
            Ok((there, here)) if there.role == RedisRole::Master => Ok((there, here)),
            _ => {
                let found = find(&self.place, &mut self.local, self.databases).await?;
                (self.server, self.found, self.own) = found;
                self.look().await
            }
        }
    }

    /// The state of the local Redis.
    ///
    /// # Errors
    ///
    /// It does not answer.
    pub async fn local(&mut self) -> Result<Passport, String> {
        self.own = self.local.info().await?;
        Ok(self.own.passport)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_no_data() {
        let memory = |used, max| Memory { used, max, ..Memory::default() };
        assert_eq!(data_bytes(memory(600, 0), 80), 520);
        assert_eq!(data_bytes(memory(513, 512), 0), 512, "a full cache");
        assert_eq!(data_bytes(memory(300, 512), 0), 300);
        assert_eq!(data_bytes(memory(10, 0), 80), 0, "they were counted at another moment");
    }
}
