//! ELECTION 2.11 and 2.12: the data of the hive is replaced by a file, or by the data of a server outside of the hive.
//!
//! One replica leaves its master and loads the file, which its sidecar sends like a master. Until the file is
//! complete, this copy counts as empty, and nothing else changes. Then it ranks before all data that was there before
//! ([`Term::restores`]): the leader steps down for it (4.8), and every other node takes it, also one that was away.
//!
//! The data of a living server arrives in the same way, and then continues to change. It stays without a rank until that
//! server stops accepting writes.

mod first;
mod handover;

use alloc::format;
use alloc::string::String;

use crate::Core;
use crate::frame::Verdict;
use crate::io::{Action, RedisOrder};
use crate::outputs::kept::KeptCopy;
use crate::types::{CopyState, Passport, RedisAddr, ReplId, Root, RunId, Term};
use crate::waits::{Wait, WaitsFor};

const SUSPENDED: &str =
    "this node was suspended for longer than --peer-timeout: restore the file again";

/// A file on its way into the local Redis.
#[derive(Debug)]
pub(super) struct Restoring {
    /// The request that is answered at the end.
    token: u64,
    /// The Redis that loads it.
    run_id: RunId,
    /// Where its sidecar sends it.
    from: RedisAddr,
    /// The replication id that the data gets; `None`: the data still changes, until
    /// [`Ask::Cutover`](crate::io::Ask::Cutover) ends that.
    replid: Option<ReplId>,
    root: Root,
    /// What it is for.
    of: Of,
    /// Redis has all data, which gets this term.
    term: Option<Term>,
}

/// What new data is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Of {
    /// A file replaces the data of the hive (2.11).
    Restore,
    /// The data of another server does (2.12).
    Import,
    /// An empty hive begins with a file (2.13).
    First,
}

/// A file in the local Redis that no leader has taken yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restored {
    run_id: RunId,
    /// The person who asked for it was told that it failed.
    late: bool,
}

impl Core {
    /// Lets the local Redis load the file that is sent from this address, or follow the server behind it, whose data has no
    /// final replication id.
    pub(super) fn begin_restore(&mut self, token: u64, from: RedisAddr, replid: Option<ReplId>) {
        let (admitted, of) = match replid {
            None => (self.may_import(), Of::Import),
            Some(_) => (self.may_restore(), Of::Restore),
        };
        match admitted {
            Ok((run_id, root)) => {
                let term = None;
                self.restoring = Some(Restoring { token, run_id, from, replid, root, of, term });
            }
            Err((verdict, text)) => self.out.push(Action::Answer { token, verdict, text }),
        }
    }

    /// Answers whether the local Redis could follow another server now.
    pub(super) fn answer_import(&mut self, token: u64) {
        let (verdict, text) = match self.may_import() {
            Err(refusal) => refusal,
            Ok(_) => (Verdict::Done, String::from("the local Redis can follow another server")),
        };
        self.out.push(Action::Answer { token, verdict, text });
    }

    fn may_import(&self) -> Result<(RunId, Root), (Verdict, String)> {
        self.spares_copy().and_then(|()| self.may_restore())
    }

    /// The file is not sent any longer. If Redis does not have all of it, it returns to its master. If no leader
    /// has taken a loaded file by now, it never replaces the data of the hive.
    pub(super) fn end_restore(&mut self, token: u64) {
        // Detached by an order that is out, data without a lineage and a term could win by its size.
        if self.restoring.as_ref().is_some_and(|restoring| restoring.term.is_none()) {
            self.fail_restore("the file did not arrive completely");
        }
        if let Some(restored) = &mut self.restored {
            restored.late = true;
            self.refresh_restored();
        }
        let text = String::from("the local Redis receives no file");
        self.out.push(Action::Answer { token, verdict: Verdict::Done, text });
    }

    /// 3: this process was suspended. Clients have written to the present data since, and nobody may expect the restore any
    /// more. So the file never replaces it. The server of an import refuses writes until the hive has its data.
    pub(super) fn outdate_restore(&mut self) {
        if let Some(restoring) = self.restoring.as_mut().filter(|it| it.of == Of::Restore) {
            match &mut restoring.term {
                // Redis may have been ordered to detach from the file, so its copy gets this term.
                Some(term) => *term = Term::default(),
                None => self.fail_restore(SUSPENDED),
            }
        }
        if self.restored.take().is_some() {
            self.rank_last();
        }
    }

