//! Describes the data on volumes about which a person has to decide: data sets that conflict, and
//! copies that may have confirmed writes which the hive lacks.

use hive_election_api::{DataSetHolders, ElectionStatus};

use crate::problem::{Code, Loss, Problem, StartWithout};

pub(crate) fn stored_copy_problems(view: &ElectionStatus, own_name: &str) -> Vec<Problem> {
    let me = view.me.ip;
    let blocked =
        || Problem::new(Code::RescueBlocks, &[&me]).with_nodes([me]).with_members([own_name]);
    let blocked = view.volume.as_ref().is_some_and(|volume| volume.awaits_rescue).then(blocked);
    let outdated = view.volume.as_ref().and_then(|volume| volume.outdated_record);
    let outdated =
        outdated.map(|it| Problem::new(Code::RecordOutdated, &[&it.ip]).with_nodes([it.ip]));
    blocked.into_iter().chain(outdated).chain(conflict_problem(&view.conflict)).collect()
}

/// Names the command that keeps each data set, which is the one that discards all others.
fn conflict_problem(sets: &[DataSetHolders]) -> Option<Problem> {
    let choices = sets.iter().map(|set| {
        let others = sets.iter().filter(|other| *other != set).flat_map(|other| &other.members);
        let offer = StartWithout { members: others.cloned().collect(), loss: Loss::All };
        let keys = match set.keys {
            None => "still loading".to_owned(),
            Some(1) => "1 key".to_owned(),
            Some(keys) => format!("{keys} keys"),
        };
        let (others, members) = (offer.members.join(" "), set.members.join(" and "));
        let text = format!(
            "to keep the data of {members} ({keys}) and overwrite the rest, run \
             `redis-hive start-without {others}`"
        );
        (text, offer)
    });
    let (texts, offers): (Vec<String>, _) = choices.unzip();
    (!sets.is_empty())
        .then(|| Problem::new(Code::LineageConflict, &[&texts.join("; ")]).with_offers(offers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_choice_has_its_command() {
        let set = |members: &str, keys| DataSetHolders {
            members: members.split(' ').map(str::to_owned).collect(),
            keys,
        };
        assert_eq!(conflict_problem(&[]), None);
        let sets = [set("n1 n2", Some(400)), set("n3", Some(1)), set("n4", None)];
        insta::assert_snapshot!(conflict_problem(&sets).unwrap());
    }
}
