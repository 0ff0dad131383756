//! What a host checks before the seal: that it has room for the next generation, and reaches the
//! other machines (G5). A plan goes in, and the first obstacle comes out.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use cluster_folder::plan_file::PlanFile;
use indicatif::HumanBytes;
use nix::sys::statvfs::statvfs;
use shared_registers::cluster::{Paths, names};
use shared_registers::ids::ServerId;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A server may be restarting, so its port is tried for this long.
const CONNECT_PATIENCE: Duration = Duration::from_secs(5);
const CONNECT_EVERY: Duration = Duration::from_millis(100);

/// `next` has the new files so far. A server that stays has copied its state there.
pub(super) fn check(next: &Paths, file: &PlanFile, me: ServerId) -> Result<()> {
    let (geometry, dir) = (file.new.geometry(me), next.dir());
    // One that stays needs the room for `sealed.backup`.
    let stays = file.stays(&file.new.servers[me.index()]);
    let for_state = if stays { dir.to_owned() } else { dir.join("snapshots") };
    check_room(&[
        (dir.join("registers"), geometry.read_bytes() + geometry.write_bytes()),
        (for_state, file.attachment.state_bytes),
    ])?;
    check_ports(file, me)
}

/// Takes folders, which may share a disk, and the bytes that each will get.
fn check_room(needs: &[(PathBuf, u64)]) -> Result<()> {
    let mut disks = BTreeMap::<u64, (&Path, u64)>::new();
    for (folder, bytes) in needs {
        let (_, sum) = disks.entry(folder.metadata()?.dev()).or_insert((folder, 0));
        *sum = sum.saturating_add(*bytes);
    }
    for (folder, needed) in disks.into_values() {
        let disk = statvfs(folder)?;
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        if free < needed {
            let (at, missing) = (folder.display(), HumanBytes(needed - free));
            bail!("the disk of {at} needs {missing} more free space");
        }
    }
    Ok(())
}

fn check_ports(file: &PlanFile, me: ServerId) -> Result<()> {
    for server in file.new.servers.iter().filter(|server| server.id != me.0) {
        check_port(&server.trusted, file.stays(server))?;
        // A host need not be on a separate payload network.
        if server.payload.ip() == server.trusted.ip() {
            check_port(&server.payload, file.stays(server))?;
        }
    }
    Ok(())
}

/// A new server may not listen yet. Then a refusal shows that packets get there and back.
fn check_port(address: &SocketAddr, must_listen: bool) -> Result<()> {
    let connect = |turn| {
        let found = names::find(address, turn).map_err(|why| why.replace("; trying again", ""))?;
        match TcpStream::connect_timeout(&found, CONNECT_TIMEOUT) {
            Err(error) if must_listen || error.kind() != ErrorKind::ConnectionRefused => {
                Err(error.kind().to_string())
            }
            _ => Ok(()),
        }
    };
    let (began, mut turn) = (Instant::now(), 0);
    while let Err(why) = connect(turn) {
        if began.elapsed() > CONNECT_PATIENCE {
            let address = names::to_text(address);
            bail!(
                "this host cannot connect to {address} ({why}); check that server and the firewalls"
            );
        }
        thread::sleep(CONNECT_EVERY);
        turn += 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_on_one_disk_share_its_free_space() {
        let temp = tempfile::tempdir().unwrap();
        let disk = statvfs(temp.path()).unwrap();
        let quarter = (temp.path().to_owned(), disk.blocks_available() * disk.fragment_size() / 4);
        let needs = vec![quarter; 16];
        check_room(&needs[..1]).unwrap();
        assert!(check_room(&needs).unwrap_err().to_string().ends_with("more free space"));
    }
}