    /// The data of the followed server replaces that of the hive.
    pub(super) fn cut_over(&mut self, token: u64, replid: ReplId, trial: bool) {
        let (verdict, text) = match self.may_cut_over(replid) {
            Err(refusal) => refusal,
            Ok(()) => (Verdict::Done, String::from("the local Redis has the data")),
        };
        if verdict == Verdict::Done && !trial {
            if let Some(restoring) = &mut self.restoring {
                restoring.replid = Some(replid);
            }
            // Clients wait for this.
            self.refresh_restore();
        }
        self.out.push(Action::Answer { token, verdict, text });
    }

    fn may_cut_over(&self, replid: ReplId) -> Result<(), (Verdict, String)> {
        let refused = |why: &str| Err((Verdict::Conflict, String::from(why)));
        let Some(restoring) = self.restoring.as_ref().filter(|it| it.replid.is_none()) else {
            return refused("the local Redis follows no other server");
        };
        self.allows_restore()?;
        let passport = self.local.passport().filter(|_| self.local.answers());
        let has = |it: &Passport| it.run_id == restoring.run_id && it.replid == replid;
        match passport.filter(|passport| has(passport) && !passport.loading) {
            Some(_) => Ok(()),
            None => {
                let why = "the local Redis does not have all data yet";
                Err((Verdict::Unfit, String::from(why)))
            }
        }
    }

    /// The run that may load a file now, and the lineage of its copy.
    ///
    /// # Errors
    ///
    /// Why there is none, as a sentence for people. [`Verdict::Unfit`]: a copy is not in sync, which can change soon.
    fn may_restore(&self) -> Result<(RunId, Root), (Verdict, String)> {
        let refused = |why: &str| Err((Verdict::Conflict, String::from(why)));
        let unfit = |why| Err((Verdict::Unfit, why));
        let Some(led) = self.leadership().filter(|_| self.role.follows()) else {
            return unfit(format!(
                "{} has no leader, or leads: send the file to a replica",
                self.set.me
            ));
        };
        if self.restoring.is_some() {
            return refused("the local Redis receives other data already");
        }
        self.allows_restore()?;
        let copy = self.local.copy().filter(|copy| copy.current && self.local.answers());
        let Some(copy) = copy else {
            return unfit(format!("the copy of {} is not in sync", self.set.me));
        };
        let incomplete = self.peers.states(self.now()).find(|(_, _, state)| {
            !state.witness && state.copy.is_none_or(|copy| copy.state != CopyState::Complete)
        });
        match incomplete {
            Some((node, _, _)) => {
                unfit(format!("the Redis of {node} has no complete copy: try again later"))
            }
            None => Ok((copy.passport.run_id, led.master.root)),
        }
    }

