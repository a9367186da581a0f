//! A standby site (`--standby-of`) is a hive that keeps a copy of another hive, the primary site
//! ("first site" in the manual), and serves no clients until it is promoted.
//!
//! [`StandbyGate`] refuses the clients of a standby site. It also refuses the clients of a hive
//! whose data another hive has taken over. `StandbyImporter` keeps an import from the primary site
//! running on one node.

use std::path::Path;

use hive_election_api::{DataCopy, ElectionStatus, MovePolicy, Route, RunId};
use hive_operations::standby::{ImportState, Importer, has_own_data};
use hive_secrets::file_encoding::TextSource;
use hive_secrets::read_small_file;
use hive_status::StandbyStatus;
use hive_status::admin::{Requester, RoutedReply};
use secrecy::SecretString;
use tokio::sync::{mpsc, oneshot, watch};

use crate::import::credentials::{
    MAX_CA_BYTES, MAX_PASSWORD_BYTES, decode_ca, parse_passwords, passwords_from_env,
};
use crate::import::{ImportCommand, ImportPhase, ImportRequest, ImportStatus, StartImport};

/// The number of a route, the route, and what happens to open sessions.
type RouteUpdate = (u64, Route, MovePolicy);

/// Replaces the routes of the election while clients must not be served.
#[derive(Default)]
pub struct StandbyGate {
    /// The address in `--standby-of`; `None` if the flag is not set.
    primary_site: Option<String>,
    /// Whether the master has no data of its own yet; `None` until a master has been seen.
    is_copying: Option<bool>,
    /// The master that `is_copying` is about.
    observed_master: Option<RunId>,
    /// The election's newest route.
    last_update: Option<RouteUpdate>,
    /// The route that the endpoints use instead of the election's route.
    override_route: Option<Route>,
}

impl StandbyGate {
    pub fn new(primary_site: Option<String>) -> StandbyGate {
        StandbyGate { primary_site, ..StandbyGate::default() }
    }

    /// The address of the primary site while this hive is its standby site. `None` once this hive
    /// has data of its own, and without `--standby-of`.
    pub fn primary_site(&self) -> Option<&str> {
        self.primary_site.as_deref().filter(|_| self.is_copying == Some(true))
    }

    /// The route that clients get while the election's route is `route`.
    pub fn effective_route(&self, route: Route) -> Route {
        self.override_route.clone().unwrap_or(route)
    }

    /// Takes a new route of the election, and returns the route for the endpoints.
    pub fn handle_route(&mut self, update: RouteUpdate, view: &ElectionStatus) -> RouteUpdate {
        self.observe_master(view);
        self.override_route = self.compute_override(&update.1, view);
        self.last_update = Some(update.clone());
        self.apply_override(update)
    }

    /// Checks the election's newest route against a new state of the hive. Returns a route for the
    /// endpoints if they need a different one.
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

    /// Records whether the hive is still a standby site. While there is no master, the last result
    /// is kept.
    fn observe_master(&mut self, view: &ElectionStatus) {
        if let Some(master) = master_copy(view) {
            self.is_copying = Some(!has_own_data(master));
            self.observed_master = Some(master.info.run_id);
        }
    }

    /// The route that replaces `route`; `None` if clients may be served.
    fn compute_override(&self, route: &Route, view: &ElectionStatus) -> Option<Route> {
        let refuse = |reason: String| Some(Route::Refuse { reason });
        if view.awaits_takeover_records {
            return Some(Route::Hold);
        }
        if view.taken_over {
            return refuse(
                "another hive has taken over the data of this one: use that one".to_owned(),
            );
        }
        let primary_site = self.primary_site.as_ref().filter(|_| *route != Route::Hold)?;
        // After a failed promotion the next master is empty again, and one write would open the site.
        let is_observed =
            view.leadership.is_none_or(|it| Some(it.master.run_id) == self.observed_master);
        match self.is_copying {
            Some(false) if is_observed => None,
            Some(true) => refuse(format!(
                "this hive is the standby site of {primary_site}: use that one, or promote this \
                 one with `redis-hive import cutover`"
            )),
            _ => Some(Route::Hold),
        }
    }
}

/// The state of the master's copy, if the master is the local Redis or belongs to a reachable node.
fn master_copy(view: &ElectionStatus) -> Option<&DataCopy> {
    let run_id = view.leadership?.master.run_id;
    let reachable = view.peers.iter().filter(|peer| peer.reachable);
    let mut copies = reachable.filter_map(|peer| peer.copy.as_ref()).chain(&view.copy);
    copies.find(|copy| copy.info.run_id == run_id)
}

/// Passes the requests of [`hive_operations::standby::run`] to the import task.
pub(crate) struct StandbyImporter {
    pub config: hive_config::Standby,
    /// The status of the import task. While no import runs, the reason is written there.
    pub import_status: watch::Sender<ImportStatus>,
    pub import_requests: mpsc::Sender<ImportRequest>,
}

impl Importer for StandbyImporter {
    fn state(&self) -> ImportState {
        match self.import_status.borrow().state {
            ImportPhase::None | ImportPhase::Done | ImportPhase::Aborted => ImportState::Idle,
            ImportPhase::Saving | ImportPhase::Copying => ImportState::Copying,
            ImportPhase::Following => ImportState::Following,
            ImportPhase::Failed => ImportState::Failed,
        }
    }

    async fn abort(&mut self) {
        self.send_command(ImportCommand::Abort).await;
    }

