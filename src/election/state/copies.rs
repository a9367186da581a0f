//! What this node knows of copies elsewhere. It watches the last master over an identified connection, and notes how
//! much of the stream of its master other nodes have.

use alloc::collections::BTreeMap;

use crate::io::RedisView;
use crate::types::{Master, NodeId, Passport, RedisAddr, ReplId, RunId, Time};

/// The master that is watched over an identified connection.
#[derive(Debug)]
pub struct Watched {
    /// The run that is meant.
    pub master: Master,
    /// The newest copy state of that run, and when it arrived.
    pub passport: Option<(Passport, Time)>,
    /// When it last answered anything.
    pub heard: Option<Time>,
    /// Since when it does not answer.
    pub silent_since: Option<Time>,
    /// It is gone, restarted, or another one.
    pub gone: bool,
    /// Since when another run answers at its address.
    pub replaced: Option<Time>,
}

/// The copies elsewhere.
#[derive(Debug)]
pub struct Copies {
    watched: Option<Watched>,
    known_at: Time,
    /// What each peer had of the own master's stream when it was last heard.
    shared: BTreeMap<NodeId, (ReplId, u64)>,
}

impl Copies {
    /// A node that starts knows nothing, and waits as if there had been a copy until now.
    pub fn new(now: Time) -> Copies {
        Copies { watched: None, known_at: now, shared: BTreeMap::new() }
    }

    /// The master that is watched.
    pub fn watched(&self) -> Option<&Watched> {
        self.watched.as_ref()
    }

    /// The same, if it is this run.
    pub fn watched_run(&self, run_id: RunId) -> Option<&Watched> {
        self.watched().filter(|watched| watched.master.run_id == run_id)
    }

    /// The newest copy state of the watched master, and when it arrived.
    pub fn watched_passport(&self) -> Option<(Passport, Time)> {
        self.watched()?.passport
    }

    /// Watches this master from now on. Returns `false` if it does already.
    pub fn watch(&mut self, wanted: Option<Master>) -> bool {
        let run = |master: Master| (master.addr, master.run_id);
        if wanted.map(run) == self.watched().map(|watched| run(watched.master)) {
            return false;
        }
        self.watched = wanted.map(|master| Watched {
            master,
            passport: None,
            heard: None,
            silent_since: None,
            gone: false,
            replaced: None,
        });
        true
    }

    /// What the connection to this address shows. Returns `true` if the watched run answered.
    pub fn see(&mut self, addr: RedisAddr, view: RedisView, now: Time) -> bool {
        let Some(watched) = self.watched.as_mut().filter(|it| it.master.addr == addr) else {
            return false;
        };
        match view {
            RedisView::Up(passport) if passport.run_id == watched.master.run_id => {
                (watched.passport, watched.silent_since) = (Some((passport, now)), None);
                (watched.heard, watched.gone) = (Some(now), false);
                watched.replaced = None;
                return true;
            }
            RedisView::Busy => {
                (watched.silent_since, watched.gone) = (None, false);
                watched.heard = Some(now);
            }
            RedisView::Silent | RedisView::Unfit => {
                watched.silent_since.get_or_insert(now);
            }
            RedisView::Up(_) => {
                watched.gone = true;
                watched.replaced.get_or_insert(now);
            }
            RedisView::Gone => watched.gone = true,
        }
        false
    }

    /// The copy state that an order left behind, if it went to the watched master.
    pub fn read(&mut self, passport: Passport, now: Time) {
        if let Some(watched) = &mut self.watched
            && watched.master.run_id == passport.run_id
        {
            (watched.passport, watched.heard) = (Some((passport, now)), Some(now));
        }
    }

    /// Some node, or this one, holds a copy (2.7).
    pub fn are_known(&mut self, now: Time) {
        self.known_at = now;
    }

    /// When that was last so.
    pub fn known_at(&self) -> Time {
        self.known_at
    }

    /// Notes how much of the stream of the own master each peer has.
    pub fn share(&mut self, stream: ReplId, peers: impl Iterator<Item = (NodeId, Passport)>) {
        for (node, passport) in peers.filter(|(_, passport)| passport.replid == stream) {
            self.shared.insert(node, (stream, passport.offset));
        }
        self.shared.retain(|_, (of, _)| *of == stream);
    }

    /// How much of this stream a peer had when it still followed it.
    pub fn shared_with(&self, node: NodeId, stream: ReplId) -> Option<u64> {
        self.shared.get(&node).filter(|(of, _)| *of == stream).map(|(_, offset)| *offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::MASTER;
    use crate::types::Id;

    #[test]
    fn another_run_at_its_address_is_not_the_master() {
        let mut copies = Copies::new(Time(0));
        assert!(copies.watch(Some(MASTER)) && !copies.watch(Some(MASTER)));
        copies.see(MASTER.addr, RedisView::Busy, Time(1));
        assert_eq!(copies.watched().map(|it| (it.gone, it.heard)), Some((false, Some(Time(1)))));
        copies.see(MASTER.addr, RedisView::Gone, Time(2));
        assert!(copies.watched_run(MASTER.run_id).is_some_and(|it| it.gone));
        assert!(copies.watched_run(Id([2; 20])).is_none());
        assert!(copies.watch(Some(Master { run_id: Id([2; 20]), ..MASTER })));
        assert!(copies.watched().is_some_and(|it| !it.gone && it.heard.is_none()));
    }
}
