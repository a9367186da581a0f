//! What clients wrote to a few registers and read there, with the times of every request.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redis::{Connection, RedisResult};

use super::history::now_us;
use super::linear;
use super::linear::{EMPTY, RegisterOp, UNFINISHED};

/// How many registers there are: few, so that many requests meet.
pub const REGISTERS: u8 = 3;

/// All requests to all registers of a hive.
#[derive(Default)]
pub struct RegisterHistory(Mutex<Vec<(u8, RegisterOp)>>);

/// What the requests so far show.
#[derive(Debug, Default)]
pub struct RegisterConflicts {
    /// What no hive with a lease may do, even if reads show writes that are not confirmed yet.
    pub acknowledged: Vec<String>,
    /// Values that were read or written before another one, and read again after it.
    pub all: Vec<String>,
}

/// The key of a register.
fn register_key(register: u8) -> String {
    format!("register:{register}")
}

/// Writes this value, or reads the register; returns the value.
pub fn access_register(c: &mut Connection, register: u8, written: Option<u64>) -> RedisResult<u64> {
    match written {
        Some(value) => {
            redis::cmd("SET").arg(register_key(register)).arg(value).exec(c).map(|()| value)
        }
        None => {
            let read: Option<u64> = redis::cmd("GET").arg(register_key(register)).query(c)?;
            Ok(read.unwrap_or(EMPTY))
        }
    }
}

impl RegisterHistory {
    /// A request is about to be sent: a write of this value, or a read. Returns its number.
    pub fn start(&self, register: u8, written: Option<u64>) -> usize {
        let mut all = self.lock();
        let (value, is_write) = (written.unwrap_or(EMPTY), written.is_some());
        all.push((register, RegisterOp { value, is_write, start: now_us(), end: UNFINISHED }));
        all.len() - 1
    }

    /// The request was answered, with this value.
    pub fn finish(&self, number: usize, value: u64) {
        if let Some((_, request)) = self.lock().get_mut(number) {
            (request.value, request.end) = (value, now_us());
        }
    }

    /// How many requests were answered.
    pub fn finished_count(&self) -> u64 {
        self.lock().iter().filter(|(_, request)| request.end != UNFINISHED).count() as u64
    }

    /// Tests the whole history of every register.
    pub fn find_conflicts(&self) -> RegisterConflicts {
        let all = self.lock().clone();
        let mut conflicts = RegisterConflicts::default();
        for register in 0..REGISTERS {
            let known = |r: &RegisterOp| r.is_write || r.end != UNFINISHED;
            let matching =
                all.iter().filter(|(owner, request)| *owner == register && known(request));
            let mut requests: Vec<RegisterOp> = matching.map(|(_, request)| *request).collect();
            let name = |line| format!("{}: {line}", register_key(register));
            conflicts.all.extend(linear::conflicts(&requests).into_iter().map(name));
            // A write that was never acknowledged may be read and then be lost.
            let unfinished = requests.iter().filter(|r| r.end == UNFINISHED).map(|r| r.value);
            let unfinished: BTreeSet<u64> = unfinished.collect();
            requests.retain(|request| !unfinished.contains(&request.value));
            conflicts.acknowledged.extend(linear::conflicts(&requests).into_iter().map(name));
        }
        conflicts
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(u8, RegisterOp)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
