//! Which clients this hive serves: none while it is a standby site (`--standby-of`), and none after another hive has taken over
//! its data.

mod copying;

pub use copying::StandbyImporter;
use hive_election::{DataCopy, ElectionStatus, MovePolicy, Route};

/// A route of the election, with its number.
type RouteUpdate = (u64, Route, MovePolicy);

/// Replaces the routes of the election while clients must not be served.
#[derive(Default)]
pub struct StandbyGate {
    /// The first site, for people; `None`: `--standby-of` is not set.
    primary_site: Option<String>,
    /// The hive has no data of its own, as far as it is known.
    is_copying: Option<bool>,
    /// The newest route.
    last_update: Option<RouteUpdate>,
    /// The route that the endpoints have instead.
    override_route: Option<Route>,
}

impl StandbyGate {
    /// `of`: the address of the first site.
    pub fn new(primary_site: Option<String>) -> StandbyGate {
        StandbyGate { primary_site, ..StandbyGate::default() }
    }

    /// The address of the first site while this one copies it; `None`: this hive has data of its own, or is no standby site.
    pub fn primary_site(&self) -> Option<&String> {
        self.primary_site.as_ref().filter(|_| self.is_copying == Some(true))
    }

    /// The route of the endpoints if this is the route of the election.
    pub fn effective_route(&self, route: Route) -> Route {
        self.override_route.clone().unwrap_or(route)
    }

    /// The election has a new route. Returns the one that the endpoints get.
    pub fn handle_route(&mut self, update: RouteUpdate, view: &ElectionStatus) -> RouteUpdate {
        self.observe_master(view);
        self.override_route = self.compute_override(&update.1, view);
        self.last_update = Some(update.clone());
        self.apply_override(update)
    }

    /// Judges the newest route again. Returns what the endpoints get if that has changed.
    pub fn reevaluate(&mut self, view: &ElectionStatus) -> Option<RouteUpdate> {
        self.observe_master(view);
        let update = self.last_update.clone()?;
        let override_route = self.compute_override(&update.1, view);
        if override_route == self.override_route {
            return None;
        }
        self.override_route = override_route;
        Some(self.apply_override(update))
    }

    fn apply_override(&self, (id, route, move_policy): RouteUpdate) -> RouteUpdate {
        (
            id,
            self.effective_route(route),
            if self.override_route.is_some() { MovePolicy::None } else { move_policy },
        )
    }

    /// Data that was imported or written here once makes this hive serve its clients, whatever `--standby-of` says. So the
    /// setting does no harm when it stays after the promotion. Without a master, what was known last still counts.
    fn observe_master(&mut self, view: &ElectionStatus) {
        if let Some(master) = master_copy(view) {
            let imported = master.term.is_some_and(|term| term.restores > 0);
            self.is_copying = Some(master.info.keys == 0 && !imported);
        }
    }

    /// What the endpoints get instead of this route.
    fn compute_override(&self, route: &Route, view: &ElectionStatus) -> Option<Route> {
        let refuse = |reason: String| Some(Route::Refuse { reason });
        if view.handed_over {
            return refuse(
                "another hive has taken over the data of this one: use that one".to_owned(),
            );
        }
        let primary_site = self.primary_site.as_ref().filter(|_| *route != Route::Hold)?;
        match self.is_copying {
            Some(false) => None,
            Some(true) => refuse(format!(
                "this hive is the standby site of {primary_site}: use that one, or promote this one with `redis-hive import cutover`"
            )),
            None => Some(Route::Hold),
        }
    }
}

/// The copy of the master, if that is the local Redis or a node that is heard.
fn master_copy(view: &ElectionStatus) -> Option<&DataCopy> {
    let run_id = view.leadership?.master.run_id;
    let reachable = view.peers.iter().filter(|peer| peer.reachable);
    let mut copies = reachable.filter_map(|peer| peer.copy.as_ref()).chain(&view.copy);
    copies.find(|copy| copy.info.run_id == run_id)
}

#[cfg(test)]
mod tests {
    use hive_election::Term;
    use hive_election::examples::{copy, election_status};

    use super::*;

    fn standby_gate() -> StandbyGate {
        StandbyGate::new(Some("redis://first:6379".to_owned()))
    }

    /// The master is 10.0.0.2, with so many keys and restores.
    fn status_with(keys: u64, restores: u16) -> ElectionStatus {
        let mut view = election_status(2, 2);
        let mut master = copy(2, None);
        master.info.keys = keys;
        master.term = Some(Term { restores, ..Term::default() });
        view.peers[0].copy = Some(master);
        view
    }

    fn refuses(gate: &mut StandbyGate, view: &ElectionStatus) -> bool {
        let (_, route, _) = gate.handle_route((1, view.route.clone(), MovePolicy::None), view);
        matches!(route, Route::Refuse { .. })
    }

    #[test]
    fn a_standby_site_refuses_clients_until_it_has_data() {
        let mut gate = standby_gate();
        assert!(refuses(&mut gate, &status_with(0, 0)) && gate.primary_site().is_some());
        assert!(
            matches!(gate.effective_route(Route::Hold), Route::Refuse { .. }),
            "status shows it"
        );
        assert_eq!(gate.reevaluate(&status_with(0, 0)), None);
        let (id, route, _) = gate.reevaluate(&status_with(0, 1)).expect("it is promoted");
        assert_eq!((id, route), (1, status_with(0, 1).route), "also without keys");
        assert_eq!(gate.effective_route(Route::Hold), Route::Hold);
        assert!(
            !refuses(&mut standby_gate(), &status_with(7, 0)),
            "it never replaces data of its own"
        );
        assert!(!refuses(&mut StandbyGate::default(), &status_with(0, 0)));
    }

    #[test]
    fn clients_wait_while_it_is_unknown_whether_the_hive_has_data() {
        let mut view = status_with(0, 1);
        view.peers[0].copy = None;
        let (_, route, _) =
            standby_gate().handle_route((1, view.route.clone(), MovePolicy::None), &view);
        assert_eq!(route, Route::Hold);
        let mut promoted = standby_gate();
        promoted.observe_master(&status_with(0, 1));
        assert!(!refuses(&mut promoted, &view), "what was known last counts");
    }

    #[test]
    fn a_hive_whose_data_was_taken_over_refuses_clients() {
        let mut view = status_with(7, 0);
        (view.leadership, view.paused) = (None, true);
        assert!(!refuses(&mut StandbyGate::default(), &view));
        view.handed_over = true;
        assert!(refuses(&mut StandbyGate::default(), &view));
    }
}
