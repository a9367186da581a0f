//! The append-only files of Redis 7.0 and Valkey: a base file and incremental files, which a
//! manifest lists. All functions block.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::settings::RedisConfigValues;

/// The settings of Redis that say whether and where it writes its AOF.
pub const AOF_SETTINGS: [&str; 4] =
    ["appendonly", "appendfsync", "appenddirname", "appendfilename"];

/// Where the AOF of a Redis is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Aof {
    pub dir: PathBuf,
    /// `appendfilename`, with which the names of all files begin.
    name: String,
}

impl Aof {
    /// # Errors
    ///
    /// This Redis writes no AOF that a node can use; the text says what to change.
    pub fn locate(data_dir: &Path, settings: &RedisConfigValues) -> Result<Aof, String> {
        let (Some(dir), Some(name)) =
            (settings.get("appenddirname"), settings.get("appendfilename"))
        else {
            return Err("--persistence aof needs Redis 7.0 or later, or Valkey".to_owned());
        };
        if settings.get("appendonly").is_none_or(|value| value != "yes") {
            return Err("--persistence aof needs `appendonly yes`: start Redis with it, or with \
                        HIVE_PERSISTENCE=aof if start-redis.sh starts it"
                .to_owned());
        }
        if !is_plain_name(name) {
            return Err("appendfilename has blanks, quotes or special characters: give a name \
                        such as appendonly.aof"
                .to_owned());
        }
        Ok(Aof { dir: data_dir.join(dir), name: name.clone() })
    }

    /// A copy of this AOF in another directory.
    pub fn in_dir(&self, dir: PathBuf) -> Aof {
        Aof { dir, name: self.name.clone() }
    }

    pub fn manifest_name(&self) -> String {
        format!("{}.manifest", self.name)
    }

    /// Whether the file exists to which Redis writes during the rewrite after a full sync. The
    /// manifest still lists the files of the previous data then.
    pub fn has_temp_file(&self) -> bool {
        self.dir.join(format!("temp-{}.incr", self.name)).exists()
    }

    /// Whether a file in the directory is one of `listed`, or was left by a rewrite that was
    /// interrupted just before or after it changed the manifest.
    pub fn is_own_file(&self, name: &str, listed: &AofFiles) -> bool {
        let number = |name: &str| {
            let rest = name.strip_prefix(&self.name)?.strip_prefix('.')?;
            rest.split_once('.')?.0.parse::<u64>().ok()
        };
        let names = || listed.files.iter().map(|(name, _)| name);
        let highest = names().filter_map(|it| number(it)).fold(listed.base_number, u64::max);
        names().any(|it| it == name)
            || number(name).is_some_and(|it| it <= highest.saturating_add(1))
    }

