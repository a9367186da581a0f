//! Encodes events once for all listeners.

use std::collections::VecDeque;
use std::fmt::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use hive_net::lock;
use hive_status::Status;
use hive_status::journal::Transition;
use tokio::sync::watch;
use tokio::time::Instant;

/// Number of encoded events that are kept for current listeners. Older events are encoded again for
/// each reader.
const MAX_CACHED_EVENTS: usize = 8;
/// Maximum age of an encoded status that is sent to another listener.
const STATUS_CACHE_TTL: Duration = Duration::from_millis(200);

/// The level of detail of a transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventDetail {
    /// Everything.
    Full,
    /// Without candidates and votes.
    Brief,
}

/// The event encoder. Clones share the encoded events.
#[derive(Clone, Debug)]
pub(super) struct EventEncoder(Arc<EventEncoderShared>);

#[derive(Debug)]
struct EventEncoderShared {
    run_id: String,
    status: watch::Receiver<Arc<Status>>,
    cache: Mutex<EventCache>,
}

#[derive(Debug, Default)]
struct EventCache {
    events: VecDeque<((u64, EventDetail), Bytes)>,
    status: Option<(Instant, Bytes)>,
}

impl EventEncoder {
    /// For this run of the sidecar.
    pub fn new(run_id: String, status: watch::Receiver<Arc<Status>>) -> EventEncoder {
        EventEncoder(Arc::new(EventEncoderShared { run_id, status, cache: Mutex::default() }))
    }

    /// The event for a change of the journal.
    pub fn encode_transition(
        &self,
        change: u64,
        transition: &Transition,
        detail: EventDetail,
    ) -> Bytes {
        let mut cache = lock(&self.0.cache);
        let cached = cache.events.iter().find(|(key, _)| *key == (change, detail));
        if let Some((_, encoded)) = cached {
            return encoded.clone();
        }
        let encoded = Bytes::from(match detail {
            EventDetail::Full => self.format_transition(change, transition),
            EventDetail::Brief => self.format_transition(change, &transition.to_brief()),
        });
        cache.events.push_back(((change, detail), encoded.clone()));
        if cache.events.len() > MAX_CACHED_EVENTS {
            cache.events.pop_front();
        }
        encoded
    }

    /// An event with the current status, or one that is slightly older. It has no transitions,
    /// because they are events of their own.
    pub fn encode_status(&self, now: Instant) -> Bytes {
        let mut cache = lock(&self.0.cache);
        if let Some((at, encoded)) = &cache.status
            && now.saturating_duration_since(*at) < STATUS_CACHE_TTL
        {
            return encoded.clone();
        }
        let status = Arc::clone(&self.0.status.borrow());
        let status = Status { transitions: Vec::new(), ..(*status).clone() };
        let data = serde_json::to_string(&status).unwrap_or_default();
        let encoded = Bytes::from(format!("event: status\ndata: {data}\n\n"));
        cache.status = Some((now, encoded.clone()));
        encoded
    }

    fn format_transition(&self, change: u64, transition: &Transition) -> String {
        // Serializing numbers and strings cannot fail. JSON on one line contains no line end.
        let data = serde_json::to_string(transition).unwrap_or_default();
        let mut text = String::with_capacity(data.len() + 64);
        let _ = write!(text, "id: {}-{change}\nevent: transition\ndata: {data}\n\n", self.0.run_id);
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_encoder() -> (watch::Sender<Arc<Status>>, EventEncoder) {
        let json = include_str!("../../tests/support/status.json");
        let status: Status = serde_json::from_str(json).expect("the example is a status");
        let (sender, status) = watch::channel(Arc::new(status));
        (sender, EventEncoder::new("run".to_owned(), status))
    }

    #[test]
    fn subscribers_share_encoded_events() {
        let (sender, encoder) = new_encoder();
        let transition = Transition::default();
        for detail in [EventDetail::Full, EventDetail::Brief] {
            let (one, two) = (
                encoder.encode_transition(1, &transition, detail),
                encoder.encode_transition(1, &transition, detail),
            );
            assert_eq!(one.as_ptr(), two.as_ptr());
            assert_ne!(one.as_ptr(), encoder.encode_transition(2, &transition, detail).as_ptr());
        }
        let now = Instant::now();
        let first = encoder.encode_status(now);
        let mut next = (**sender.borrow()).clone();
        next.epoch = 99;
        sender.send_replace(Arc::new(next));
        assert_eq!(encoder.encode_status(now).as_ptr(), first.as_ptr());
        let next = encoder.encode_status(now + STATUS_CACHE_TTL);
        assert!(next.starts_with(b"event: status\ndata: {"), "{next:?}");
        let text = std::str::from_utf8(&next).expect("text");
        assert!(text.contains("\"epoch\":99") && text.contains("\"transitions\":[]"), "{text}");
    }

    #[test]
    fn the_cache_is_bounded() {
        let (_sender, encoder) = new_encoder();
        for change in 0..1000 {
            encoder.encode_transition(change, &Transition::default(), EventDetail::Full);
        }
        assert_eq!(lock(&encoder.0.cache).events.len(), MAX_CACHED_EVENTS);
    }
}
