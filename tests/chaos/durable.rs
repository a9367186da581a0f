//! `--sync-replicas 1`: while one copy at a time is missing, nothing that was acknowledged is lost.

use hive_test_support::chaos::history::now;
use hive_test_support::chaos::load::Amount;

use super::mix::{break_node, mend};
use super::plan::{DRAIN, FEW, Means, Plan};
use super::run::{Chaos, Done, LATER, Loss, Step};
use super::{crash, quorum};

/// With `--sync-reads` in this list, reads and registers are judged strictly.
const SETTINGS: &[&str] =
    &["--quorum", "2", "--members", "n1,n2,n3", "--sync-replicas", "1", "--sync-reads", "on"];
/// How long one step breaks things by chance, microseconds.
const ROUND: u64 = 10_000_000;
/// Steps of one hive in a long run: its histories become long, and few failures need a new one.
const ROUNDS: usize = 6;
/// Between two rounds with two copies missing there are so many with one.
const COVERED: u64 = 4;

/// Copies resync, and count again in a new epoch.
const STEPS: [Step; 5] = [
    Step {
        name: "the master's Redis is killed, other copies have every write",
        loss: Loss::None,
        within: LATER,
        run: crash::masters_redis,
    },
    Step {
        name: "the leader's pod is killed, other copies have every write",
        loss: Loss::None,
        within: LATER,
        run: crash::leaders_pod,
    },
    Step {
        name: "the leader is cut off and acknowledges nothing alone",
        loss: Loss::None,
        within: LATER,
        run: quorum::cut,
    },
    Step {
        name: "all hives are killed at once while replies wait",
        loss: Loss::None,
        within: LATER,
        run: crash::all_nodes,
    },
    CHANCE,
];

const CHANCE: Step = Step {
    name: "random faults, one copy missing at a time",
    loss: Loss::None,
    within: LATER,
    run: |c| break_by_chance(c, 1),
};

/// More than the setting covers: what is lost is printed with its cause.
const BEYOND: Step = Step {
    name: "random faults, two copies missing at a time",
    loss: Loss::All,
    within: LATER,
    run: |c| break_by_chance(c, 2),
};

/// Three members, and each fault once.
pub fn run(plan: &mut Plan) {
    hive(plan, "durable", plan.seed, &STEPS);
}

/// One hive of a long run; what happens follows from the seed.
pub fn by_chance(plan: &mut Plan, seed: u64) {
    if seed.is_multiple_of(COVERED + 1) {
        hive(plan, &format!("durable, not covered {seed}"), seed, &[BEYOND; 2]);
    } else {
        hive(plan, &format!("durable by chance {seed}"), seed, &[CHANCE; ROUNDS]);
    }
}

fn hive(plan: &mut Plan, name: &str, seed: u64, steps: &[Step]) {
    let args = SETTINGS.iter().chain(&["--drain-timeout", DRAIN]);
    let args: Vec<String> = args.map(|arg| (*arg).to_owned()).collect();
    let amount = Amount { reads_stay: SETTINGS.contains(&"--sync-reads"), registers: 6, ..FEW };
    plan.work(name, Means { nodes: 3, witness: false, args: &args, amount, seed }, steps);
}

/// Breaks something of so many nodes at a time. A copy is missing until its resync has ended, so the next fault waits
/// for that.
fn break_by_chance(c: &mut Chaos, nodes: usize) -> Done {
    let end = now() + ROUND;
    while now() < end {
        c.ready()?;
        let mut broken = Vec::new();
        let mut whole = c.hive.hosts();
        for _ in 0..nodes {
            let host = c.rng.pick(&whole);
            whole.retain(|other| *other != host);
            if let Some((name, what)) = break_node(c, host, !broken.is_empty())? {
                broken.push((c.begin(name, vec![host]), what));
            }
            c.wait(0, 500);
        }
        c.wait(100, 3000);
        for (fault, what) in broken {
            mend(c, &what, &[])?;
            c.end(fault);
        }
    }
    Ok(())
}
