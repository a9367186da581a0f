//! Which clients this hive serves: none while it is a standby site (`--standby-of`), and none after another hive has taken over
//! its data.

mod copying;

pub use copying::Copying;
use hive_election::{Copy, Keep, Route, View};

/// A route of the election, with its number.
type Ordered = (u64, Route, Keep);

/// Replaces the routes of the election while clients must not be served.
#[derive(Default)]
pub struct Standby {
    /// The first site, for people; `None`: `--standby-of` is not set.
    of: Option<String>,
    /// The hive has no data of its own, as far as it is known.
    copies: Option<bool>,
    /// The newest route.
    ordered: Option<Ordered>,
    /// The route that the endpoints have instead.
    instead: Option<Route>,
}

impl Standby {
    /// `of`: the address of the first site.
    pub fn new(of: Option<String>) -> Standby {
        Standby { of, ..Standby::default() }
    }

    /// The address of the first site while this one copies it; `None`: this hive has data of its own, or is no standby site.
    pub fn of(&self) -> Option<&String> {
        self.of.as_ref().filter(|_| self.copies == Some(true))
    }

    /// The route of the endpoints if this is the route of the election.
    pub fn in_force(&self, route: Route) -> Route {
        self.instead.clone().unwrap_or(route)
    }

    /// The election has a new route. Returns the one that the endpoints get.
    pub fn order(&mut self, ordered: Ordered, view: &View) -> Ordered {
        self.note(view);
        self.instead = self.replace(&ordered.1, view);
        self.ordered = Some(ordered.clone());
        self.present(ordered)
    }

    /// Judges the newest route again. Returns what the endpoints get if that has changed.
    pub fn review(&mut self, view: &View) -> Option<Ordered> {
        self.note(view);
        let ordered = self.ordered.clone()?;
        let instead = self.replace(&ordered.1, view);
        if instead == self.instead {
            return None;
        }
        self.instead = instead;
        Some(self.present(ordered))
    }

    fn present(&self, (id, route, keep): Ordered) -> Ordered {
        (id, self.in_force(route), if self.instead.is_some() { Keep::None } else { keep })
    }

    /// Data that was imported or written here once makes this hive serve its clients, whatever `--standby-of` says. So the
    /// setting does no harm when it stays after the promotion. Without a master, what was known last still counts.
    fn note(&mut self, view: &View) {
        if let Some(master) = master(view) {
            let imported = master.term.is_some_and(|term| term.restores > 0);
            self.copies = Some(master.passport.keys == 0 && !imported);
        }
    }

    /// What the endpoints get instead of this route.
    fn replace(&self, route: &Route, view: &View) -> Option<Route> {
        let refuse = |reason: String| Some(Route::Refuse { reason });
        if view.handed_over {
            return refuse(
                "another hive has taken over the data of this one: use that one".to_owned(),
            );
        }
        let of = self.of.as_ref().filter(|_| *route != Route::Hold)?;
        match self.copies {
            Some(false) => None,
            Some(true) => refuse(format!(
                "this hive is the standby site of {of}: use that one, or promote this one with `redis-hive import cutover`"
            )),
            None => Some(Route::Hold),
        }
    }
}

/// The copy of the master, if that is the local Redis or a node that is heard.
fn master(view: &View) -> Option<&Copy> {
    let run_id = view.leadership?.master.run_id;
    let heard = view.peers.iter().filter(|peer| peer.reachable);
    let mut copies = heard.filter_map(|peer| peer.copy.as_ref()).chain(&view.copy);
    copies.find(|copy| copy.passport.run_id == run_id)
}

#[cfg(test)]
mod tests {
    use hive_election::Term;
    use hive_election::examples::{copy, view};

    use super::*;

    fn standby() -> Standby {
        Standby::new(Some("redis://first:6379".to_owned()))
    }

    /// The master is 10.0.0.2, with so many keys and restores.
    fn with(keys: u64, restores: u16) -> View {
        let mut view = view(2, 2);
        let mut master = copy(2, None);
        master.passport.keys = keys;
        master.term = Some(Term { restores, ..Term::default() });
        view.peers[0].copy = Some(master);
        view
    }

    fn refuses(standby: &mut Standby, view: &View) -> bool {
        let (_, route, _) = standby.order((1, view.route.clone(), Keep::None), view);
        matches!(route, Route::Refuse { .. })
    }

    #[test]
    fn a_standby_site_refuses_clients_until_it_has_data() {
        let mut site = standby();
        assert!(refuses(&mut site, &with(0, 0)) && site.of().is_some());
        assert!(matches!(site.in_force(Route::Hold), Route::Refuse { .. }), "status shows it");
        assert_eq!(site.review(&with(0, 0)), None);
        let (id, route, _) = site.review(&with(0, 1)).expect("it is promoted");
        assert_eq!((id, route), (1, with(0, 1).route), "also without keys");
        assert_eq!(site.in_force(Route::Hold), Route::Hold);
        assert!(!refuses(&mut standby(), &with(7, 0)), "it never replaces data of its own");
        assert!(!refuses(&mut Standby::default(), &with(0, 0)));
    }

    #[test]
    fn clients_wait_while_it_is_unknown_whether_the_hive_has_data() {
        let mut view = with(0, 1);
        view.peers[0].copy = None;
        let (_, route, _) = standby().order((1, view.route.clone(), Keep::None), &view);
        assert_eq!(route, Route::Hold);
        let mut promoted = standby();
        promoted.note(&with(0, 1));
        assert!(!refuses(&mut promoted, &view), "what was known last counts");
    }

    #[test]
    fn a_hive_whose_data_was_taken_over_refuses_clients() {
        let mut view = with(7, 0);
        (view.leadership, view.paused) = (None, true);
        assert!(!refuses(&mut Standby::default(), &view));
        view.handed_over = true;
        assert!(refuses(&mut Standby::default(), &view));
    }
}
