//! Sets of hash slots, and the slots that each shard should have.

use std::collections::BTreeMap;
use std::ops::{BitAnd, BitOr, Sub};
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use crate::identity::Shard;

pub const SLOT_COUNT: u16 = 16384;

/// The slot of a key without a hash tag.
pub fn slot_of(key: &str) -> u16 {
    const CRC16: crc::Crc<u16> = crc::Crc::<u16>::new(&crc::CRC_16_XMODEM);
    CRC16.checksum(key.as_bytes()) % SLOT_COUNT
}

/// A set of slots. It holds the ascending numbers at which a range begins or ends, so a slot is in
/// the set if an odd count of them is at or below it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<u16>")]
pub struct Slots(Vec<u16>);

impl Slots {
    pub fn all() -> Slots {
        Slots(vec![0, SLOT_COUNT])
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> u16 {
        self.ranges().map(|(first, last)| last - first + 1).sum()
    }

    pub fn contains(&self, slot: u16) -> bool {
        self.0.partition_point(|bound| *bound <= slot) % 2 == 1
    }

    pub fn overlaps(&self, other: &Slots) -> bool {
        !(self & other).is_empty()
    }

    /// The first and the last slot of each range.
    pub fn ranges(&self) -> impl Iterator<Item = (u16, u16)> {
        self.0.chunks_exact(2).map(|bounds| (bounds[0], bounds[1] - 1))
    }

    /// The `count` lowest slots, or all if there are fewer.
    pub fn lowest(&self, mut count: u16) -> Slots {
        let mut bounds = Vec::new();
        for (first, last) in self.ranges() {
            let taken = count.min(last - first + 1);
            if taken > 0 {
                bounds.extend([first, first + taken]);
            }
            count -= taken;
        }
        Slots(bounds)
    }

    fn combine(&self, other: &Slots, keep: impl Fn(bool, bool) -> bool) -> Slots {
        let (mut left, mut right, mut bounds) = (0, 0, Vec::new());
        loop {
            let (a, b) = (self.0.get(left), other.0.get(right));
            let Some(bound) = a.into_iter().chain(b).min() else { return Slots(bounds) };
            left += usize::from(a == Some(bound));
            right += usize::from(b == Some(bound));
            if keep(left % 2 == 1, right % 2 == 1) != (bounds.len() % 2 == 1) {
                bounds.push(*bound);
            }
        }
    }
}

impl TryFrom<Vec<u16>> for Slots {
    type Error = &'static str;

    fn try_from(bounds: Vec<u16>) -> Result<Slots, Self::Error> {
        let is_valid = bounds.len().is_multiple_of(2)
            && bounds.is_sorted_by(|a, b| a < b)
            && bounds.last().is_none_or(|last| *last <= SLOT_COUNT);
        is_valid.then_some(Slots(bounds)).ok_or("these are no ranges of slots")
    }
}

impl BitOr for &Slots {
    type Output = Slots;

    fn bitor(self, other: &Slots) -> Slots {
        self.combine(other, |a, b| a || b)
    }
}

impl BitAnd for &Slots {
    type Output = Slots;

    fn bitand(self, other: &Slots) -> Slots {
        self.combine(other, |a, b| a && b)
    }
}

impl Sub for &Slots {
    type Output = Slots;

    fn sub(self, other: &Slots) -> Slots {
        self.combine(other, |a, b| a && !b)
    }
}

/// The union. The rules unite the slots in hundreds of table entries, and adding one set after the
/// other would copy the result that often.
impl<'a> FromIterator<&'a Slots> for Slots {
    fn from_iter<I: IntoIterator<Item = &'a Slots>>(sets: I) -> Slots {
        let mut ranges: Vec<_> = sets.into_iter().flat_map(Slots::ranges).collect();
        ranges.sort_unstable_by_key(|(first, _)| *first);
        let mut bounds: Vec<u16> = Vec::new();
        for (first, last) in ranges {
            match bounds.last_mut() {
                Some(end) if first <= *end => *end = (last + 1).max(*end),
                _ => bounds.extend([first, last + 1]),
            }
        }
        Slots(bounds)
    }
}

/// The slots of each shard. Every added shard takes the highest slots of all earlier ones, so that
/// the fewest slots move. Running clusters rely on this layout: a change would move their data.
pub fn layout(shards: Shard) -> Vec<Slots> {
    // Each turn needs the layout several times, and its cost grows with the cube of the shards.
    static KNOWN: Mutex<BTreeMap<Shard, Vec<Slots>>> = Mutex::new(BTreeMap::new());
    hive_net::lock(&KNOWN).entry(shards).or_insert_with(|| compute_layout(shards)).clone()
}

fn compute_layout(shards: Shard) -> Vec<Slots> {
    let mut owned = vec![Slots::all()];
    for count in 2..=shards {
        for (shard, slots) in (0..).zip(&mut owned) {
            *slots = slots.lowest(SLOT_COUNT / count + u16::from(shard < SLOT_COUNT % count));
        }
        owned.push(&Slots::all() - &owned.iter().collect());
    }
    owned
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MAX_SHARDS;

    fn from_bits(bits: u8) -> Slots {
        let slots = (0..8).filter(|slot| bits >> slot & 1 == 1);
        slots.map(|slot| Slots(vec![slot, slot + 1])).collect::<Vec<_>>().iter().collect()
    }

    #[test]
    fn the_operations_are_those_of_bits() {
        for (a, b) in (0..64).flat_map(|a| (0..64).map(move |b| (a, b))) {
            let (left, right) = (from_bits(a), from_bits(b));
            assert_eq!(&left | &right, from_bits(a | b));
            assert_eq!([&left, &right, &left].into_iter().collect::<Slots>(), &left | &right);
            assert_eq!(&left & &right, from_bits(a & b));
            assert_eq!(&left - &right, from_bits(a & !b));
            assert_eq!(u32::from(left.len()), a.count_ones());
            assert_eq!(left.contains(3), a & 8 != 0);
        }
    }

    #[test]
    fn shards_are_even_and_slots_only_move_to_an_added_shard() {
        for shards in 2..=MAX_SHARDS {
            let (before, after) = (layout(shards - 1), layout(shards));
            assert_eq!(after.iter().collect::<Slots>(), Slots::all());
            assert_eq!(after.iter().map(Slots::len).sum::<u16>(), SLOT_COUNT);
            assert!(after.iter().all(|slots| slots.len().abs_diff(SLOT_COUNT / shards) <= 1));
            assert!(after.iter().zip(&before).all(|(new, old)| (new - old).is_empty()));
        }
        let three: Vec<Vec<_>> = layout(3).iter().map(|slots| slots.ranges().collect()).collect();
        assert_eq!(
            three,
            [vec![(0, 5461)], vec![(8192, 13652)], vec![(5462, 8191), (13653, 16383)]]
        );
    }

    #[test]
    fn a_report_with_invalid_ranges_is_refused() {
        for json in ["[1]", "[2,2]", "[3,2]", "[0,16385]"] {
            assert!(serde_json::from_str::<Slots>(json).is_err(), "{json}");
        }
    }
}
