//! The directory for copies that are saved before they are discarded.

use std::path::PathBuf;
use std::time::SystemTime;
use std::{fs, io};

use hive_election::ReplId;
use hive_status::dates::{seconds, utc};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::Rescue;
use crate::rdb::{Part, UNFINISHED, Unfinished};
use crate::timing::{DRAFT_ABANDONED, DRAFTS_SWEPT};

const PREFIX: &str = "redis-hive_";
const SUFFIX: &str = ".rdb";

/// Facts about a copy that are known before its first byte.
#[derive(Clone, Copy, Debug)]
pub struct Title {
    /// The id of its replication stream.
    pub replid: ReplId,
    /// Its replication offset.
    pub offset: u64,
}

/// Where the room for a copy comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    /// The oldest copies are deleted when this one is complete, or when the disk is full.
    Made,
    /// Nothing is deleted, also not for the copy that the master saves afterwards. If that is not possible, there is no copy.
    Free,
}

/// The directory of one node.
#[derive(Clone, Debug)]
pub(crate) struct Shelf {
    rescue: Rescue,
    /// The node as it appears in file names.
    node: String,
    /// The same with its port, for unfinished files: two hives on one machine can share the directory.
    draft: String,
}

impl Shelf {
    pub fn new(rescue: Rescue, node_name: &str) -> Shelf {
        // The port is not useful in the name, which must not contain `:` or `_`.
        let ip = node_name.rsplit_once(':').map_or(node_name, |(ip, _)| ip);
        let plain = |name: &str| -> String {
            let plain = |c: char| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' };
            name.chars().filter(|c| !matches!(c, '[' | ']')).map(plain).collect()
        };
        Shelf { rescue, node: plain(ip), draft: plain(node_name) }
    }

    /// Deletes what killed nodes have left, for as long as this node runs: new pods have new addresses, so a node cannot
    /// rely on the next one with its address.
    pub async fn keep_tidy(self) {
        let mut starts = true;
        loop {
            let shelf = self.clone();
            let _ = spawn_blocking(move || shelf.sweep(starts)).await;
            starts = false;
            sleep(DRAFTS_SWEPT).await;
        }
    }

