//! Admin requests (switchover, pause, restore, ...) that wait for the election's answer.

use std::collections::BTreeMap;

use hive_election::{AdminRequest, AdminResult, Epoch, Input};
use hive_status::admin::{AdminCall, AdminReply, Requester};
use tokio::sync::oneshot;

/// Further requests are refused while this many wait, so that clients cannot fill the memory.
const MAX_PENDING_REQUESTS: usize = 64;

/// The waiting requests, by the token that the election repeats in its answer.
#[derive(Default)]
pub(super) struct PendingRequests {
    by_token: BTreeMap<u64, (PendingRequest, oneshot::Sender<AdminReply>)>,
    last_token: u64,
}

/// The details of a waiting request, kept so that the journal can record it with its answer.
pub(super) struct PendingRequest {
    pub request: AdminRequest,
    pub requester: Requester,
    /// The epoch in which the request arrived.
    pub epoch: Epoch,
}

impl PendingRequests {
    /// Remembers a request and returns the input for the election. If too many requests wait,
    /// refuses it and returns `None`.
    pub fn register(&mut self, call: AdminCall, epoch: Epoch) -> Option<Input> {
        if self.by_token.len() >= MAX_PENDING_REQUESTS {
            self.by_token.retain(|_, (_, reply)| !reply.is_closed());
        }
        if self.by_token.len() >= MAX_PENDING_REQUESTS {
            let text =
                format!("{MAX_PENDING_REQUESTS} questions wait for an answer already: ask again");
            // The client may have disconnected.
            let _ = call.reply.send(Err((AdminResult::Conflict, text)));
            return None;
        }
        self.last_token += 1;
        let AdminCall { request, requester, reply } = call;
        let pending = PendingRequest { request: request.clone(), requester, epoch };
        self.by_token.insert(self.last_token, (pending, reply));
        Some(Input::AdminRequest { token: self.last_token, request })
    }

    /// Passes the election's answer to the client, if it still waits. Returns the request.
    pub fn complete(
        &mut self,
        token: u64,
        result: AdminResult,
        text: String,
    ) -> Option<PendingRequest> {
        let (request, reply) = self.by_token.remove(&token)?;
        let _ = reply.send(match result {
            AdminResult::Done => Ok(text),
            _ => Err((result, text)),
        });
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn submit(pending: &mut PendingRequests) -> (Option<u64>, oneshot::Receiver<AdminReply>) {
        let (reply, response) = oneshot::channel();
        let call = AdminCall {
            request: AdminRequest::Pause { duration: None },
            requester: Requester::default(),
            reply,
        };
        let token = match pending.register(call, Epoch(1)) {
            Some(Input::AdminRequest { token, .. }) => Some(token),
            _ => None,
        };
        (token, response)
    }

    #[test]
    fn each_request_gets_its_own_response() {
        let mut pending = PendingRequests::default();
        let (first, mut first_response) = submit(&mut pending);
        let (second, mut second_response) = submit(&mut pending);
        pending.complete(second.expect("accepted"), AdminResult::Done, "two".to_owned());
        pending.complete(99, AdminResult::Done, "nobody asked".to_owned());
        assert!(first_response.try_recv().is_err(), "not answered yet");
        assert_eq!(second_response.try_recv().expect("answered"), Ok("two".to_owned()));
        pending.complete(first.expect("accepted"), AdminResult::Failed, "one".to_owned());
        let refused = Err((AdminResult::Failed, "one".to_owned()));
        assert_eq!(first_response.try_recv().expect("answered"), refused);
    }

    #[test]
    fn pending_requests_are_bounded_and_abandoned_ones_are_dropped() {
        let mut pending = PendingRequests::default();
        let mut waiting: Vec<_> =
            (0..MAX_PENDING_REQUESTS).map(|_| submit(&mut pending).1).collect();
        let (token, mut response) = submit(&mut pending);
        assert_eq!(token, None);
        let refused = response.try_recv().expect("answered at once");
        assert!(matches!(refused, Err((AdminResult::Conflict, _))), "{refused:?}");
        waiting.pop();
        assert!(submit(&mut pending).0.is_some());
    }
}