    /// The files that Redis would load now.
    pub fn list(&self) -> io::Result<AofFiles> {
        let path = self.dir.join(self.manifest_name());
        let manifest = fs::read_to_string(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                let advice = "--data-dir must be the `dir` of this Redis, as the sidecar sees it";
                io::Error::new(error.kind(), format!("{} is missing: {advice}", path.display()))
            }
            _ => with_path(&path)(error),
        })?;
        let mut list = AofFiles::default();
        let lines = manifest.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let words: Vec<&str> = line.split_whitespace().collect();
            let field = |key: &str| {
                let pair = words.chunks_exact(2).find(|pair| pair[0].eq_ignore_ascii_case(key));
                pair.map(|pair| pair[1])
            };
            let name = field("file").map(|name| name.trim_matches('"'));
            let number = field("seq").and_then(|text| text.parse().ok());
            let name = match (name.filter(|name| is_plain_name(name)), number, field("type")) {
                // A rewrite has replaced this file, and Redis is about to delete it.
                (Some(_), Some(_), Some("h")) => continue,
                (Some(name), Some(_), Some("i")) => name,
                (Some(name), Some(number), Some("b")) => {
                    list.base_number = number;
                    name
                }
                _ => return Err(with_path(&path)(io::Error::other("a line cannot be read"))),
            };
            let file = self.dir.join(name);
            let length = fs::metadata(&file).map_err(with_path(&file))?.len();
            list.files.push((name.to_owned(), length));
        }
        Ok(list)
    }

    /// Whether no write that follows the `earlier` files is later than this Unix time. With
    /// `aof-timestamp-enabled`, Redis notes the time before the first write of each second.
    pub fn ends_by(&self, earlier: &AofFiles, time: u64) -> io::Result<bool> {
        let files = self.list()?.files;
        let Some((last, mut start)) = earlier.files.last().cloned() else { return Ok(false) };
        let first = match (files.iter().position(|(name, _)| *name == last), files.first()) {
            (Some(first), _) => first,
            // A rewrite has turned the later writes into a base file, which has only its own time.
            (None, Some((base, _))) if modified_at(&self.dir.join(base))? <= time => {
                start = 0;
                1
            }
            (None, _) => return Ok(false),
        };
        for (name, _) in files.iter().skip(first) {
            let mut file = BufReader::new(File::open(self.dir.join(name))?);
            file.seek(SeekFrom::Start(std::mem::take(&mut start)))?;
            let mut line = Vec::new();
            // A line may be a value of any size.
            while file.by_ref().take(32).read_until(b'\n', &mut line)? > 0 {
                let noted = line.strip_prefix(b"#TS:").and_then(|it| str::from_utf8(it).ok());
                if noted.and_then(|it| it.trim_end().parse().ok()) > Some(time) {
                    return Ok(false);
                } else if !line.ends_with(b"\n") {
                    file.skip_until(b'\n')?;
                }
                line.clear();
            }
        }
        Ok(true)
    }

    /// Brings `files` to the disk. `synced` are the files as they were last brought there.
    pub fn sync(&self, files: &AofFiles, synced: &AofFiles) -> io::Result<()> {
        for (name, _) in files.files.iter().filter(|file| !synced.files.contains(file)) {
            sync_path(&self.dir.join(name))?;
        }
        if !files.has_names_of(synced) {
            sync_path(&self.dir.join(self.manifest_name()))?;
            self.dir.ancestors().take(2).try_for_each(sync_path)?;
        }
        Ok(())
    }
}

/// The files of an AOF at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AofFiles {
    /// The number of the base file, which every rewrite raises.
    pub base_number: u64,
    /// The name and the length of each file.
    pub files: Vec<(String, u64)>,
}

impl AofFiles {
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, length)| length).sum()
    }

    /// Redis lists the base file first.
    pub fn base_bytes(&self) -> u64 {
        self.files.first().filter(|_| self.base_number > 0).map_or(0, |(_, length)| *length)
    }

    pub fn has_names_of(&self, other: &AofFiles) -> bool {
        self.files.iter().map(|(name, _)| name).eq(other.files.iter().map(|(name, _)| name))
    }

    /// What these files lack of the `earlier` ones; `None` if they contain everything.
    pub fn find_loss(&self, earlier: &AofFiles) -> Option<String> {
        let is_rewritten = self.base_number > earlier.base_number;
        earlier.files.iter().find_map(|(name, recorded)| {
            match self.files.iter().find(|(other, _)| other == name) {
                Some((_, length)) if length < recorded => {
                    Some(format!("{name} has {length} bytes, and had {recorded}"))
                }
                None if !is_rewritten => Some(format!("{name} is missing")),
                _ => None,
            }
        })
    }
}

/// Whether a name stands in the manifest as it is, and names a file of that directory.
fn is_plain_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|c| c.is_ascii_graphic() && !b"\"'\\/".contains(&c))
}

/// The Unix time of the last change of a file.
fn modified_at(path: &Path) -> io::Result<u64> {
    fs::metadata(path)?.mtime().try_into().map_err(io::Error::other)
}

/// Brings a file or a directory to the disk.
pub(super) fn sync_path(path: &Path) -> io::Result<()> {
    File::open(path).and_then(|file| file.sync_data()).map_err(with_path(path))
}

