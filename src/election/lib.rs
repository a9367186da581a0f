//! The election: decides which node may lead, and protects the data. It is a pure function of its
//! inputs.
//!
//! No clock, no socket, no thread and no randomness of its own: everything comes in as an argument.
//! The rules are numbered as in docs/election-rules.md. Where to look:
//!
//! | folder or file | holds |
//! |---|---|
//! | `state` | the parts of the state. Only the file of a part changes its fields |
//! | `facts` | what is known: inputs, the ranking of copies (2), probes (4.3) |
//! | `candidate` | an election, from the start of a node to the new master (2.7, 4.2 to 4.6, 4.9) |
//! | `follow` | following a leader, and losing it (4.1, 4.7) |
//! | `leader` | leading, stepping down, two leaders (4.8, 4.11, 5) |
//! | `switchover` | requests of people, planned changes of the master, stopping, pause mode (6) |
//! | `outputs` | orders to the own Redis (2.8, 2.10, 7), routes, state messages |
//! | `lease`, `members` | `--quorum` and `--members` (8) |
//! | `sync`, `epochs`, `markers` | `--sync-replicas` (8.3) |
//! | `restore` | replacing the data of the hive by a file (2.11) |
//! | `timing` | every duration |
//! | `events` | what people hear of all this |
//!
//! The contract with the driver:
//! 1. Call [`Core::handle`] with one input and the clocks, then execute all actions in their order.
//! 2. Read all input that waits; when none is left and [`Core::deadline`] has come, hand in [`Input::Tick`].
//! 3. Sleep until the next input or the deadline.
//!
//! [`Core::take_events`] returns what people should hear of. The driver has to call it after every turn.
//!
//! An input only records facts; the tick judges them, so that all waiting input is read before any
//! timer is judged (ELECTION 3).

#![no_std]

extern crate alloc;

mod candidate;
mod cause;
mod epochs;
pub mod events;
#[cfg(feature = "testing")]
pub mod examples;
mod facts;
mod follow;
pub mod frame;
mod invariants;
pub mod io;
mod leader;
mod lease;
mod markers;
pub mod members;
mod outputs;
mod restore;
pub mod settings;
mod state;
mod switchover;
mod sync;
mod timing;
mod trouble;
pub mod types;
mod waits;
mod word;

use alloc::vec::Vec;
use core::time::Duration;

pub use cause::Cause;
pub use facts::copies::{given_up, state_of};
use facts::outside::Outside;
pub use frame::{Frame, Message, Verdict};
pub use io::{
    Action, Ask, Clocks, Dialled, FirstData, Input, OrderError, RedisOrder, RedisView, Target,
};
use leader::reach::ReachTimer;
use lease::Lease;
pub use markers::{Marker, SyncView};
pub use members::{Member, MembersView, Membership};
pub use outputs::kept::{Kept, KeptCopy, KeptSync};
pub use outputs::view::{PeerView, View};
pub use settings::*;
pub use state::ADDRESSES_MAX;
use state::{
    Clock, Confirms, Copies, Epochs, Holds, Inbox, Local, Look, Members, Orders, Pausing, Peers,
    Requests, Resignations, Role, RoleState, Roster, Routing, Sessions, Speech, Stopping, Stored,
    Story, Syncing,
};
pub use sync::SyncState;
use timing::PEER_FORGOTTEN;
pub use timing::{LATE, PAUSE_MAX};
pub use trouble::{BackupNote, Trouble, Troubles};
pub use types::*;
pub use waits::{Wait, WaitsFor};

/// The state of the election on one node.
#[derive(Debug)]
pub struct Core {
    set: Settings,
    /// Time without the sleeps of this process, and when the next turn is due.
    clock: Clock,

    /// Other nodes: whether they are heard, and their last messages.
    peers: Peers,
    /// The addresses at which nodes may be found.
    roster: Roster,
    /// The own settings of `--members`, and settings of other nodes that outvote them (8.2).
    members: Members,
    /// The own Redis and its copy.
    local: Local,
    /// The texts that nodes store in their Redis (2.6).
    kept: Stored,
    /// Copies elsewhere: the copy of the watched master, and when any copy was last known.
    copies: Copies,
    /// Probes of Redis servers, and their answers (4.3).
    look: Look,
    /// Whether other nodes can use the own Redis.
    outside: Outside,
    /// What came in and waits for a turn.
    inbox: Inbox,

    /// The role, the last leadership, and the vote that is out.
    role: RoleState,
    /// The epochs that are known.
    epochs: Epochs,
    /// The leaders that stepped down, and in whose favour.
    resignations: Resignations,
    /// Which follower reaches more nodes, and since when (4.11).
    reach_timer: ReachTimer,
    /// How long the master may accept writes (8).
    lease: Lease,
    /// Which copies count with `--sync-replicas` (8.3).
    sync: Syncing,
    /// Which writes these copies have.
    confirms: Confirms,

    /// Switchovers that people asked for, until they have a result.
    requests: Requests,
    /// For whom clients are held in a switchover, and when the next one may begin.
    holds: Holds,
    /// Pause mode.
    pause: Pausing,
    /// How far a shutdown is.
    stop: Stopping,

    /// Where the proxies send clients.
    route: Routing,
    /// What the clients of the proxies can have seen.
    sessions: Sessions,
    /// The orders to the own Redis, and their results.
    orders: Orders,
    /// A file that the own Redis loads (2.11).
    restoring: Option<restore::Restoring>,
    /// What it has loaded, until a leader takes it.
    restored: Option<restore::Restored>,
    /// With `--restore-from`: no node has a backup (2.13).
    begins_empty: bool,
    /// What was said to other nodes, and what is due.
    speech: Speech,
    /// Events that were not reported yet.
    story: Story,
    /// What the driver has to do, in this order.
    out: Vec<Action>,
}

