//! ELECTION 2.13: an empty hive begins with a backup (`--restore-from`).
//!
//! The driver compares the backups of all nodes. Until one of them is loaded, or there is none, no empty Redis becomes the
//! first master.

use alloc::format;
use alloc::string::String;

use super::{Of, Restoring};
use crate::Core;
use crate::frame::{State, Verdict};
use crate::io::{Action, FirstData, RedisOrder};
use crate::members::Member;
use crate::state::Role;
use crate::types::{CopyState, Passport, Term};
use crate::waits::{Wait, WaitsFor};

impl Core {
    /// Whether this node still waits for the choice of a backup.
    pub(crate) fn wants_backup(&self) -> bool {
        self.set.restores && !self.begins_empty
    }

    /// An empty Redis does not become master before that.
    pub(crate) fn waits_for_backup(&self) -> Result<(), Wait> {
        match self.wants_backup() {
            true => Err(WaitsFor::Itself
                .because("the hive is empty, and begins with a backup (--restore-from)")),
            false => Ok(()),
        }
    }

    /// With `--restore-from` every member must have answered: one that comes late may have newer data.
    pub(crate) fn missing_member(&self) -> Result<(), Wait> {
        let heard = |member: &Member| {
            let is_it = |state: &State| state.membership.name == member.name;
            member.name == self.set.member_name
                || self.peers.states(self.now()).any(|(_, _, state)| is_it(state))
        };
        let mut members = self.set.members.iter().filter(|member| !member.witness);
        match members.find(|member| self.wants_backup() && !heard(member)) {
            None => Ok(()),
            Some(missing) => Err(WaitsFor::Node.because(format!(
                "the hive is empty, and {} is not there yet: it may have data",
                missing.name
            ))),
        }
    }

    /// The hive, which has no copy, begins with this data.
    pub(crate) fn begin_first(&mut self, token: u64, first: FirstData) {
        let (verdict, text) = match (self.may_begin(), first) {
            (Err(why), _) => (Verdict::Conflict, why),
            (Ok(empty), FirstData::Backup { from, replid }) => {
                let (run_id, root, replid) = (empty.run_id, replid, Some(replid));
                let (of, term) = (Of::First, None);
                self.restoring = Some(Restoring { token, run_id, from, replid, root, of, term });
                return;
            }
            // A promotion gives them a backlog. So the copy is complete, and elected like one whose sidecar has restarted.
            (Ok(empty), FirstData::Disk) if empty.keys > 0 && !empty.takes_file() => {
                self.order_redis(RedisOrder::Promote { first: true });
                (Verdict::Done, String::from("the hive begins with the data of the local Redis"))
            }
            (Ok(empty), FirstData::Nothing) if empty.keys == 0 => {
                self.begins_empty = true;
                (Verdict::Done, String::from("the hive begins without data"))
            }
            (Ok(_), _) => {
                (Verdict::Conflict, String::from("the local Redis has restarted meanwhile"))
            }
        };
        self.out.push(Action::Answer { token, verdict, text });
    }

    /// The local Redis, if the whole hive is empty, as far as it can be known.
    fn may_begin(&self) -> Result<Passport, String> {
        if !matches!(self.role.now(), Role::Candidate(_)) {
            return Err(String::from("this node has just started, or has a leader"));
        }
        if self.paused() || self.stop.is_asked() {
            return Err(String::from("failovers are paused, or this node is stopping"));
        }
        if let Some(living) = self.living() {
            return Err(format!("the master {} is alive", living.master.addr));
        }
        self.holds_nobody().map_err(|wait| wait.text)?;
        let copy = self.local.copy().filter(|_| self.local.answers());
        let empty = copy.filter(|copy| copy.state == CopyState::Blank);
        empty
            .map(|copy| copy.passport)
            .ok_or_else(|| String::from("the local Redis has data, or does not answer"))
    }

    /// While the backup is loaded: why it must not replace anything any more.
    pub(super) fn has_begun_otherwise(&self) -> bool {
        self.leadership().is_some() || self.nobody_heard_holds().is_err()
    }

    /// The term of the first data: any data that was there before is worth more.
    pub(super) fn first_term(&self) -> Term {
        Term::default()
    }
}
