//! Requests of people to a node (ELECTION 6), and their results.

use alloc::format;
use alloc::string::String;
use core::net::IpAddr;

use crate::Core;
use crate::frame::{Answer, Message, Request, Verdict};
use crate::io::{Action, Ask};
use crate::switchover::change::Asker;
use crate::types::NodeId;

impl Core {
    /// Processes requests, and reports their results.
    pub(crate) fn serve_asks(&mut self) {
        for (token, ask) in self.inbox.take_asks() {
            match ask {
                Ask::Pause { lasting: Some(_) } | Ask::Resume if self.pause.is_handed_over() => {
                    self.keep_pause(token);
                }
                Ask::Pause { lasting } => self.begin_pause(token, lasting),
                Ask::Resume | Ask::TakeBack => self.end_pause(token),
                Ask::Restore { from, replid } => self.begin_restore(token, from, Some(replid)),
                Ask::Import { from } => self.begin_restore(token, from, None),
                Ask::MayImport => self.answer_import(token),
                Ask::Cutover { replid, trial } => self.cut_over(token, replid, trial),
                Ask::Begin(first) => self.begin_first(token, first),
                Ask::EndRestore => self.end_restore(token),
                Ask::Switchover { to } => {
                    if let Err((verdict, text)) = self.ask_change(token, to) {
                        self.out.push(Action::Answer { token, verdict, text });
                    }
                }
            }
        }
        for (from, request) in self.inbox.take_requests() {
            self.serve_request(from, request);
        }
        self.answer_people();
    }

    fn ask_change(&mut self, token: u64, to: Option<IpAddr>) -> Result<(), (Verdict, String)> {
        let conflict = |text: &str| (Verdict::Conflict, String::from(text));
        if self.paused() {
            return Err(conflict("failovers are paused: run `redis-hive resume` first"));
        }
        let from = self.leadership().ok_or_else(|| conflict("there is no leader now"))?;
        let to = to.map(|ip| self.node_at(ip)).transpose()?;
        if to == Some(from.leader) && from.master.addr.ip == from.leader.ip {
            return Err((Verdict::Done, format!("{} is already the leader", from.leader)));
        }
        if self.requests.are_full() {
            return Err(conflict("too many requests are waiting"));
        }
        if from.leader == self.set.me {
            self.begin_change(to, Asker::Person)?;
        } else {
            let request = Request { epoch: from.epoch, to };
            self.send(from.leader, Message::Request(request));
        }
        let since = self.now();
        self.requests.add(token, from, to, since);
        Ok(())
    }

    fn node_at(&self, ip: IpAddr) -> Result<NodeId, (Verdict, String)> {
        let ip = ip.to_canonical();
        let all = self.peers.states(self.now()).map(|(node, _, _)| node).chain([self.set.me]);
        all.into_iter().find(|node| node.ip == ip).ok_or_else(|| {
            (Verdict::Unfit, format!("{ip} is not a known node: see `redis-hive status`"))
        })
    }

    /// A peer passes a request on.
    fn serve_request(&mut self, from: NodeId, request: Request) {
        let led = self.leadership().filter(|led| led.leader == self.set.me);
        let begun = match led {
            None => Err((Verdict::Conflict, format!("{} is no longer the leader", self.set.me))),
            Some(led) if led.epoch != request.epoch => Err((
                Verdict::Conflict,
                format!(
                    "the epoch is {}, not {}: another change came first",
                    led.epoch, request.epoch
                ),
            )),
            Some(_) => self.begin_change(request.to, Asker::Peer(from, request.epoch)),
        };
        if let Err((verdict, reason)) = begun {
            let answer = Answer { epoch: request.epoch, verdict, reason };
            self.send(from, Message::Answer(answer));
        }
    }

    /// Reports the result of the switchover that people requested from this node.
    pub(crate) fn settle_asks(&mut self, verdict: Verdict, reason: &str) {
        self.requests.ended(self.set.me, None, verdict, reason);
    }

    fn answer_people(&mut self) {
        for (token, verdict, text) in self.requests.take_results(self.leadership(), self.now()) {
            self.out.push(Action::Answer { token, verdict, text });
        }
    }
}