impl Core {
    /// A node that has just started.
    pub fn new(set: Settings, clocks: Clocks) -> Core {
        let clock = Clock::new(clocks, !set.ablation.no_gap_counting, set.seed);
        let now = clock.awake();
        Core {
            peers: Peers::new(set.me, set.incarnation, set.peer_timeout),
            roster: Roster::new(set.me, &set.fixed_peers, set.service, now),
            local: Local::default(),
            kept: Stored::default(),
            copies: Copies::new(now),
            sessions: Sessions::default(),
            look: Look::default(),
            outside: Outside::default(),
            epochs: Epochs::new(set.ablation.believes_any_epoch),
            role: RoleState::new(now, clocks.wall),
            resignations: Resignations::default(),
            route: Routing::new(),
            inbox: Inbox::default(),
            orders: Orders::default(),
            restoring: None,
            restored: None,
            begins_empty: false,
            speech: Speech::new(now),
            story: Story::default(),
            out: Vec::new(),
            stop: Stopping::default(),
            requests: Requests::default(),
            holds: Holds::default(),
            pause: Pausing::default(),
            lease: Lease::born_at(clocks.boot),
            members: Members::new(Membership {
                name: set.member_name.clone(),
                quorum: set.quorum,
                members: set.members.clone(),
            }),
            sync: Syncing::new(),
            confirms: Confirms::default(),
            reach_timer: ReachTimer::default(),
            clock,
            set,
        }
    }

    /// Takes one input in. Whatever has to be done is pushed to `out`, in the order to do it.
    pub fn handle(&mut self, clocks: Clocks, input: Input, out: &mut Vec<Action>) {
        self.clock.advance(clocks);
        match input {
            Input::Tick => {
                self.clock.begin_turn();
                self.tick();
                self.check();
            }
            // Clients wait for these, and they change nothing: no turn follows.
            Input::Marker { marker, replid } => self.read_marker(marker, replid),
            Input::Frame(frame) if matches!(frame.message, Message::Confirm(_)) => {
                self.take_confirm(*frame);
            }
            input => {
                self.clock.want_turn();
                self.record(input);
            }
        }
        let next = self.next_turn();
        self.clock.ask(next);
        out.append(&mut self.out);
    }

    /// When a tick is wanted, on the driver's clock; at once after an input.
    pub fn deadline(&self) -> Time {
        self.clock.asked()
    }

    /// The copy of the local Redis, and whether that answers now.
    pub fn copy(&self) -> (Option<Copy>, bool) {
        (self.local.copy(), self.local.answers())
    }

    /// When the local Redis answered last, on the driver's clock. `None`: not since this process was last suspended for
    /// long. The first answer after that does not count: it may have waited in the socket.
    pub fn answered(&self) -> Option<Time> {
        let at = self.local.read_since(self.clock.woke())?;
        Some(self.clock.raw(at))
    }

    fn tick(&mut self) {
        let mut gap = self.clock.take_gap();
        self.refresh();
        self.obey_holds();
        self.serve_asks();
        self.heed_handover();
        self.note_handover();
        self.tell_pause();
        // A turn may end in a role that has something to do at once: three is a leader that resigns,
        // becomes a candidate and follows its successor.
        for _ in 0..3 {
            let before = self.role.name();
            match self.role.now() {
                Role::Starting => self.starting_turn(),
                Role::Candidate(_) => self.candidate_turn(gap),
                Role::Following(_) => self.following_turn(gap),
                Role::Leading(_) => self.leading_turn(gap),
            }
            if self.role.name() == before {
                break;
            }
            gap = Duration::ZERO;
        }
        if self.stop.is_asked() {
            self.stop();
        }
        self.obey_orders();
        self.report_loss();
        self.report_leaderless();
        self.answer_claims();
        self.keep_promise();
        self.try_ports();
        self.steer();
        self.keep();
        self.renew_lease();
        self.await_copies();
        self.speak();
    }

    /// Brings what is derived from the facts up to date.
    fn refresh(&mut self) {
        let now = self.now();
        if self.roster.begin_refresh(now) {
            self.refresh_roster(now);
        }
        self.resignations.forget_old(self.pause.is_on(), now);
        self.refresh_members();
        self.refresh_restore();
        self.refresh_copy(now);
        self.refresh_term(now);
        self.refresh_sync();
        self.mind_outside();
    }

    /// Updates which addresses to connect to, and which nodes are remembered.
    fn refresh_roster(&mut self, now: Time) {
        let heard: Vec<NodeId> = self
            .peers
            .reachable(now)
            .flat_map(|(_, _, state)| state.hears.iter().map(|heard| heard.node))
            .collect();
        self.roster.told(heard.into_iter(), now);
        self.roster.prune(|node| self.peers.heard(node, now).is_some());
        if let Some(wanted) = self.roster.new_targets() {
            self.out.push(Action::Dial(wanted));
        }
        self.forget_silent(now);
    }

    /// Hives that are gone for good and no longer listed leave the record.
    fn forget_silent(&mut self, now: Time) {
        let gone = self.peers.every().filter(|(node, peer)| {
            now.since(peer.heard) > PEER_FORGOTTEN && !self.roster.dials(*node)
        });
        for node in gone.map(|(node, _)| node).collect::<Vec<_>>() {
            self.peers.forget(node);
        }
    }

    fn now(&self) -> Time {
        self.clock.awake()
    }

    /// The leadership that this node follows or leads.
    fn leadership(&self) -> Option<Leadership> {
        self.role.leadership()
    }
}
