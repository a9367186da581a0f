//! What clients wrote to a few registers and read there, with the times of every request.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redis::{Connection, RedisResult};

use super::history::now;
use super::linear;
use super::linear::{EMPTY, OPEN, Request};

/// How many registers there are: few, so that many requests meet.
pub const REGISTERS: u8 = 3;

/// All requests to all registers of a hive.
#[derive(Default)]
pub struct Registers(Mutex<Vec<(u8, Request)>>);

/// What the requests so far show.
#[derive(Debug, Default)]
pub struct Judged {
    /// What no hive with a lease may do, even if reads show writes that are not confirmed yet.
    pub wrong: Vec<String>,
    /// Values that were read or written before another one, and read again after it.
    pub back: Vec<String>,
}

/// The key of a register.
fn key(register: u8) -> String {
    format!("register:{register}")
}

/// Writes this value, or reads the register; returns the value.
pub fn ask(c: &mut Connection, register: u8, written: Option<u64>) -> RedisResult<u64> {
    match written {
        Some(value) => redis::cmd("SET").arg(key(register)).arg(value).exec(c).map(|()| value),
        None => {
            let read: Option<u64> = redis::cmd("GET").arg(key(register)).query(c)?;
            Ok(read.unwrap_or(EMPTY))
        }
    }
}

impl Registers {
    /// A request is about to be sent: a write of this value, or a read. Returns its number.
    pub fn begin(&self, register: u8, written: Option<u64>) -> usize {
        let mut all = self.lock();
        let (value, writes) = (written.unwrap_or(EMPTY), written.is_some());
        all.push((register, Request { value, writes, start: now(), end: OPEN }));
        all.len() - 1
    }

    /// The request was answered, with this value.
    pub fn end(&self, number: usize, value: u64) {
        if let Some((_, request)) = self.lock().get_mut(number) {
            (request.value, request.end) = (value, now());
        }
    }

    /// How many requests were answered.
    pub fn answered(&self) -> u64 {
        self.lock().iter().filter(|(_, request)| request.end != OPEN).count() as u64
    }

    /// Tests the whole history of every register.
    pub fn judge(&self) -> Judged {
        let all = self.lock().clone();
        let mut judged = Judged::default();
        for register in 0..REGISTERS {
            let known = |r: &Request| r.writes || r.end != OPEN;
            let mine = all.iter().filter(|(of, request)| *of == register && known(request));
            let mut requests: Vec<Request> = mine.map(|(_, request)| *request).collect();
            let name = |line| format!("{}: {line}", key(register));
            judged.back.extend(linear::conflicts(&requests).into_iter().map(name));
            // A write that was never acknowledged may be read and then be lost.
            let open = requests.iter().filter(|r| r.end == OPEN).map(|r| r.value);
            let open: BTreeSet<u64> = open.collect();
            requests.retain(|request| !open.contains(&request.value));
            judged.wrong.extend(linear::conflicts(&requests).into_iter().map(name));
        }
        judged
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(u8, Request)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