    /// 8.3: while the local Redis follows another server, for days perhaps, writes are confirmed by the others. A file is
    /// loaded soon, and a hive without keys has no writers.
    fn spares_copy(&self) -> Result<(), (Verdict, String)> {
        let written = self.master_copy().is_some_and(|copy| copy.passport.keys > 0);
        let needs_all = self.sync.is_on() && !self.set.sync_preferred;
        match self.sync_view().filter(|_| written && needs_all) {
            Some(sync) if sync.confirming <= sync.needed => Err((
                Verdict::Unfit,
                format!(
                    "--sync-replicas {}: writes to the hive would wait while a replica follows another server: start one \
                     more node first, or import into a hive without keys",
                    sync.needed
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Whether the settings and the other nodes allow to replace the data.
    fn allows_restore(&self) -> Result<(), (Verdict, String)> {
        let refused = |why: &str| Err((Verdict::Conflict, String::from(why)));
        if self.paused() {
            return refused("failovers are paused: run `redis-hive resume` first");
        }
        if self.stop.is_asked() {
            return refused("this node is stopping");
        }
        if !self.ranks_by_term() {
            return refused(
                "a node runs a version that would not keep the new data: update all nodes first",
            );
        }
        Ok(())
    }

    /// Notices that Redis has loaded the file, and then that it is detached: from then on its copy counts.
    pub(super) fn refresh_restore(&mut self) {
        self.refresh_restored();
        // If all servers restart empty later, the backups are compared again.
        self.begins_empty &= self.leadership().is_none();
        let Some(restoring) = &self.restoring else { return };
        let (replid, root, of) = (restoring.replid, restoring.root, restoring.of);
        let first = of == Of::First;
        if first && restoring.term.is_none() && self.has_begun_otherwise() {
            return self.fail_restore("the hive has data by now");
        }
        let passport = self.local.passport();
        let Some(passport) = passport.filter(|it| it.run_id == restoring.run_id) else {
            return self.fail_restore("the local Redis has ended: see its log");
        };
        if replid != Some(passport.replid) || passport.loading {
            return;
        }
        // Loading takes a while, and a pause may have begun meanwhile.
        let unranked = !first && restoring.term.is_none();
        if unranked && let Err((_, why)) = self.allows_restore() {
            return self.fail_restore(&why);
        }
        let term = match restoring.term {
            Some(term) => term,
            None if first => self.first_term(),
            None => self.restored_term(),
        };
        if passport.parked() {
            self.local.take_root(root);
            self.local.set_term(Some(term));
            let replaces = term.restores > 0;
            if replaces {
                // 8.3: nothing that was acknowledged before has to be in the data from now on.
                self.sync.copy_counts();
            }
            if of == Of::Restore && !replaces {
                return self.fail_restore(SUSPENDED);
            }
            // The other server may be lost, but a file still exists.
            if of == Of::Restore {
                self.restored = Some(Restored { run_id: passport.run_id, late: false });
            }
            if let Some(restoring) = self.restoring.take() {
                let text = String::from("the local Redis has the data of the file");
                self.out.push(Action::Answer {
                    token: restoring.token,
                    verdict: Verdict::Done,
                    text,
                });
            }
        } else if let Some(restoring) = &mut self.restoring {
            restoring.term = Some(term);
            // A sidecar that restarts after this knows what the copy is worth.
            self.keep();
        }
    }

    /// A leader takes new data at once, or not at all: what clients write meanwhile would be lost. So the data loses its
    /// rank when a pause begins, or when the request has failed.
    fn refresh_restored(&mut self) {
        let Some(Restored { run_id, late }) = self.restored else { return };
        let passport = self.local.passport();
        let waits = passport.is_some_and(|it| it.run_id == run_id && it.parked());
        // While clients are held, the leader is handing over to this node.
        let ends = (late || self.paused()) && !self.holds.is_on();
        if waits && ends {
            self.rank_last();
        }
        if !waits || ends {
            self.restored = None;
        }
    }

    /// All other copies of the hive rank before the local one, so it is replaced by theirs.
    fn rank_last(&mut self) {
        self.local.set_term(Some(Term::default()));
        self.sync.lose_copy();
    }

    /// Above the terms of all known copies.
    fn restored_term(&self) -> Term {
        let reach = self.reach();
        let known = reach.copies.iter().filter_map(|copy| copy.term).chain(self.master_term());
        let restores = known.map(|term| term.restores).max().unwrap_or_default();
        Term { restores: restores.saturating_add(1), epoch: self.epochs.highest() }
    }

    fn fail_restore(&mut self, why: &str) {
        if let Some(restoring) = self.restoring.take() {
            let (token, text) = (restoring.token, String::from(why));
            self.out.push(Action::Answer { token, verdict: Verdict::Failed, text });
        }
    }

    /// What the local Redis has to do for the file; the outer `None`: it receives none.
    pub(super) fn order_of_restore(&self, passport: &Passport) -> Option<Option<RedisOrder>> {
        let restoring = self.restoring.as_ref()?;
        Some(match restoring.term {
            Some(_) => (!passport.parked()).then_some(RedisOrder::Park),
            None => {
                let there = self.local.replicates(restoring.from);
                (!there).then_some(RedisOrder::Follow(restoring.from))
            }
        })
    }

    /// Data that is complete and does not count yet.
    pub(super) fn restored_copy(&self) -> Option<KeptCopy> {
        let restoring = self.restoring.as_ref()?;
        let (replid, term) = restoring.replid.zip(restoring.term)?;
        Some(KeptCopy { replid, term, root: Some(restoring.root) })
    }

    /// Whether no leader has taken the restored copy yet. A sidecar that restarts now cannot know later whether clients
    /// have written to the present data since, so the copy gets no rank in the stored text.
    pub(super) fn awaits_taker(&self) -> bool {
        let ready = |it: &Restoring| it.of == Of::Restore && it.term.is_some();
        self.restored.is_some() || self.restoring.as_ref().is_some_and(ready)
    }

    /// An empty node waits for the file that its Redis receives.
    pub(super) fn waits_for_file(&self) -> Result<(), Wait> {
        match self.restoring {
            None => Ok(()),
            Some(_) => Err(WaitsFor::Itself.because("the local Redis receives other data")),
        }
    }
}
