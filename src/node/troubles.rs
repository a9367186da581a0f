//! Problems of single nodes: detected for this one, reported by the others, and described in
//! sentences that are the same on every node.

use std::net::IpAddr;

use hive_discovery::{Outcome, ServiceState};
use hive_election::{Trouble, Troubles, View};
use hive_redis::{BootFence, Facts, Memory};
use hive_status::problem::{Code, Level, Problem};

use super::show::Sources;

/// Maximum number of nodes that a sentence names.
const NAMED: usize = 3;

/// The problems that this node reports to the others. `open`: other machines reach its peer port
/// and need no secret. `limit`: the memory limit of the local Redis in bytes; 0: unknown.
pub(super) fn own(from: &Sources<'_>, open: bool, limit: u64) -> Troubles {
    let (redis, facts) = (!from.view.witness, from.facts);
    let (unset, unusable) = of_redis(facts);
    let found = [
        (Trouble::BootFence, redis && facts.boot_fence == BootFence::Missing),
        (Trouble::Memory, redis && is_short(&facts.memory, limit)),
        (Trouble::Dns, from.dns.iter().any(fails)),
        (Trouble::NoSecret, open),
        (Trouble::SecretFile, from.secret.is_some()),
        (Trouble::Credentials, !from.access.is_empty()),
        (Trouble::Settings, redis && unset),
        (Trouble::Redis, redis && (from.view.shut || facts.refuses_replicas() || unusable)),
        (Trouble::Backup, from.backup.problem.is_some()),
    ];
    let found = found.into_iter().filter_map(|(trouble, there)| there.then_some(trouble));
    found.collect::<Troubles>().noting(from.backup.notes())
}

/// Whether the local Redis has settings that need care, and whether the node cannot use it as it should.
fn of_redis(facts: &Facts) -> (bool, bool) {
    let is_care = |it: &Problem| it.code.entry().level == Level::Care;
    let care = facts.problems.iter().any(is_care);
    let unset = !facts.missing_flags.is_empty() || !facts.warnings.is_empty();
    (care || unset, !facts.problems.iter().all(is_care))
}

fn fails(service: &ServiceState) -> bool {
    matches!(service.outcome, Some(Outcome::Failed(_) | Outcome::Partly(_)))
}

/// Whether a full copy may need more memory than there is: Redis forks for it, and holds every page
/// twice that is written during the copy. With `maxmemory` at half of the limit, a full Redis uses
/// slightly more than half.
fn is_short(memory: &Memory, limit: u64) -> bool {
    let room = [limit, memory.system].into_iter().filter(|room| *room > 0).min();
    room.is_some_and(|room| memory.resident > room / 5 * 3)
}

/// The problems of all reachable nodes, by address.
pub(super) struct Heard {
    me: IpAddr,
    /// With the problems of each node, and whether its Redis answers.
    hives: Vec<(IpAddr, Troubles, bool)>,
}

impl Heard {
    /// The problems of this node, at `me`, and of all reachable nodes.
    pub fn new(view: &View, me: IpAddr, own: Troubles) -> Heard {
        let peers = view.peers.iter().filter(|peer| peer.reachable);
        let peers = peers.map(|peer| (peer.node.ip, peer.troubles, peer.redis_answers));
        let mut hives: Vec<_> = peers.chain([(me, own, view.redis_answers)]).collect();
        hives.sort_by_key(|(ip, ..)| *ip);
        Heard { me, hives }
    }

    /// Each problem with the nodes that have it. Two kinds are left out, because other problems
    /// describe them better: problems of this node itself, and of a Redis that does not answer.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        Trouble::ALL.into_iter().filter_map(|trouble| {
            let has = |(ip, troubles, answers): &(IpAddr, Troubles, bool)| {
                let told = says_more(trouble) && *ip == self.me;
                troubles.has(trouble) && !told && (trouble != Trouble::Redis || *answers)
            };
            let who: Vec<IpAddr> = self.hives.iter().filter(|it| has(it)).map(|it| it.0).collect();
            (!who.is_empty()).then(|| Problem::new(code(trouble), &[&names(&who)]).of(who))
        })
    }
}

/// Whether this node has a more detailed problem about the same thing.
fn says_more(trouble: Trouble) -> bool {
    match trouble {
        Trouble::BootFence | Trouble::Memory | Trouble::Dns | Trouble::NoSecret => false,
        Trouble::SecretFile | Trouble::Credentials => true,
        Trouble::Settings | Trouble::Redis | Trouble::Backup => true,
    }
}

fn names(who: &[IpAddr]) -> String {
    let named: Vec<String> = who.iter().take(NAMED).map(IpAddr::to_string).collect();
    let rest = match who.len().saturating_sub(NAMED) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    named.join(", ") + &rest
}

