//! The linearizability checker of the chaos run, on short histories and compared with a search
//! through all orders.

use hive_test_support::chaos::registers::{
    EMPTY, RegisterOp, UNFINISHED, linearizability_conflicts,
};
use hive_test_support::rng::Rng;

fn write(value: u64, start: u64, end: u64) -> RegisterOp {
    RegisterOp { value, is_write: true, start, end }
}

fn read(value: u64, start: u64, end: u64) -> RegisterOp {
    RegisterOp { value, is_write: false, start, end }
}

fn is_linearizable(requests: &[RegisterOp]) -> bool {
    linearizability_conflicts(requests).is_empty()
}

#[test]
fn requests_at_the_same_time_may_take_any_order() {
    assert!(is_linearizable(&[]));
    assert!(is_linearizable(&[read(EMPTY, 1, 2), write(7, 3, 4), read(7, 5, 6)]));
    assert!(is_linearizable(&[write(7, 1, 10), read(7, 2, 3), read(7, 4, 5)]));
    assert!(is_linearizable(&[write(7, 1, 10), write(8, 1, 10), read(8, 2, 3), read(7, 4, 5)]));
    assert!(is_linearizable(&[write(7, 1, 4), read(EMPTY, 2, 3), read(7, 2, 5)]));
}

#[test]
fn a_write_without_a_result_may_be_executed_late_or_never() {
    let written = [write(7, 1, 2), write(8, 3, UNFINISHED), read(7, 5, 6)];
    assert!(is_linearizable(&written));
    let late = [&written[..], &[read(8, 7, 8)]].concat();
    assert!(is_linearizable(&late));
    // A read has seen the write, so the write cannot be undone.
    assert!(!is_linearizable(&[&late[..], &[read(7, 9, 10)]].concat()));
}

#[test]
fn a_lost_write_is_noticed() {
    assert!(!is_linearizable(&[write(7, 1, 2), read(EMPTY, 3, 4)]));
    assert!(!is_linearizable(&[write(7, 1, 2), write(8, 3, 4), read(7, 5, 6)]));
}

#[test]
fn a_stale_read_is_noticed() {
    let requests = [write(7, 1, 2), write(8, 3, 4), read(8, 5, 6), read(7, 5, 6)];
    assert!(!is_linearizable(&requests));
}

#[test]
fn a_read_that_goes_back_is_noticed() {
    // Both writes span all reads, so only the reads show that the register went back.
    let writes = [write(7, 1, 20), write(8, 1, 20)];
    let reads = [read(7, 2, 3), read(8, 4, 5), read(7, 6, 7)];
    assert!(is_linearizable(&[&writes[..], &reads[..2]].concat()));
    assert!(!is_linearizable(&[&writes[..], &reads[..]].concat()));
}

#[test]
fn a_value_from_nowhere_is_noticed() {
    assert!(!is_linearizable(&[read(7, 1, 2)]));
    assert!(!is_linearizable(&[read(7, 1, 2), write(7, 3, 4)]));
}

/// Tries all orders. A request can be the next one if it began before any of the remaining requests
/// ended.
fn has_valid_order(rest: &[RegisterOp], value: u64) -> bool {
    let first_end = rest.iter().map(|request| request.end).min().unwrap_or(UNFINISHED);
    rest.iter().all(|request| request.end == UNFINISHED)
        || rest.iter().enumerate().any(|(index, next)| {
            let is_valid = next.start <= first_end && (next.is_write || next.value == value);
            is_valid && has_valid_order(&[&rest[..index], &rest[index + 1..]].concat(), next.value)
        })
}

#[test]
fn the_checker_agrees_with_exhaustive_search_on_short_histories() {
    let mut rng = Rng::new(1);
    let mut linearizable = 0;
    for _ in 0..20_000 {
        let requests: Vec<RegisterOp> = (1..=rng.between(2, 8))
            .map(|number| {
                let start = rng.between(1, 20);
                let end = start + rng.between(0, 12);
                if number <= 3 {
                    write(number, start, if rng.chance(1, 5) { UNFINISHED } else { end })
                } else {
                    read(rng.between(0, 4), start, end)
                }
            })
            .collect();
        let expected = has_valid_order(&requests, EMPTY);
        assert_eq!(
            is_linearizable(&requests),
            expected,
            "{requests:?}: {:?}",
            linearizability_conflicts(&requests)
        );
        linearizable += u32::from(expected);
    }
    assert!((4_000..16_000).contains(&linearizable), "{linearizable} of 20000 are linearizable");
}
