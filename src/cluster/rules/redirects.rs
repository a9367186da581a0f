//! Whether redirects name pods or addresses. A Redis that prefers names redirects to `?` for a node
//! whose name it lacks. So names come after all nodes have one, and go before a node without one
//! opens.

use super::{Action, Cluster, Decision, Pod, Wait};
use crate::report::Redirects;
use crate::table::Node;

impl Cluster<'_> {
    pub(super) fn update_redirects(&self, decision: &mut Decision) {
        let Some(redirects) = self.me.server.redirects else { return };
        // Clients learn of masters with slots and of replicas, also of a dead one until Cluster has
        // agreed on that, but not of a node that this one knows from gossip alone.
        let is_shown = |node: &&Node| {
            let is_gone = (node.ip.is_none() || node.is_suspected()) && self.is_calm();
            node.has_slots() || (node.master().is_some() && !is_gone)
        };
        let lacks_name =
            self.me.table().nodes().filter(is_shown).any(|node| node.hostname.is_none());
        // A node that starts does as the open ones do.
        let counts =
            |pod: &&Pod<'_>| pod.id() == self.me.id() || (pod.server.open && !self.me.server.open);
        let has_switched = self
            .pods
            .iter()
            .filter(counts)
            .any(|pod| pod.server.redirects == Some(Redirects::Names));
        decision.ask_everyone |= lacks_name || redirects == Redirects::Addresses;
        // A table lacks the name of a restarted node for a moment. Only a report ends the names,
        // because clients with TLS cannot use addresses.
        let wanted = match self.all_have_names() && (has_switched || !lacks_name) {
            true => Redirects::Names,
            false => Redirects::Addresses,
        };
        decision.actions.extend((wanted != redirects).then_some(Action::SetRedirects(wanted)));
    }

    /// Succeeds if this node can open: it will redirect as the others do, and they can name it.
    pub(super) fn knows_names(&self) -> Result<(), Wait> {
        let knows = |pod: Pod<'_>, other: Pod<'_>| {
            let entry = pod.table().get(other.id()).filter(|node| !node.is_suspected());
            entry.is_none_or(|it| it.hostname.is_some() && it.hostname == other.node().hostname)
        };
        let agrees = |other: Pod<'_>| match self.all_have_names() {
            true => knows(self.me, other) && knows(other, self.me),
            false => other.server.redirects != Some(Redirects::Names),
        };
        let other = self.other_pods().find(|other| !agrees(*other));
        other.map_or(Ok(()), |other| Err(Wait::Hostnames(other.member().to_owned())))
    }

    fn all_have_names(&self) -> bool {
        self.pods.iter().all(|pod| pod.server.redirects.is_some())
    }
}
