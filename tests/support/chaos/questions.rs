//! Requests whose replies show which client asked: no fault of a hive excuses a reply of another request or client.

use redis::{Connection, RedisResult, Value};

use crate::rng::Rng;

/// The requests of one client.
pub struct ReplyChecker {
    /// Its key, and the beginning of all its values.
    name: String,
    number: u64,
    rng: Rng,
}

impl ReplyChecker {
    pub fn new(id: u8) -> ReplyChecker {
        ReplyChecker { name: format!("checker{id}:"), number: 0, rng: Rng::new(id.into()) }
    }

    /// Sends a few requests at once. Returns what is wrong with their replies.
    pub fn check_pipeline(&mut self, connection: &mut Connection) -> RedisResult<Option<String>> {
        let mut pipe = redis::pipe();
        // With shared connections, this client then uses its own for a while.
        let is_transaction = self.rng.chance(1, 40);
        if is_transaction {
            // `Pipeline::atomic` would take an error of EXEC for a reply of the wrong type.
            pipe.cmd("MULTI");
        }
        let mut sent = Vec::new();
        for _ in 0..self.rng.between(1, 5) {
            self.number += 1;
            let value = format!("{}{}", self.name, self.number);
            let command = self.rng.pick(&["ECHO", "SET", "GET"]);
            match command {
                "ECHO" => pipe.cmd(command).arg(&value),
                "SET" => pipe.cmd(command).arg(&self.name).arg(&value),
                _ => pipe.cmd(command).arg(&self.name),
            };
            sent.push((command, value));
        }
        if is_transaction {
            pipe.cmd("EXEC");
        }
        let mut replies: Vec<Value> = pipe.query(connection)?;
        if let Some(Value::Array(executed)) = replies.last().filter(|_| is_transaction) {
            replies = executed.clone();
        }
        let matches = |((command, value), reply): (&(&str, String), &Value)| match (*command, reply)
        {
            ("ECHO", Value::BulkString(echoed)) => echoed == value.as_bytes(),
            // A write may be lost.
            ("GET", Value::BulkString(found)) => found.starts_with(self.name.as_bytes()),
            ("GET", Value::Nil) | ("SET", Value::Okay) => true,
            _ => false,
        };
        let is_right = replies.len() == sent.len() && sent.iter().zip(&replies).all(matches);
        Ok((!is_right).then(|| format!("{sent:?} got {replies:?}")))
    }
}
