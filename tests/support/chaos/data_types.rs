//! Keys of every data type that a server has, and their digest. They lie in a database that no
//! workload touches, so every copy must keep the same digest.

use std::collections::BTreeMap;

use redis::{Connection, RedisResult, Value};

pub const DATABASE: u8 = 5;

/// Collections with this many elements leave their compact encoding.
const LARGE_COLLECTION: u32 = 600;

/// A server runs the commands that it knows. `TAG` stands for the name of the data set, and all
/// times are in the year 2100.
const WRITES: &[&str] = &[
    "MSET text TAG number 12345",
    "SET expiring TAG",
    "PEXPIREAT expiring 4102444800000",
    "SETBIT bitmap 100000 1",
    "PFADD hyperloglog a b TAG",
    "GEOADD places 13.36 38.11 TAG",
    "RPUSH list a 1 TAG",
    "SADD numbers 1 2 3",
    "SADD set a b TAG",
    "ZADD sorted 1.5 a inf TAG",
    "HSET hash a 1 b TAG",
    "HSET expiring-fields a 1 b TAG",
    "HEXPIREAT expiring-fields 4102444800 FIELDS 1 a",
    "HEXPIREAT large-hash 4102444800 FIELDS 1 7",
    "XADD stream 1-1 a TAG",
    "XADD stream 2-1 a 2",
    "XADD stream 3-1 b 3",
    "XDEL stream 2-1",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group consumer COUNT 1 STREAMS stream >",
    "VADD vectors VALUES 3 0.5 0.25 1 TAG",
    "VADD vectors VALUES 3 1 0 0.5 other SETATTR {\"a\":1}",
    "ARSET array 1000 a TAG",
    "JSON.SET json $ {\"a\":\"TAG\"}",
    "BF.ADD bloom TAG",
    "TS.ADD series 1 1.5",
];

/// These commands show what `DEBUG DIGEST-VALUE` leaves out.
const READS: &[&str] = &[
    "PEXPIRETIME expiring",
    "HPEXPIRETIME expiring-fields FIELDS 2 a b",
    "HPEXPIRETIME large-hash FIELDS 2 7 8",
    "XPENDING stream group",
    "VEMB vectors other",
    "VGETATTR vectors other",
    "ARGET array 1001",
    "FUNCTION LIST WITHCODE",
];

/// The digest of each key, and the reply to each of the [`READS`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Digest(BTreeMap<String, Value>);

impl Digest {
    /// Reads the digest of a server. This changes the database of the connection.
    pub fn read(server: &mut Connection) -> RedisResult<Digest> {
        redis::cmd("SELECT").arg(DATABASE).exec(server)?;
        let keys: Vec<String> = redis::cmd("KEYS").arg("*").query(server)?;
        if keys.is_empty() {
            return Ok(Digest::default());
        }
        let values: Vec<Value> =
            redis::cmd("DEBUG").arg("DIGEST-VALUE").arg(&keys).query(server)?;
        let mut parts: BTreeMap<String, Value> = keys.into_iter().zip(values).collect();
        for line in READS {
            parts.insert((*line).to_owned(), run_if_known(server, line)?);
        }
        Ok(Digest(parts))
    }

    /// Fails with the names of the parts that differ.
    pub fn compare(&self, expected: &Digest) -> Result<(), String> {
        // After an upgrade, a server may know more commands than the one that wrote the data.
        let is_new = |name: &str, value: &Value| READS.contains(&name) && *value == Value::Nil;
        let parts = expected.0.iter().filter(|(name, value)| !is_new(name, value));
        let differing = parts.filter(|(name, value)| self.0.get(*name) != Some(value));
        let names: Vec<&String> = differing.map(|(name, _)| name).collect();
        if names.is_empty() && self.0.len() == expected.0.len() {
            return Ok(());
        }
        Err(format!(
            "{} of {} parts of the digest differ: {names:?}",
            names.len(),
            expected.0.len()
        ))
    }
}

/// Writes the keys, and returns their digest. Data sets with different tags have different digests.
/// This changes the database of the connection.
pub fn write_all_types(server: &mut Connection, tag: &str) -> RedisResult<Digest> {
    let mut pipe = redis::pipe();
    pipe.cmd("SELECT").arg(DATABASE).cmd("FLUSHDB");
    pipe.cmd("SET").arg("binary").arg((0..=u8::MAX).collect::<Vec<u8>>());
    let elements: Vec<String> = (0..LARGE_COLLECTION).map(|n| format!("{n:30}")).collect();
    let pairs: Vec<(u32, &String)> = (0..).zip(&elements).collect();
    pipe.cmd("RPUSH").arg("large-list").arg(&elements).cmd("SADD").arg("large-set").arg(&elements);
    pipe.cmd("ZADD").arg("large-sorted").arg(&pairs).cmd("HSET").arg("large-hash").arg(&pairs);
    pipe.exec(server)?;
    for line in WRITES {
        run_if_known(server, &line.replace("TAG", tag))?;
    }
    if knows(server, "FUNCTION")? {
        let library = format!(
            "#!lua name=library\nredis.register_function{{function_name='tag', \
             callback=function() return '{tag}' end, flags={{'no-writes'}}}}"
        );
        redis::cmd("FUNCTION").arg(("LOAD", "REPLACE", library)).exec(server)?;
    }
    Digest::read(server)
}

fn knows(server: &mut Connection, command: &str) -> RedisResult<bool> {
    let info: Vec<Value> = redis::cmd("COMMAND").arg("INFO").arg(command).query(server)?;
    Ok(info != [Value::Nil])
}

fn run_if_known(server: &mut Connection, line: &str) -> RedisResult<Value> {
    let (command, args) = line.split_once(' ').unwrap_or((line, ""));
    if !knows(server, command)? {
        return Ok(Value::Nil);
    }
    redis::cmd(command).arg(args.split(' ').collect::<Vec<_>>()).query(server)
}