fn code(trouble: Trouble) -> Code {
    match trouble {
        Trouble::BootFence => Code::NoBootFence,
        Trouble::Memory => Code::MemoryShort,
        Trouble::Dns => Code::DnsFailing,
        Trouble::NoSecret => Code::NoSecret,
        Trouble::SecretFile => Code::SecretFileElsewhere,
        Trouble::Credentials => Code::LoginElsewhere,
        Trouble::Settings => Code::SettingsElsewhere,
        Trouble::Redis => Code::RedisElsewhere,
        Trouble::Backup => Code::BackupElsewhere,
    }
}

#[cfg(test)]
mod tests {
    use hive_election::PeerView;
    use hive_election::examples::{id_of, peer, view};

    use super::*;

    const ME: u8 = 1;

    fn heard(own: &[Trouble], second: Troubles) -> Heard {
        let peers = vec![PeerView { troubles: second, ..peer(2, None) }, peer(3, Some(2))];
        let view = View { peers, redis_answers: true, ..view(2, 2) };
        Heard::new(&view, id_of(ME).ip, own.iter().copied().collect())
    }

    impl Heard {
        fn sentence(&self, trouble: Trouble) -> Option<String> {
            self.problems().find(|it| it.code == code(trouble)).map(|it| it.to_string())
        }
    }

    fn of(trouble: Trouble) -> Troubles {
        [trouble].into_iter().collect()
    }

    #[test]
    fn who_has_it_is_named_whoever_is_asked() {
        let fence = Trouble::BootFence;
        let sentence = heard(&[], of(fence)).sentence(fence).expect("told");
        assert!(sentence.starts_with("the Redis of 10.0.0.2 has no boot fence"), "{sentence}");
        let sentence = heard(&[fence], of(fence)).sentence(fence).expect("told");
        assert!(sentence.starts_with("the Redis of 10.0.0.1, 10.0.0.2 has no"), "{sentence}");
        let nobody = heard(&[], Troubles::default());
        assert!(Trouble::ALL.into_iter().all(|trouble| nobody.sentence(trouble).is_none()));
        let newer = heard(&[], Troubles(!0x1ff));
        assert!(Trouble::ALL.into_iter().all(|trouble| newer.sentence(trouble).is_none()));
    }

    #[test]
    fn what_the_own_sentences_say_is_told_of_the_others_only() {
        let settings = Trouble::Settings;
        assert_eq!(heard(&[settings], Troubles::default()).sentence(settings), None);
        let both = heard(&[settings], of(settings)).sentence(settings).expect("told");
        assert!(both.contains("of 10.0.0.2 need attention"), "{both}");
    }

    #[test]
    fn a_redis_that_does_not_answer_is_told_of_once() {
        let mut all = heard(&[], of(Trouble::Redis));
        assert!(all.sentence(Trouble::Redis).is_some());
        all.hives[1].2 = false;
        assert_eq!(all.sentence(Trouble::Redis), None);
    }

    /// Users that only the master has are no reason to look for a broken Redis.
    #[test]
    fn the_level_of_a_problem_decides_what_the_others_hear() {
        let with = |code, parts: &[&dyn std::fmt::Display]| {
            of_redis(&Facts { problems: vec![Problem::new(code, parts)], ..Facts::default() })
        };
        assert_eq!(of_redis(&Facts::default()), (false, false));
        assert_eq!(with(Code::UsersDiffer, &[&"bob is missing there"]), (true, false));
        assert_eq!(with(Code::MisConf, &[]), (false, true));
    }

    #[test]
    fn a_silent_hive_is_not_quoted() {
        let silent = PeerView { troubles: Troubles(1), reachable: false, ..peer(2, None) };
        let view = View { peers: vec![silent], ..view(2, 2) };
        let all = Heard::new(&view, id_of(ME).ip, Troubles::default());
        assert_eq!(all.sentence(Trouble::BootFence), None);
    }

    #[test]
    fn a_sentence_about_many_stays_short() {
        let many: Vec<IpAddr> = (1..=50).map(|host| id_of(host).ip).collect();
        assert_eq!(names(&many), "10.0.0.1, 10.0.0.2, 10.0.0.3 and 47 more");
        assert_eq!(names(&many[..3]), "10.0.0.1, 10.0.0.2, 10.0.0.3");
    }

    #[test]
    fn a_redis_that_could_not_fork_is_short_of_memory() {
        let memory = |resident, system| Memory { resident, system, ..Memory::default() };
        assert!(!is_short(&memory(600, 1000), 0));
        assert!(is_short(&memory(601, 1000), 0));
        assert!(!is_short(&memory(601, 0), 0), "not stated");
    }

    /// Its container is smaller than the machine, as a rule; where it is not, the machine counts.
    #[test]
    fn the_smaller_of_container_and_machine_is_what_there_is() {
        let memory = Memory { resident: 601, system: 8000, ..Memory::default() };
        assert!(!is_short(&memory, 0));
        assert!(is_short(&memory, 1000));
        assert!(!is_short(&memory, 1005));
        assert!(is_short(&Memory { system: 1000, ..memory }, 8000));
        assert!(is_short(&Memory { system: 0, ..memory }, 1000));
        assert!(!is_short(&Memory { resident: 600, ..memory }, 1000));
    }
}
