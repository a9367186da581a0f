//! A small disk with a real file system, whose power can be cut.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use super::network::run_program;
use crate::wait;

const DISK_BYTES: u64 = 32 << 20;
const FILLER: &str = "filler";
/// `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`: nothing more reaches the device, not even
/// the journal. Rust could only send it with `unsafe`.
const CUT_POWER: &str = "import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

/// ext4 in a file, mounted through a loop device. That needs root.
pub struct Disk {
    image: PathBuf,
    dir: PathBuf,
}

impl Disk {
    /// Mounts an empty disk at `dir`.
    pub fn new(dir: &Path) -> io::Result<Disk> {
        fs::create_dir_all(dir)?;
        let disk = Disk { image: dir.with_extension("img"), dir: dir.to_owned() };
        File::create(&disk.image)?.set_len(DISK_BYTES)?;
        let image = disk.image.to_string_lossy();
        run_program("mkfs.ext4", &["-q", "-F", "-m0", "-b4096", &image], "")?;
        disk.mount()?;
        Ok(disk)
    }

    /// Syncs everything that was written so far.
    pub fn sync(&self) -> io::Result<()> {
        run_program("sync", &["--file-system", &self.dir.to_string_lossy()], "")
    }

    /// Loses everything that was not synced. The disk is unusable until [`Disk::remount`].
    pub fn cut_power(&self) -> io::Result<()> {
        run_program("python3", &["-S", "-c", CUT_POWER, &self.dir.to_string_lossy()], "")
    }

    /// The processes that used the disk must have been killed.
    pub fn remount(&self) -> io::Result<()> {
        self.unmount()?;
        self.mount()?;
        // This fails if another mount has kept the file system that was shut down.
        File::open(&self.dir)?.sync_all()
    }

    /// Takes all free space.
    pub fn fill(&self) -> io::Result<()> {
        let mut filler = File::options().create(true).append(true).open(self.dir.join(FILLER))?;
        // ext4 frees some of the space that it has reserved once the data is on the device.
        for chunk in [1 << 20, 4 << 10, 4 << 10] {
            let zeros = vec![0; chunk];
            while filler.write_all(&zeros).is_ok() {}
            let _ = filler.sync_all();
        }
        Ok(())
    }

    /// Undoes [`Disk::fill`], if it was called. A later power cut does not bring the filler back.
    pub fn free(&self) {
        let _ = fs::remove_file(self.dir.join(FILLER));
        let _ = File::open(&self.dir).and_then(|dir| dir.sync_all());
    }

    /// Shows that a power cut works here, so that no outage passes because nothing was lost.
    pub fn self_check(dir: &Path) -> io::Result<()> {
        let (disk, path) = (Disk::new(dir)?, dir.join("file"));
        let mut file = File::create(&path)?;
        file.write_all(&[1; 1000])?;
        file.sync_all()?;
        file.write_all(&[2; 100_000])?;
        disk.cut_power()?;
        drop(file);
        disk.remount()?;
        // Under load, the kernel may have written some of the other bytes by itself.
        let length = fs::metadata(path)?.len();
        assert!((1000..101_000).contains(&length), "a power cut has left {length} bytes");
        Ok(())
    }

    fn mount(&self) -> io::Result<()> {
        let (image, dir) = (self.image.to_string_lossy(), self.dir.to_string_lossy());
        run_program("mount", &["-o", "loop", &image, &dir], "")
    }

    /// A child that a killed Redis has forked needs a moment to end.
    fn unmount(&self) -> io::Result<()> {
        let unmount = || run_program("umount", &[&self.dir.to_string_lossy()], "");
        wait::try_within("the disk is unmounted", wait::TIMEOUT, unmount).map_err(io::Error::other)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = run_program("umount", &["--lazy", &self.dir.to_string_lossy()], "");
        let _ = fs::remove_file(&self.image);
    }
}
