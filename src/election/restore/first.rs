//! ELECTION 2.13: an empty hive begins with a backup (`--restore-from`).
//!
//! The driver compares the backups of all nodes. Until one of them is loaded, or there is none, no empty Redis becomes the
//! first master.

use alloc::format;
use alloc::string::String;

use super::{PendingRestore, RestoreKind};
use crate::Election;
use crate::frame::{AdminResult, Heartbeat};
use crate::io::{Action, InitialData, RedisOrder};
use crate::members::Member;
use crate::state::Role;
use crate::types::{CopyState, ReplicationInfo, Term};
use crate::waits::{WaitKind, WaitReason};

impl Election {
    /// Whether this node still waits for the choice of a backup.
    pub(crate) fn needs_backup_choice(&self) -> bool {
        self.settings.has_restore_source && !self.bootstrap_empty
    }

    /// An empty Redis does not become master before that.
    pub(crate) fn require_backup_choice(&self) -> Result<(), WaitReason> {
        match self.needs_backup_choice() {
            true => Err(WaitKind::LocalNode
                .with_text("the hive is empty, and begins with a backup (--restore-from)")),
            false => Ok(()),
        }
    }

    /// With `--restore-from` every member must have answered: one that comes late may have newer data.
    pub(crate) fn require_all_members(&self) -> Result<(), WaitReason> {
        let is_heard = |member: &Member| {
            let has_name = |heartbeat: &Heartbeat| heartbeat.membership.name == member.name;
            member.name == self.settings.member_name
                || self.peers.heartbeats(self.now()).any(|(_, _, heartbeat)| has_name(heartbeat))
        };
        let mut members = self.settings.members.iter().filter(|member| !member.witness);
        match members.find(|member| self.needs_backup_choice() && !is_heard(member)) {
            None => Ok(()),
            Some(missing) => Err(WaitKind::Node.with_text(format!(
                "the hive is empty, and {} is not there yet: it may have data",
                missing.name
            ))),
        }
    }

    /// The hive, which has no copy, begins with this data.
    pub(crate) fn handle_bootstrap(&mut self, token: u64, data: InitialData) {
        let (result, message) = match (self.validate_bootstrap(), data) {
            (Err(reason), _) => (AdminResult::Conflict, reason),
            (Ok(empty), InitialData::Backup { from, replid }) => {
                let (run_id, lineage, replid) = (empty.run_id, replid, Some(replid));
                let (kind, term) = (RestoreKind::Bootstrap, None);
                self.restore =
                    Some(PendingRestore { token, run_id, from, replid, lineage, kind, term });
                return;
            }
            // A promotion gives them a backlog. So the copy is complete, and elected like one whose sidecar has restarted.
            (Ok(empty), InitialData::Disk)
                if empty.keys > 0 && !empty.is_loading_from_sidecar() =>
            {
                self.send_local_order(RedisOrder::Promote { was_empty: true });
                (
                    AdminResult::Done,
                    String::from("the hive begins with the data of the local Redis"),
                )
            }
            (Ok(empty), InitialData::Empty) if empty.keys == 0 => {
                self.bootstrap_empty = true;
                (AdminResult::Done, String::from("the hive begins without data"))
            }
            (Ok(_), _) => {
                (AdminResult::Conflict, String::from("the local Redis has restarted meanwhile"))
            }
        };
        self.actions.push(Action::AdminResponse { token, result, message });
    }

    /// The local Redis, if the whole hive is empty, as far as it can be known.
    fn validate_bootstrap(&self) -> Result<ReplicationInfo, String> {
        if !matches!(self.role.current(), Role::Candidate(_)) {
            return Err(String::from("this node has just started, or has a leader"));
        }
        if self.is_paused() || self.shutdown.is_requested() {
            return Err(String::from("failovers are paused, or this node is stopping"));
        }
        if let Some(surviving) = self.surviving_master() {
            return Err(format!("the master {} is alive", surviving.master.addr));
        }
        self.require_no_data_anywhere().map_err(|wait| wait.text)?;
        let copy = self.local.copy().filter(|_| self.local.is_responsive());
        let empty = copy.filter(|copy| copy.state == CopyState::Empty);
        empty
            .map(|copy| copy.info)
            .ok_or_else(|| String::from("the local Redis has data, or does not answer"))
    }

    /// While the backup is loaded: why it must not replace anything any more.
    pub(super) fn hive_has_data(&self) -> bool {
        self.leadership().is_some() || self.require_no_peer_data().is_err()
    }

    /// The term of the first data: any data that was there before is worth more.
    pub(super) fn bootstrap_term(&self) -> Term {
        Term::default()
    }
}