    fn publish_obstacle(&mut self, reason: Option<String>) {
        let blocker = reason.unwrap_or_default();
        let new_status = match &*blocker {
            "" => ImportStatus::default(),
            reason => {
                let (from, text) = (self.config.of.clone(), reason.to_owned());
                ImportStatus { from, text, ..ImportStatus::default() }
            }
        };
        let changed = self.import_status.send_if_modified(|import| {
            let unchanged = match import.state {
                ImportPhase::None => *import == new_status,
                // Never overwrite the status of a running import. The result of a finished import
                // is only overwritten by a reason why no new import can start.
                state => state.is_running() || blocker.is_empty(),
            };
            if !unchanged {
                *import = new_status;
            }
            !unchanged
        });
        if changed && !blocker.is_empty() {
            tracing::warn!(
                event = "standby_waits",
                reason = blocker,
                "the first site is not copied"
            );
        }
    }

    async fn start(&mut self) -> Result<bool, String> {
        let ca = self
            .config
            .ca_file
            .as_deref()
            .map(|file| read_small_file(file, MAX_CA_BYTES))
            .transpose();
        let ca = ca.map_err(|error| format!("--standby-ca-file: {error}"))?;
        let options = StartImport {
            from: self.config.of.clone(),
            password: primary_site_password(self.config.password_file.as_deref())?,
            ca: ca.map(|ca| decode_ca(&ca)),
            replace: false,
            discard: false,
        };
        match self.send_command(ImportCommand::Start(Box::new(options))).await {
            Some(RoutedReply::Local(reply)) => reply.map(|_| true).map_err(|(_, reason)| {
                let reason = reason.replace("--ca-file", "--standby-ca-file");
                reason.replace("--password-file", "--standby-password-file")
            }),
            // A redirect is not followed, because the other node starts an import by itself.
            Some(RoutedReply::Redirect(_)) | None => Ok(false),
        }
    }
}

impl StandbyImporter {
    async fn send_command(&self, command: ImportCommand) -> Option<RoutedReply> {
        let (reply, response) = oneshot::channel();
        let requester = Requester { by: "--standby-of".to_owned(), ..Requester::default() };
        self.import_requests.send(ImportRequest { command, requester, reply }).await.ok()?;
        response.await.ok()
    }
}

/// The password of the primary site. The file is read for every import, because it may change.
fn primary_site_password(file: Option<&Path>) -> Result<Option<SecretString>, String> {
    let Some(file) = file else { return passwords_from_env() };
    let bytes = read_small_file(file, MAX_PASSWORD_BYTES).map_err(|error| error.to_string());
    let parsed = bytes.and_then(|bytes| parse_passwords(&TextSource::file(file), &bytes));
    let (passwords, _) = parsed.map_err(|reason| format!("--standby-password-file: {reason}"))?;
    Ok(Some(passwords))
}

/// Whether this node copies `primary_site`, and by how many bytes the copy lags, for `/status`.
pub(crate) fn standby_status(primary_site: &str, import: &ImportStatus) -> StandbyStatus {
    let is_following = import.state == ImportPhase::Following && import.away_since.is_none();
    StandbyStatus {
        of: primary_site.to_owned(),
        copies: import.state.is_running(),
        lag_bytes: import.lag_bytes.filter(|_| is_following),
    }
}

/// Why this node's copy of the primary site is behind, or why the node has no copy.
pub(crate) fn lag_reason(import: &ImportStatus) -> Option<String> {
    let is_healthy = match import.state {
        ImportPhase::Done => true,
        state => state.is_running() && import.away_since.is_none() && !import.lacks_writes(),
    };
    Some(import.text.clone()).filter(|reason| !is_healthy && !reason.is_empty())
}

#[cfg(test)]
mod tests {
    use hive_election_api::Term;
    use hive_election_api::examples::{copy, election_status};

    use super::*;

    fn standby_gate() -> StandbyGate {
        StandbyGate::new(Some("redis://first:6379".to_owned()))
    }

    /// The status of a hive whose master 10.0.0.2 has this many keys and this data version.
    fn status_with(keys: u64, data_version: u16) -> ElectionStatus {
        let mut view = election_status(2, 2);
        let mut master = copy(2, None);
        master.info.keys = keys;
        master.term = Some(Term { data_version, ..Term::default() });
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
            "the status shows the refusal"
        );
        assert_eq!(gate.reevaluate(&status_with(0, 0)), None);
        assert_eq!(gate.reevaluate(&status_with(0, 1 << 8)), None, "start-without is no promotion");
        let (id, route, _) = gate.reevaluate(&status_with(0, 1)).expect("the site is promoted");
        assert_eq!((id, route), (1, status_with(0, 1).route), "also without keys");
        assert_eq!(gate.effective_route(Route::Hold), Route::Hold);
        assert!(
            !refuses(&mut standby_gate(), &status_with(7, 0)),
            "a hive with its own data serves clients"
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
    fn the_data_of_an_earlier_master_does_not_open_the_site() {
        let mut gate = standby_gate();
        assert!(!refuses(&mut gate, &status_with(7, 1)));
        let mut view = election_status(3, 3);
        view.peers.iter_mut().for_each(|peer| peer.copy = None);
        let (_, route, _) = gate.handle_route((2, view.route.clone(), MovePolicy::None), &view);
        assert_eq!(route, Route::Hold);
    }

    #[test]
    fn a_hive_whose_data_was_taken_over_refuses_clients() {
        let mut view = status_with(7, 0);
        (view.leadership, view.paused) = (None, true);
        assert!(!refuses(&mut StandbyGate::default(), &view));
        view.taken_over = true;
        assert!(refuses(&mut StandbyGate::default(), &view));
        view.awaits_takeover_records = true;
        let update = (1, view.route.clone(), MovePolicy::None);
        assert_eq!(StandbyGate::default().handle_route(update, &view).1, Route::Hold);
    }
}
