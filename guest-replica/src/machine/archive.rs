//! Writes the files that a machine boots with (X10). The image has the kernel's modules. This adds
//! the running program, its libraries, and the guest's configuration and keys.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use guard::read_file::open_regular;
use nix::libc::{O_NOFOLLOW, S_IFDIR, S_IFREG};
use ring::digest::{SHA256, digest};
use shared_registers::cluster::ConfigError;
use shared_registers::disk_space::{disable_copy_on_write, is_copy_on_write};

use crate::error::GuestError;
use crate::machine::boot::given;
use crate::setup::Setup;

/// Where every dynamic program for x86-64 and the GNU C library has its loader.
const LOADER: &str = "lib64/ld-linux-x86-64.so.2";

/// Fails unless the image's files have the checksums that its `image.txt` lists.
pub fn check_image(image: &Path) -> Result<(), ConfigError> {
    let sums = fs::read_to_string(image.join("image.txt")).unwrap_or_default();
    for name in ["vmlinuz", "initramfs"] {
        let sum = hex::encode(digest(&SHA256, &fs::read(image.join(name)).unwrap_or_default()));
        if !sums.contains(&format!("{sum}  {name}")) {
            return Err(ConfigError(format!(
                "{} is damaged, or does not match the image.txt beside it; install or build the \
                 image again",
                image.join(name).display()
            )));
        }
    }
    Ok(())
}

pub(crate) fn write(setup: &Setup, image: &Path) -> Result<(), GuestError> {
    check_image(image)?;
    let write = || -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(setup.paths.run())?;
        // It is overwritten in place, so that a guest can be replaced while the disk is full.
        let mut options = File::options();
        options.write(true).create(true).mode(0o600).custom_flags(O_NOFOLLOW);
        let mut file = options.open(guard::machine::archive(&setup.paths, setup.me))?;
        if is_copy_on_write(&file) {
            file.set_len(0)?;
            disable_copy_on_write(&file);
        }
        io::copy(&mut File::open(image.join("initramfs"))?, &mut file)?;
        pack(setup, Cpio(BufWriter::new(&file)))?;
        let length = file.stream_position()?;
        file.set_len(length)
    };
    write().map_err(GuestError::system("write the machine's files into the folder run"))
}

fn pack(setup: &Setup, mut to: Cpio<'_>) -> io::Result<()> {
    for folder in ["given", "etc", "lib64"] {
        to.add(folder, S_IFDIR, 0, io::empty())?;
    }
    to.add_file("init", "/proc/self/exe")?;
    to.add_file(&format!("given/{}", given::CLUSTER), setup.paths.cluster_toml())?;
    to.add_file(&format!("given/{}", given::KEYS), setup.paths.guest_keys(setup.me))?;
    let copy = setup.first_settings.as_bytes();
    to.add(&format!("given/{}", given::FIRST_SETTINGS), S_IFREG, copy.len() as u64, copy)?;
    // A library that is loaded first is found under the name that it gives itself.
    let mut preload = String::new();
    let maps = String::from_utf8_lossy(&fs::read("/proc/self/maps")?).into_owned();
    for (path, name) in libraries(&maps) {
        if name.starts_with("ld-") {
            to.add_file(LOADER, path)?;
        } else {
            to.add_file(&format!("lib64/{name}"), path)?;
            preload += &format!("/lib64/{name}\n");
        }
    }
    to.add("etc/ld.so.preload", S_IFREG, preload.len() as u64, preload.as_bytes())?;
    to.add("TRAILER!!!", 0, 0, io::empty())?;
    to.0.flush()
}

/// The paths and the names of the libraries in the text of `/proc/self/maps`.
fn libraries(maps: &str) -> BTreeSet<(&str, &str)> {
    let code = maps.lines().filter(|line| line.contains(" r-xp "));
    let paths = code.filter_map(|line| line.get(line.find('/')?..));
    let named = paths.filter_map(|path| Some((path, path.rsplit('/').next()?)));
    named.filter(|(_, name)| name.ends_with(".so") || name.contains(".so.")).collect()
}

/// An archive in the kernel's format, "newc".
struct Cpio<'a>(BufWriter<&'a File>);

impl Cpio<'_> {
    fn add_file(&mut self, name: &str, path: impl AsRef<Path>) -> io::Result<()> {
        let file = open_regular(path.as_ref())?;
        self.add(name, S_IFREG, file.metadata()?.len(), file)
    }

    fn add(&mut self, name: &str, kind: u32, size: u64, content: impl Read) -> io::Result<()> {
        let (mode, links, name_size) = (u64::from(kind | 0o700), 1, name.len() as u64 + 1);
        let fields = [0, mode, 0, 0, links, 0, size, 0, 0, 0, 0, name_size, 0];
        self.align()?;
        write!(self.0, "070701{}{name}\0", fields.map(|field| format!("{field:08x}")).concat())?;
        self.align()?;
        io::copy(&mut content.take(size), &mut self.0).map(drop)
    }

    fn align(&mut self) -> io::Result<()> {
        let at = self.0.stream_position()?;
        self.0.write_all(&[0; 4][..(at.next_multiple_of(4) - at) as usize])
    }
}