    /// Deletes abandoned unfinished files. A node that `starts` saves nothing yet, so all of its own are. Blocks.
    fn sweep(&self, starts: bool) {
        let own = format!("{PREFIX}{}.", self.draft);
        let Ok(entries) = fs::read_dir(&self.rescue.dir) else { return };
        for entry in entries.flatten() {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            let changed = entry.metadata().and_then(|data| data.modified()).ok();
            let idle = changed.and_then(|at| at.elapsed().ok()).unwrap_or_default();
            let abandoned = idle >= DRAFT_ABANDONED || (starts && name.starts_with(&own));
            if abandoned && name.starts_with(PREFIX) && name.ends_with(UNFINISHED) {
                // Another node may do the same.
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Writes a copy until its end, and then gives the file its name. Without an end, or after an
    /// error, the file is deleted. Blocks.
    pub fn write(
        &self,
        title: Title,
        room: Room,
        parts: mpsc::Receiver<Part>,
    ) -> Result<String, String> {
        let draft = self.path(&format!("{PREFIX}{}", self.draft));
        let mut draft = Unfinished::create(draft).map_err(told)?;
        self.fill(&mut draft, room, parts)?;
        let name = self.name(title, SystemTime::now());
        draft.finish(&self.path(&name)).map_err(told)?;
        self.make_room(0, Some(&name));
        Ok(name)
    }

    /// The path of a file in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.rescue.dir.join(name)
    }

    fn fill(
        &self,
        draft: &mut Unfinished,
        room: Room,
        mut parts: mpsc::Receiver<Part>,
    ) -> Result<(), String> {
        let max = self.rescue.max_bytes;
        let kept: u64 = match room {
            Room::Made => 0,
            Room::Free => self.saved().map_err(told)?.iter().map(|it| it.bytes).sum(),
        };
        let mut size: u64 = 0;
        loop {
            match parts.blocking_recv() {
                Some(Part::Bytes(bytes)) => {
                    size += bytes.len() as u64;
                    if size > max {
                        return Err(format!("it is larger than --rescue-max-bytes {max}"));
                    }
                    if room == Room::Free && kept > 0 && kept + 2 * size > max {
                        return Err(self.is_full(kept));
                    }
                    match draft.write(&bytes) {
                        Err(error)
                            if is_full(&error)
                                && room == Room::Made
                                && self.make_room(size, None) =>
                        {
                            draft.write(&bytes).map_err(told)?;
                        }
                        written => written.map_err(told)?,
                    }
                }
                Some(Part::End) => return Ok(()),
                None => return Err("it was cancelled".to_owned()),
            }
        }
    }

    fn is_full(&self, kept: u64) -> String {
        let Rescue { dir, max_bytes } = &self.rescue;
        format!(
            "this node and the master save one copy each, and --rescue-max-bytes {max_bytes} has no room for both \
             beside the {kept} bytes of saved copies in {}: raise it, or move these files to another place",
            dir.display()
        )
    }

    /// Deletes the oldest copies until the others and `coming` bytes are within the limit. Returns whether it deleted one.
    ///
    /// `newest`: the copy that was just saved. Only older ones are deleted: of two nodes that save at the same time, each would
    /// delete the copy of the other one.
    fn make_room(&self, coming: u64, newest: Option<&str>) -> bool {
        let saved = self.saved().unwrap_or_default();
        let mut all = coming + saved.iter().map(|it| it.bytes).sum::<u64>();
        let mut deleted = false;
        for old in saved.iter().take_while(|it| Some(&*it.name) != newest) {
            if all <= self.rescue.max_bytes {
                break;
            }
            let path = self.path(&old.name);
            match fs::remove_file(&path) {
                Ok(()) => tracing::info!(
                    event = "saved_copy_removed", file = %path.display(),
                    "removed an old saved copy"
                ),
                // Another node, which saves a copy too, has made room.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // It is tried again after the next copy.
                Err(_) => continue,
            }
            all -= old.bytes;
            deleted = true;
        }
        deleted
    }

    /// All saved copies of all nodes, oldest first.
    fn saved(&self) -> io::Result<Vec<Saved>> {
        let mut saved = Vec::new();
        for entry in fs::read_dir(&self.rescue.dir)? {
            let entry = entry?;
            let name = entry.file_name();
            if let Some(name) = name.to_str()
                && let Some(at) = time_in(name)
                && let Ok(data) = entry.metadata()
                && data.is_file()
            {
                saved.push(Saved { at: at.to_owned(), name: name.to_owned(), bytes: data.len() });
            }
        }
        // All nodes see the same order, also of copies with the same time.
        saved.sort();
        Ok(saved)
    }

    fn name(&self, title: Title, now: SystemTime) -> String {
        let Title { replid, offset } = title;
        format!("{PREFIX}{}_{replid}_{offset}_{}{SUFFIX}", self.node, utc(now))
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Saved {
    at: String,
    name: String,
    bytes: u64,
}

fn told(error: io::Error) -> String {
    error.to_string()
}

/// The time in the name of a saved copy; `None` for other files.
fn time_in(name: &str) -> Option<&str> {
    let parts: Vec<&str> = name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?.split('_').collect();
    let [node, replid, offset, at] = parts[..] else { return None };
    let ours = !node.is_empty()
        && ReplId::parse(replid).is_some()
        && offset.parse::<u64>().is_ok()
        && seconds(at).is_some();
    ours.then_some(at)
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::thread;
    use std::time::{Duration, UNIX_EPOCH};

    use hive_election::Id;

    use super::*;
    use crate::rdb::folder::Folder;

    /// A directory with files of these lengths, whose last change was so long ago.
    fn folder(files: &[(&str, usize, Duration)]) -> Folder {
        let folder = Folder::new();
        for (name, bytes, age) in files {
            let path = folder.0.join(name);
            fs::write(&path, vec![0; *bytes]).expect("a file");
            let file = File::options().write(true).open(path).expect("the file");
            file.set_modified(SystemTime::now() - *age).expect("an older file");
        }
        folder
    }

    fn shelf(folder: &Folder, node: &str) -> Shelf {
        Shelf::new(Rescue { dir: folder.0.clone(), max_bytes: 1000 }, node)
    }

    #[test]
    fn two_nodes_make_room_at_the_same_time() {
        let old = format!("{PREFIX}10.0.0.9_{}_42_19700101T000000Z.rdb", "07".repeat(20));
        let folder = folder(&[(&old, 900, Duration::ZERO)]);
        let begin = |node| {
            let (parts, received) = mpsc::channel(1);
            let shelf = shelf(&folder, node);
            let title = Title { replid: Id([7; 20]), offset: 42 };
            let writer = thread::spawn(move || shelf.write(title, Room::Made, received));
            parts.blocking_send(Part::Bytes(vec![0])).expect("it writes");
            (parts, writer)
        };
        let both = [begin("10.0.0.1:6390"), begin("10.0.0.2:6390")];
        let saved = both.map(|(parts, writer)| {
            // An error ends the writer, which is what counts.
            let _ = parts.blocking_send(Part::Bytes(vec![0; 400]));
            let _ = parts.blocking_send(Part::End);
            writer.join().expect("no panic").expect("saved")
        });
        assert_eq!(folder.names(), saved);
    }

    /// Saves a copy of this size.
    fn save(folder: &Folder, room: Room, bytes: usize) -> Result<String, String> {
        let (parts, received) = mpsc::channel(3);
        // The limit is also exceeded in the middle of a copy.
        for part in [Part::Bytes(vec![0; bytes / 2]), Part::Bytes(vec![0; bytes - bytes / 2])] {
            parts.try_send(part).expect("room");
        }
        parts.try_send(Part::End).expect("room");
        // Copies of one second have different names.
        let title = Title { replid: Id([7; 20]), offset: bytes as u64 };
        shelf(folder, "10.0.0.1:6390").write(title, room, received)
    }

    fn of_day(day: u32) -> String {
        format!("{PREFIX}10.0.0.9_{}_42_197001{day:02}T000000Z.rdb", "07".repeat(20))
    }

    #[test]
    fn a_copy_that_cannot_be_saved_deletes_no_other_one() {
        let folder =
            folder(&[(&of_day(1), 400, Duration::ZERO), (&of_day(2), 400, Duration::ZERO)]);
        let before = folder.names();
        assert!(save(&folder, Room::Made, 1001).is_err_and(|why| why.contains("larger")));
        let (parts, received) = mpsc::channel(1);
        parts.try_send(Part::Bytes(vec![0; 900])).expect("room");
        drop(parts);
        let title = Title { replid: Id([7; 20]), offset: 42 };
        let cut = shelf(&folder, "10.0.0.1:6390").write(title, Room::Made, received);
        assert_eq!(cut, Err("it was cancelled".to_owned()));
        assert_eq!(folder.names(), before);
        let saved = save(&folder, Room::Made, 300).expect("saved");
        assert_eq!(folder.names(), [saved, of_day(2)]);
    }

    /// The master saves its copy soon, which must not delete another one either.
    #[test]
    fn a_copy_that_a_person_asked_for_needs_free_room_for_two() {
        let folder = folder(&[(&of_day(1), 400, Duration::ZERO)]);
        let refused = save(&folder, Room::Free, 301).expect_err("no room");
        assert!(refused.contains("beside the 400 bytes of saved copies"), "{refused}");
        assert_eq!(folder.names(), [of_day(1)]);
        let own = save(&folder, Room::Free, 300).expect("saved");
        let masters = save(&folder, Room::Made, 299).expect("saved");
        assert_eq!(folder.names(), [masters, own, of_day(1)]);
    }

    #[test]
    fn unfinished_files_of_killed_nodes_are_deleted() {
        let [busy, killed, own, other] = [
            "redis-hive_10.0.0.2.0.part",
            "redis-hive_10.0.0.3.0.part",
            "redis-hive_10.0.0.1-6390.0.part",
            "notes.part",
        ];
        let new = Duration::ZERO;
        let files = [(busy, 1, new), (killed, 1, DRAFT_ABANDONED), (own, 1, new)];
        let folder = folder(&[&files[..], &[(other, 1, DRAFT_ABANDONED)]].concat());
        let shelf = shelf(&folder, "10.0.0.1:6390");
        shelf.sweep(false);
        assert_eq!(folder.names(), [other, own, busy]);
        shelf.sweep(true);
        assert_eq!(folder.names(), [other, busy]);
    }

    #[test]
    fn only_the_names_of_saved_copies_are_ours() {
        let rescue = Rescue { dir: PathBuf::new(), max_bytes: 0 };
        for node in ["10.0.0.1:6390", "[fd00::1]:6390", "odd_name"] {
            let title = Title { replid: Id([7; 20]), offset: 42 };
            let name = Shelf::new(rescue.clone(), node).name(title, UNIX_EPOCH);
            assert_eq!(time_in(&name), Some("19700101T000000Z"), "{name}");
        }
        let id = "07".repeat(20);
        for name in [
            "dump.rdb".to_owned(),
            "redis-hive_10.0.0.1.part".to_owned(),
            format!("redis-hive_10.0.0.1_{id}_42_19700101T000000Z.rdb.bak"),
            format!("redis-hive_10.0.0.1_{id}_42_19700101T000000.rdb"),
            format!("redis-hive_10.0.0.1_{id}_x_19700101T000000Z.rdb"),
            format!("redis-hive_{id}_42_19700101T000000Z.rdb"),
            "redis-hive_notes_about_old_copies.rdb".to_owned(),
        ] {
            assert_eq!(time_in(&name), None, "{name}");
        }
    }
}
