//! Tests of the checks. A check that forgives too much would let every run pass, so each exception
//! in a check has a case here that lies just outside of it, and must fail.

use std::time::Duration;

use hive_test_support::agreement::Agreement;
use hive_test_support::chaos::data_types::DATABASE;
use hive_test_support::chaos::history::{AckedWrite, self_check_history, self_check_message_order};
use hive_test_support::chaos::monitor::self_check_split_brain;
use hive_test_support::chaos::{now_us, too_late};
use hive_test_support::wait;

use crate::pairs::operations::{self, self_check_reports};
use crate::pairs::prepare_second_attempt;
use crate::pairs::scenario::{Scenario, self_check_sound_nodes};
use crate::pairs::table::{Mode, Operation, self_check_table};
use crate::runner::{HiveSpec, Runner, SLOW_LOAD};
use crate::step::{AllowedLoss, ChaosRun, ChaosStep, FINAL_TIMEOUT, StepOutcome, StepResult};
use crate::summary::RunSummary;

const NAME: &str = "self-checks";

/// Older writes than this must be in a backup, and must survive a crash.
const SAFE_AGE_US: u64 = 1_100_000;

pub fn run(runner: &mut Runner) {
    if !runner.is_selected(NAME, "") {
        return;
    }
    let results = [
        self_check_history(),
        self_check_message_order(),
        self_check_split_brain(),
        self_check_table(),
        self_check_sound_nodes(),
        self_check_reports(),
        only_time_limits_are_excused(),
        a_tenth_of_the_steps_may_be_skipped(),
        only_the_epoch_of_an_unchanged_hive_may_grow(),
        a_busy_machine_hides_no_damage(runner, Mode::Quorum),
        a_busy_machine_hides_no_damage(runner, Mode::Durable),
    ];
    for result in results {
        let reason = result.as_ref().err().map_or("", String::as_str);
        runner.record_result(&format!("{NAME}: {reason}"), result.is_ok());
    }
}

fn only_time_limits_are_excused() -> Result<(), String> {
    let timeout = wait::try_within("nothing", Duration::ZERO, || false).err().unwrap_or_default();
    let (late, lost) = (too_late("no failover"), "LOST WRITES".to_owned());
    for (violations, was_busy, is_excused) in [
        (vec![timeout.clone(), late.clone()], true, true),
        (vec![timeout.clone(), late.clone()], false, false),
        (vec![timeout.clone(), lost.clone()], true, false),
        (vec![format!("{late}\n  {lost}")], true, false),
        (vec![format!("NEVER: {timeout}")], true, false),
        (vec![String::new()], true, false),
    ] {
        let outcome = StepOutcome { violations, was_busy };
        if outcome.is_excused() != is_excused {
            return Err(format!("{:?} is misjudged; busy: {was_busy}", outcome.violations));
        }
    }
    Ok(())
}

fn a_tenth_of_the_steps_may_be_skipped() -> Result<(), String> {
    for (passed, skipped, is_too_many) in [(9, 1, false), (8, 1, true), (0, 1, true)] {
        let summary =
            RunSummary { passed, skipped: vec![String::new(); skipped], ..RunSummary::default() };
        if summary.has_too_many_skips() != is_too_many {
            return Err(format!("{skipped} skipped and {passed} passed steps are misjudged"));
        }
    }
    Ok(())
}

fn only_the_epoch_of_an_unchanged_hive_may_grow() -> Result<(), String> {
    let before = Agreement { epoch: 5, leader: 1, master: 1 };
    let found = [(6, 1, 1), (4, 1, 1), (6, 2, 1), (6, 1, 2)]
        .map(|(epoch, leader, master)| Agreement { epoch, leader, master })
        .map(|after| after.is_unchanged_from(before));
    if found == [true, false, false, false] { Ok(()) } else { Err(format!("unchanged: {found:?}")) }
}