/// Adds the path to an error, which does not name its file by itself.
pub(super) fn with_path(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(base_number: u64, files: &[(&str, u64)]) -> AofFiles {
        let files = files.iter().map(|(name, length)| ((*name).to_owned(), *length)).collect();
        AofFiles { base_number, files }
    }

    #[test]
    fn only_longer_or_rewritten_files_contain_the_earlier_ones() {
        let earlier = files(1, &[("b1", 90), ("i1", 500), ("i2", 30)]);
        let cases = [
            (earlier.clone(), true),
            (files(1, &[("b1", 90), ("i1", 500), ("i2", 31), ("i3", 0)]), true),
            (files(2, &[("b2", 10), ("i2", 30)]), true),
            (files(3, &[("b3", 10), ("i4", 0)]), true),
            (files(1, &[("b1", 90), ("i1", 499), ("i2", 99)]), false),
            (files(1, &[("b1", 90), ("i1", 500)]), false),
            // The rewrite has kept the file that received the writes while it ran.
            (files(2, &[("b2", 999), ("i2", 29)]), false),
            (files(0, &[]), false),
        ];
        for (now, is_whole) in cases {
            assert_eq!(now.find_loss(&earlier).is_none(), is_whole, "{now:?}");
        }
    }

    #[test]
    fn only_the_times_after_the_recorded_files_show_when_an_aof_ends() {
        let dir = tempfile::tempdir().unwrap();
        let aof = Aof { dir: dir.path().to_owned(), name: "a".to_owned() };
        let manifest = "file i1 seq 1 type i\nfile i2 seq 2 type i\n";
        fs::write(dir.path().join("a.manifest"), manifest).unwrap();
        let (recorded, value) = ("#TS:200\r\n", "x".repeat(32));
        let earlier = files(1, &[("i1", recorded.len() as u64)]);
        for (tail, next_file, ends) in [
            ("", "", true),
            ("#TS:100\r\n*1\r\n$4\r\nPI", "", true),
            ("#TS:101\r\n", "", false),
            ("", "#TS:101\r\n", false),
            (&format!("{value}#TS:101\r\n"), "", true),
            (&format!("{value}{value}\r\n#TS:101\r\n"), "", false),
        ] {
            fs::write(dir.path().join("i1"), format!("{recorded}{tail}")).unwrap();
            fs::write(dir.path().join("i2"), next_file).unwrap();
            assert_eq!(aof.ends_by(&earlier, 100).unwrap(), ends, "{tail:?} {next_file:?}");
        }
        let rewritten = files(1, &[("i0", 50)]);
        let now = modified_at(&dir.path().join("i1")).unwrap();
        assert!(aof.ends_by(&rewritten, now).unwrap());
        assert!(!aof.ends_by(&rewritten, now - 1).unwrap());
        fs::write(dir.path().join("i2"), format!("#TS:{}\r\n", now + 1)).unwrap();
        assert!(!aof.ends_by(&rewritten, now).unwrap());
    }

    #[test]
    fn a_manifest_is_read_as_redis_reads_it() {
        let dir = tempfile::tempdir().unwrap();
        let aof = Aof { dir: dir.path().to_owned(), name: "a".to_owned() };
        fs::write(dir.path().join("b"), "123").unwrap();
        fs::write(dir.path().join("i"), "").unwrap();
        let list = |text: &str| {
            fs::write(dir.path().join("a.manifest"), text).unwrap();
            aof.list().map_err(|error| error.to_string())
        };
        let text = "# repaired\r\nfile old seq 1 type h\r\ntype b  seq 2 file \"b\"\r\n\
                    file i seq 7 type i startoffset 1\n";
        assert_eq!(list(text), Ok(files(2, &[("b", 3), ("i", 0)])));
        for bad in ["file ../b seq 1 type b", "file b seq x type b", "file b seq 1", "\0\0"] {
            assert!(list(bad).unwrap_err().contains("a.manifest"));
        }
        assert!(list("file gone seq 1 type i").unwrap_err().contains("gone: No such file"));
    }
}
