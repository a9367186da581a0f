//! Requests over HTTP that are not answered yet.

use std::collections::BTreeMap;

use hive_election::{Ask, Epoch, Input, Verdict};
use hive_http::{Asked, Reply};
use hive_status::requester::Requester;
use tokio::sync::oneshot;

/// Maximum number of waiting requests.
const WAITING_MAX: usize = 64;

/// A request of a person.
pub(super) struct Request {
    pub ask: Ask,
    pub requester: Requester,
    /// The epoch in which it came.
    pub epoch: Epoch,
}

/// The running requests, by the token that the election answers with.
#[derive(Default)]
pub(super) struct Asks {
    waiting: BTreeMap<u64, (Request, oneshot::Sender<Reply>)>,
    token: u64,
}

impl Asks {
    /// Accepts a request in this epoch; `None`: it was refused and answered.
    pub fn take(&mut self, asked: Asked, epoch: Epoch) -> Option<Input> {
        if self.waiting.len() >= WAITING_MAX {
            self.waiting.retain(|_, (_, reply)| !reply.is_closed());
        }
        if self.waiting.len() >= WAITING_MAX {
            let text = format!("{WAITING_MAX} questions wait for an answer already: ask again");
            // The client may have disconnected.
            let _ = asked.reply.send(Err((Verdict::Conflict, text)));
            return None;
        }
        self.token += 1;
        let Asked { ask, requester, reply } = asked;
        self.waiting.insert(self.token, (Request { ask, requester, epoch }, reply));
        Some(Input::Ask { token: self.token, ask })
    }

    /// Forwards the answer, if the client still waits. Returns the request.
    pub fn answer(&mut self, token: u64, verdict: Verdict, text: String) -> Option<Request> {
        let (request, reply) = self.waiting.remove(&token)?;
        let _ = reply.send(match verdict {
            Verdict::Done => Ok(text),
            _ => Err((verdict, text)),
        });
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(asks: &mut Asks) -> (Option<u64>, oneshot::Receiver<Reply>) {
        let (reply, answer) = oneshot::channel();
        let asked =
            Asked { ask: Ask::Pause { lasting: None }, requester: Requester::default(), reply };
        let token = match asks.take(asked, Epoch(1)) {
            Some(Input::Ask { token, .. }) => Some(token),
            _ => None,
        };
        (token, answer)
    }

    #[test]
    fn everybody_gets_the_answer_to_their_own_question() {
        let mut asks = Asks::default();
        let (first, mut one) = ask(&mut asks);
        let (second, mut two) = ask(&mut asks);
        asks.answer(second.expect("taken"), Verdict::Done, "two".to_owned());
        asks.answer(99, Verdict::Done, "nobody asked".to_owned());
        assert!(one.try_recv().is_err(), "not answered yet");
        assert_eq!(two.try_recv().expect("answered"), Ok("two".to_owned()));
        asks.answer(first.expect("taken"), Verdict::Failed, "one".to_owned());
        let refused = Err((Verdict::Failed, "one".to_owned()));
        assert_eq!(one.try_recv().expect("answered"), refused);
    }

    #[test]
    fn questions_are_bounded_and_those_who_left_make_room() {
        let mut asks = Asks::default();
        let mut waiting: Vec<_> = (0..WAITING_MAX).map(|_| ask(&mut asks).1).collect();
        let (token, mut answer) = ask(&mut asks);
        assert_eq!(token, None);
        let refused = answer.try_recv().expect("answered at once");
        assert!(matches!(refused, Err((Verdict::Conflict, _))), "{refused:?}");
        waiting.pop();
        assert!(ask(&mut asks).0.is_some());
    }
}
