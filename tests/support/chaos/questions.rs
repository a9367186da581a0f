//! Requests whose replies show which client asked: no fault of a hive excuses a reply of another request or client.

use redis::{Connection, RedisResult, Value};

use crate::rng::Rng;

/// The requests of one client.
pub struct Questions {
    /// Its key, and the beginning of all its values.
    name: String,
    number: u64,
    rng: Rng,
}

impl Questions {
    pub fn new(id: u8) -> Questions {
        Questions { name: format!("checker{id}:"), number: 0, rng: Rng::new(id.into()) }
    }

    /// Sends a few requests at once. Returns what is wrong with their replies.
    pub fn ask(&mut self, connection: &mut Connection) -> RedisResult<Option<String>> {
        let mut pipe = redis::pipe();
        // With shared connections, this client then uses its own for a while.
        let is_transaction = self.rng.chance(1, 40);
        if is_transaction {
            // `Pipeline::atomic` would take an error of EXEC for a reply of the wrong type.
            pipe.cmd("MULTI");
        }
        let mut asked = Vec::new();
        for _ in 0..self.rng.between(1, 5) {
            self.number += 1;
            let value = format!("{}{}", self.name, self.number);
            let command = self.rng.pick(&["ECHO", "SET", "GET"]);
            match command {
                "ECHO" => pipe.cmd(command).arg(&value),
                "SET" => pipe.cmd(command).arg(&self.name).arg(&value),
                _ => pipe.cmd(command).arg(&self.name),
            };
            asked.push((command, value));
        }
        if is_transaction {
            pipe.cmd("EXEC");
        }
        let mut replies: Vec<Value> = pipe.query(connection)?;
        if let Some(Value::Array(executed)) = replies.last().filter(|_| is_transaction) {
            replies = executed.clone();
        }
        let fits = |((command, value), reply): (&(&str, String), &Value)| match (*command, reply) {
            ("ECHO", Value::BulkString(said)) => said == value.as_bytes(),
            // A write may be lost.
            ("GET", Value::BulkString(found)) => found.starts_with(self.name.as_bytes()),
            ("GET", Value::Nil) | ("SET", Value::Okay) => true,
            _ => false,
        };
        let is_right = replies.len() == asked.len() && asked.iter().zip(&replies).all(fits);
        Ok((!is_right).then(|| format!("{asked:?} got {replies:?}")))
    }
}
