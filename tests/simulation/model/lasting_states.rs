//! The search over lasting states. It draws the state of each part of each member independently,
//! brings these states about in a random order, and then holds them. It knows no situations, so it
//! also reaches those that no test describes. [`crate::oracle`] says what must happen then.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use hive_election::Ablation;

use crate::history::Dataset;
use crate::network::Ports;
use crate::oracle::Oracle;
pub use crate::oracle::Outcome;
use crate::redis::{ReplicaLink, Server};
use crate::rng::Rng;
use crate::scenario::catch_panic;
use crate::volumes::Fsync;
use crate::world::{MS, Micros, SEC, SimConfig, World};

/// Longer than the wait for missing volumes, and than every limit for a load that stands still.
const SLOW_LOAD: Micros = 35 * SEC;

/// Longer than every timer of a running hive. The longest ones take a minute.
const LONGEST_GAP: Micros = 70 * SEC;

const FOR_EVER: Micros = 36_000 * SEC;

/// The modes of `docs/start/modes.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Available,
    Durable,
    Persistent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RedisState {
    Runs,
    Ended,
    /// It has loaded its AOF, or without volumes an RDB file.
    RestartedWithData,
    RestartedEmpty,
    Hangs,
    /// It has restarted with its data, and takes [`SLOW_LOAD`] for that and for each full sync.
    LoadsSlowly,
    /// It has restarted with its data, and is of an older version than the other servers.
    TooOld,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SidecarState {
    Runs,
    Ended,
    Restarted,
    Frozen,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeState {
    Sound,
    Lost,
    Full,
}

const REDIS_STATES: [RedisState; 7] = {
    use RedisState::*;
    [Runs, Ended, RestartedWithData, RestartedEmpty, Hangs, LoadsSlowly, TooOld]
};

const SIDECAR_STATES: [SidecarState; 4] = {
    use SidecarState::*;
    [Runs, Ended, Restarted, Frozen]
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberState {
    pub redis: RedisState,
    pub sidecar: SidecarState,
    pub volume: VolumeState,
}

/// The state of all parts. The first member has the master at the beginning, and a witness is last.
#[derive(Clone, Debug)]
pub struct HiveState {
    pub members: Vec<MemberState>,
    pub cut_links: Vec<(usize, usize)>,
}

/// One run of the search.
#[derive(Clone, Debug)]
pub struct Case {
    /// Decides the order of the steps, the gaps between them, and all timings of the world.
    pub seed: u64,
    pub mode: Mode,
    pub has_witness: bool,
    pub sync_replicas: u32,
    pub sync_preferred: bool,
    /// The members whose Redis is older from the beginning, as in the middle of an upgrade.
    pub old_servers: Vec<usize>,
    /// Each state is brought about when the hive accepts writes in the previous one.
    pub states: Vec<HiveState>,
    /// A planted fault of the election. Only the data on the volumes is checked then.
    pub ablation: Option<Ablation>,
}

impl Case {
    /// The number of [`Case::combination`]s: the two replicas are interchangeable.
    pub const COMBINATIONS: u64 = {
        let states = (REDIS_STATES.len() * SIDECAR_STATES.len()) as u64;
        states * states * (states + 1) / 2
    };

    /// A combination of the states of Redis and sidecar for three members in the persistent mode.
    /// The seed selects it, and seeds that differ by [`Case::COMBINATIONS`] give the same one in
    /// another order.
    pub fn combination(seed: u64) -> Case {
        let states = REDIS_STATES.iter().flat_map(|redis| {
            let volume = VolumeState::Sound;
            SIDECAR_STATES.map(|sidecar| MemberState { redis: *redis, sidecar, volume })
        });
        let states: Vec<MemberState> = states.collect();
        // This prime spreads consecutive seeds over all combinations, and reaches each one once.
        let index = (seed % Case::COMBINATIONS * 7_919 % Case::COMBINATIONS) as usize;
        let mut pairs = (0..states.len()).flat_map(|one| (0..=one).map(move |other| (one, other)));
        let (one, other) = pairs.nth(index / states.len()).expect("the index is in range");
        let members = vec![states[index % states.len()], states[one], states[other]];
        Case::new(seed, Mode::Persistent, HiveState { members, cut_links: Vec::new() })
    }

    /// Random states of all parts. A fifth of the hives have five members, and a fifth a witness.
    pub fn random(mode: Mode, seed: u64) -> Case {
        let rng = &mut Rng::new(seed ^ 0x57a7e5);
        let shapes = [(3, false), (3, false), (3, false), (5, false), (3, true)];
        let (size, has_witness) = rng.pick(&shapes);
        let mut case = Case::new(seed, mode, HiveState::random(mode, size, rng));
        case.has_witness = has_witness;
        if mode != Mode::Available {
            case.sync_replicas = if size == 5 { rng.pick(&[1, 2, 2]) } else { 1 };
            case.sync_preferred = rng.chance(1, if has_witness { 2 } else { 8 });
        }
        if rng.chance(1, 8) {
            case.old_servers.extend((0..size).filter(|_| rng.chance(1, 2)));
        }
        if rng.chance(1, 3) {
            case.states.push(HiveState::random(mode, size, rng));
        }
        case
    }

    /// A random case of the persistent mode, whose election has one or more planted faults.
    pub fn with_wrong_election(seed: u64) -> Case {
        let (rng, mut ablation) = (&mut Rng::new(seed ^ 0xfa17), Ablation::default());
        let rules = [
            &mut ablation.volume_any_members,
            &mut ablation.empty_bootstraps_at_once,
            &mut ablation.sync_any_epoch,
            &mut ablation.ignore_data_in_rank,
            &mut ablation.discard_unread,
            &mut ablation.no_surviving_master,
        ];
        rules.into_iter().for_each(|is_off| *is_off = rng.chance(2, 3));
        Case { ablation: Some(ablation), ..Case::random(Mode::Persistent, seed) }
    }

    pub fn new(seed: u64, mode: Mode, state: HiveState) -> Case {
        let is_old = |member: &usize| state.members[*member].redis == RedisState::TooOld;
        Case {
            seed,
            mode,
            has_witness: false,
            sync_replicas: u32::from(mode != Mode::Available),
            sync_preferred: false,
            old_servers: (0..state.members.len()).filter(is_old).collect(),
            states: vec![state],
            ablation: None,
        }
    }

    /// Brings the states about and holds them. Then repairs everything, and checks the data.
    pub fn run(&self, logging: bool) -> Outcome {
        let mut rng = Rng::new(self.seed ^ 0x0de7);
        let mut oracle = Oracle::new(self.build_world(logging, &mut rng), self);
        let result = catch_panic(|| {
            let hosts = self.start_hive(&mut oracle.world);
            for state in &self.states {
                state.bring_about(&mut oracle, &hosts, &mut rng);
                oracle.check_recovery(&mut rng)?;
            }
            oracle.check_repair(&mut rng)
        });
        oracle.into_outcome(result.and_then(|result| result).err())
    }

    fn build_world(&self, logging: bool, rng: &mut Rng) -> World {
        let size = self.states[0].members.len();
        let mut config = SimConfig { logging, ..SimConfig::for_search(self.seed) };
        if self.mode != Mode::Available {
            (config.quorum, config.members) = (size as u32 / 2 + 1, size);
        }
        (config.sync_replicas, config.sync_preferred) = (self.sync_replicas, self.sync_preferred);
        config.persistence = (self.mode == Mode::Persistent).then_some(Fsync::Always);
        config.ablation = self.ablation.unwrap_or_default();
        (config.write_interval, config.drops_waiting_data) = (400 * MS, true);
        // With the small backlog, a replica that was away for some seconds needs a full sync.
        config.backlog_bytes = rng.pick(&[config.backlog_bytes, 4_000]);
        let mut world = World::new(config, size);
        world.hosts[rng.below(size)].witness = self.has_witness;
        world.invariants.has_wrong_election = self.ablation.is_some();
        world
    }

    /// Returns the host of each member of a [`HiveState`].
    fn start_hive(&self, world: &mut World) -> Vec<usize> {
        let mut hosts = world.shuffled_hosts();
        world.start_hosts(&hosts);
        world.expect(30 * SEC, "all follow", World::copies_equal);
        world.start_writers();
        world.run_for(4 * SEC);
        let master = world.agreed_master().expect("the nodes agree");
        hosts.sort_by_key(|host| (*host != master, world.hosts[*host].witness));
        // A rolling upgrade leaves this: an old replica continues the stream of a new master.
        for (_, host) in hosts.iter().enumerate().filter(|it| !self.old_servers.contains(&it.0)) {
            world.hosts[*host].server = Server::REDIS_8_8;
            world.hosts[*host].redis.set_server(Server::REDIS_8_8);
        }
        hosts
    }
}

/// One event on the way to a state.
#[derive(Clone, Copy, Debug)]
enum Step {
    EndRedis,
    StartRedis(RedisState),
    HangRedis,
    EndSidecar,
    StartSidecar,
    FreezeSidecar,
    LoseVolume,
    FillVolume,
    CutLinkTo(usize),
}

impl HiveState {
    /// Hives with few faults must recover by themselves and those with many need a person, so the
    /// share of faulty parts is drawn too.
    fn random(mode: Mode, size: usize, rng: &mut Rng) -> HiveState {
        let share = rng.pick(&[25, 50, 80]);
        let volumes = [VolumeState::Sound, VolumeState::Lost, VolumeState::Full];
        let volume_share = if mode == Mode::Persistent { share / 3 } else { 0 };
        let draw_member = |_| MemberState {
            redis: draw(&REDIS_STATES, share, rng),
            sidecar: draw(&SIDECAR_STATES, share, rng),
            volume: draw(&volumes, volume_share, rng),
        };
        let members = (0..size).map(draw_member).collect();
        let links = (0..size).flat_map(|one| (0..one).map(move |other| (one, other)));
        let link_share = rng.pick(&[0, share / 2]);
        HiveState { members, cut_links: links.filter(|_| rng.chance(link_share, 100)).collect() }
    }

    /// The steps for each part, in the order that this part needs.
    fn steps(&self, hosts: &[usize]) -> Vec<(usize, Vec<Step>)> {
        let mut parts = Vec::new();
        for (member, &host) in self.members.iter().zip(hosts) {
            let redis = match member.redis {
                RedisState::Runs => vec![],
                RedisState::Ended => vec![Step::EndRedis],
                RedisState::Hangs => vec![Step::HangRedis],
                restarted => vec![Step::EndRedis, Step::StartRedis(restarted)],
            };
            let sidecar = match member.sidecar {
                SidecarState::Runs => vec![],
                SidecarState::Ended => vec![Step::EndSidecar],
                SidecarState::Restarted => vec![Step::EndSidecar, Step::StartSidecar],
                SidecarState::Frozen => vec![Step::FreezeSidecar],
            };
            let volume = match member.volume {
                VolumeState::Sound => vec![],
                VolumeState::Lost => vec![Step::LoseVolume],
                VolumeState::Full => vec![Step::FillVolume],
            };
            parts.extend([redis, sidecar, volume].map(|steps| (host, steps)));
        }
        let cuts = self.cut_links.iter();
        parts.extend(cuts.map(|(one, other)| (hosts[*one], vec![Step::CutLinkTo(hosts[*other])])));
        parts
    }

    fn bring_about(&self, oracle: &mut Oracle, hosts: &[usize], rng: &mut Rng) {
        let mut parts = self.steps(hosts);
        // What each Redis had when it ended, which a hive without volumes may find in an RDB file.
        let mut saved = vec![Dataset::EMPTY; hosts.len()];
        // A power cut ends many parts at once, and a slow decay one after another.
        let bursts = rng.pick(&[10, 40, 80]);
        loop {
            parts.retain(|(_, steps)| !steps.is_empty());
            if parts.is_empty() {
                return;
            }
            if !rng.chance(bursts, 100) {
                wait_for_next_step(oracle, rng);
            }
            let part = rng.below(parts.len());
            let (host, step) = (parts[part].0, parts[part].1.remove(0));
            oracle.apply_fault(|world| world.take_step(host, step, &mut saved[host]));
        }
    }
}

/// The first of `states`, which is the sound one, or in `percent` of the draws any other.
fn draw<T: Copy>(states: &[T], percent: u64, rng: &mut Rng) -> T {
    if rng.chance(percent, 100) { rng.pick(&states[1..]) } else { states[0] }
}

/// Waits between a millisecond and [`LONGEST_GAP`], each order of magnitude equally often. A third
/// of the gaps end just after a Redis has begun or ended a transfer, a load or its time as master,
/// because such moments are short.
fn wait_for_next_step(oracle: &mut Oracle, rng: &mut Rng) {
    let phases = |world: &World| -> Vec<_> {
        let phase = |link: &ReplicaLink| std::mem::discriminant(link);
        world.hosts.iter().map(|it| (it.redis.is_master(), phase(&it.redis.link))).collect()
    };
    let mut longest = LONGEST_GAP;
    if rng.chance(1, 3) {
        for _ in 0..rng.between(1, 5) {
            let before = phases(&oracle.world);
            let is_loading =
                oracle.world.hosts.iter().any(|it| it.redis.alive && it.redis.is_loading());
            let timeout = if is_loading { SLOW_LOAD } else { 3 * SEC };
            if !oracle.run_until(timeout, |world| phases(world) != before) {
                break;
            }
        }
        longest = 300 * MS;
    }
    let limit = (2 * MS) << rng.between(0, u64::from((longest / MS).ilog2()) + 1);
    oracle.run_until(rng.between(limit / 2, limit).min(longest), |_| false);
}

impl World {
    fn take_step(&mut self, host: usize, step: Step, saved: &mut Dataset) {
        self.log(host, || format!("---- {step:?} ----"));
        match step {
            Step::EndRedis => {
                *saved = self.data(host);
                self.crash_redis(host);
            }
            // Kubernetes has restarted a Redis that had exited on its full disk.
            Step::StartRedis(_) if self.hosts[host].redis.alive => {}
            Step::StartRedis(RedisState::RestartedEmpty) => {
                self.delete_files(host);
                self.start_redis(host);
            }
            Step::StartRedis(state) => {
                self.hosts[host].slow_load =
                    (state == RedisState::LoadsSlowly).then_some(SLOW_LOAD);
                self.start_redis(host);
                if self.config.persistence.is_none() && !saved.is_empty() {
                    let duration = self.draw_load_time(host);
                    self.load_from_disk(host, *saved, duration);
                }
            }
            Step::HangRedis => self.freeze_redis(host, FOR_EVER),
            Step::EndSidecar => self.crash_sidecar(host),
            Step::StartSidecar => self.start_sidecar(host),
            Step::FreezeSidecar => self.freeze_sidecar(host, FOR_EVER),
            Step::LoseVolume | Step::FillVolume if self.hosts[host].witness => {}
            Step::LoseVolume => self.lose_volume(host),
            Step::FillVolume => self.hosts[host].volume.is_full = true,
            Step::CutLinkTo(other) => self.partition(host, other, Ports::Both),
        }
    }
}

/// Runs the cases of these seeds on two threads. Returns their outcomes, lowest seed first.
pub fn search(first: u64, seeds: u64, case: impl Fn(u64) -> Case + Sync) -> Vec<(u64, Outcome)> {
    let (next, outcomes) = (AtomicU64::new(first), Mutex::new(Vec::new()));
    let worker = || {
        let taken = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in taken.take_while(|seed| *seed < first + seeds) {
            let outcome = case(seed).run(false);
            outcomes.lock().expect("no worker panics").push((seed, outcome));
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(worker);
        worker();
    });
    let mut outcomes = outcomes.into_inner().expect("no worker panics");
    outcomes.sort_by_key(|(seed, _)| *seed);
    outcomes
}