/// Runs a step that damages a real hive and misses its time limits. Each damage must be reported,
/// in a way that no busy machine excuses.
fn a_busy_machine_hides_no_damage(runner: &mut Runner, mode: Mode) -> Result<(), String> {
    let spec = HiveSpec { mode, load_config: SLOW_LOAD, ..HiveSpec::new(runner.seed) };
    let mut chaos = runner.start_hive(NAME, spec).map_err(|error| error.to_string())?;
    chaos.tests_the_checks = true;
    wait_until_writes_are_old(&chaos)?;
    let violations = chaos
        .run_step(&ChaosStep {
            name: "damage that the checks must see",
            allowed_loss: if mode.is_durable() { AllowedLoss::None } else { AllowedLoss::Tail },
            recovery_timeout: Duration::ZERO,
            run: damage,
        })
        .violations;
    let mut expected = vec!["panicked at", "TWO MASTERS", "WRONG DATA", "the backup lacks"];
    expected.extend(match mode.is_durable() {
        // A counter that goes back must be noticed, although reads may be ahead in this mode.
        true => &["lost to: ", "was confirmed", "two INCR"][..],
        false => &["explained by no fault"],
    });
    let mut outcomes: Vec<_> = violations
        .into_iter()
        .map(|violation| StepOutcome { violations: vec![violation], was_busy: true })
        .collect();
    outcomes.retain(|outcome| !outcome.is_excused());
    expected.retain(|text| outcomes.iter().all(|it| !it.violations[0].contains(text)));
    if expected.is_empty() { Ok(()) } else { Err(format!("{mode:?}: not seen: {expected:?}")) }
}

fn damage(chaos: &mut ChaosRun) -> StepResult {
    std::fs::write(chaos.dir.join("damage.log"), "thread 'main' panicked at a test\n")?;
    let master = chaos.wait_until_ready()?.master;
    // The first clients lose old writes. The step must notice that although they are replaced.
    delete_keys(chaos, master, "w0:*")?;
    prepare_second_attempt(chaos);
    if chaos.mode.is_durable() {
        delete_keys(chaos, master, "counter:*")?;
    } else {
        delete_keys(chaos, master, "w1:*")?;
    }
    wait_until_writes_are_old(chaos)?;
    let mut server = chaos.hive.redis(master)?;
    redis::pipe().cmd("SELECT").arg(DATABASE).cmd("DEL").arg("text").exec(&mut server)?;
    Scenario::run(chaos, None, |it| operations::run(it, Operation::Backup))??;
    // Another master acknowledges a write in the middle of those of the real one.
    let (at, executed_by, promotion) = (now_us(), u8::MAX, Some(0));
    let ack =
        AckedWrite { number: 0, sent_at: at, acked_at: at, via: master, executed_by, promotion };
    chaos.load.history.record_ack(SLOW_LOAD.writers, ack);
    wait::try_within("the real master continues", FINAL_TIMEOUT, || {
        chaos.load.history.has_write_sent_after(at + 300_000)
    })?;
    Err(too_late("the step").into())
}

/// Deletes keys of the current clients behind their backs.
fn delete_keys(chaos: &ChaosRun, master: u8, pattern: &str) -> StepResult {
    let pattern = format!("{}{pattern}", chaos.load.history.key_prefix);
    Ok(wait::try_within("the keys are deleted", FINAL_TIMEOUT, || {
        let mut server = chaos.hive.redis(master)?;
        // `DEL` fails while there is no such key.
        let keys: Vec<String> = redis::cmd("KEYS").arg(&pattern).query(&mut server)?;
        redis::cmd("DEL").arg(keys).exec(&mut server)
    })?)
}

/// Waits until the clients have a write that is old enough to be safe.
fn wait_until_writes_are_old(chaos: &ChaosRun) -> Result<(), String> {
    let history = &chaos.load.history;
    wait::try_within("the clients write", FINAL_TIMEOUT, || history.first_ack())?;
    let start = now_us();
    wait::try_within("the clients write for a while", FINAL_TIMEOUT, || {
        history.has_write_sent_after(start + SAFE_AGE_US)
    })
}
