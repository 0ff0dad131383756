//! Lets each kind of change fail at every write, sync and rename in turn. `staging` has the switch.

mod migration;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::io::Cursor;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Result;
use client::generation::HostSecret;
use coordination_client::key_file::{self, KeyFile};
use protocol::generation::{Origin, Plan, PlannedServer};
use shared_registers::cluster::{Cluster, Paths, Retired, RetiredServer, ServerAddresses, Wall};
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{Micros, ServerId};
use tempfile::TempDir;

use crate::admin::Admin;
use crate::bundle::{Input, Party, Writer};
use crate::clients::list::NewKeys;
use crate::next::SwitchLock;
use crate::plan_file::{Attachment, PlanFile};
use crate::saved_keys::SavedKeys;
use crate::space_keys::SpaceKeys;
use crate::steps::LEFT;
use crate::{Folder, LockedFolder, clients, creation, host, server_bundle};

/// The files below a folder, each with its mode, and its contents or the target of its link.
type Tree = BTreeMap<PathBuf, (u32, Vec<u8>)>;

fn tree(top: &Path) -> Tree {
    let (mut all, mut folders) = (Tree::new(), vec![top.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let bytes = match path.read_link() {
                Ok(target) => target.into_os_string().into_encoded_bytes(),
                Err(_) if path.is_dir() => {
                    folders.push(path);
                    continue;
                }
                Err(_) => fs::read(&path).unwrap(),
            };
            let mode = path.symlink_metadata().unwrap().mode();
            all.insert(path.strip_prefix(top).unwrap().to_owned(), (mode, bytes));
        }
    }
    all
}

fn put_back(top: &Path, files: &Tree) {
    fs::remove_dir_all(top).unwrap();
    for (name, (mode, bytes)) in files {
        let path = top.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        if mode & nix::libc::S_IFMT == nix::libc::S_IFLNK {
            symlink(str::from_utf8(bytes).unwrap(), path).unwrap();
        } else {
            fs::write(&path, bytes).unwrap();
            fs::set_permissions(path, Permissions::from_mode(*mode)).unwrap();
        }
    }
}

/// Whether `change` has crashed, if it may take so many steps.
fn crashes(steps: u32, change: impl FnOnce() -> Result<()>) -> bool {
    LEFT.set(steps);
    let (done, left) = (change(), LEFT.replace(u32::MAX));
    assert!(done.is_ok() || left == 0, "{done:?}");
    done.is_err()
}

/// A temporary folder with the cluster `c`.
struct Site {
    top: TempDir,
    dir: PathBuf,
}

fn create(dir: &Path) -> Result<()> {
    let address = |id, port| SocketAddr::from(([127, 0, 0, 1], port + id));
    let server = |id| ServerAddresses { id, trusted: address(id, 10), payload: address(id, 20) };
    let mut cluster = Cluster::new(ClusterId([1; 32]), 1, 2, "log", (0..3).map(server).collect());
    let signing = creation::secret_table(1, 2)?.remove(0);
    cluster.sealing_keys = signing.iter().map(coordination_client::admin::sealing_key).collect();
    creation::create(
        dir,
        &cluster,
        None,
        (&signing, &SpaceKeys::of([KeyFile::generate("default", 1)?])),
        Wall::Sandbox,
    )
}

impl Site {
    fn new() -> Site {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join("c");
        create(&dir).unwrap();
        Site { top, dir }
    }

    fn lock(&self) -> LockedFolder {
        Folder::lock(&self.dir).unwrap()
    }

    /// After a crash at any step, each file is old or new. After a second run, all are new, and no
    /// temporary file is left. That run may refuse, if nothing is left to do.
    #[track_caller]
    fn survives_crashes(&self, change: impl Fn() -> Result<()>) {
        let (top, old) = (self.top.path(), tree(self.top.path()));
        change().unwrap();
        let new = tree(top);
        assert!(old != new);
        for steps in 0.. {
            put_back(top, &old);
            if !crashes(steps, &change) {
                return assert!(steps > 1 && tree(top) == new);
            }
            let now = tree(top);
            for name in old.keys().chain(new.keys()) {
                let is_whole = [old.get(name), new.get(name)].contains(&now.get(name));
                assert!(is_whole, "{name:?} after {steps} steps");
            }
            let (again, now) = (change(), tree(top));
            let wrong = now.keys().chain(new.keys()).find(|it| now.get(*it) != new.get(*it));
            assert_eq!(wrong, None, "after {steps} steps; the second run: {again:?}");
        }
    }

    /// Rotates both clients and adds a third. A second call only finishes the first.
    fn change_of_clients(&self) -> impl Fn() -> Result<()> {
        let keys = BTreeMap::from([0, 1, 2].map(|id| (id, Some(NewKeys::random(false).unwrap()))));
        move || {
            let folder = self.lock();
            let (old, signer) = clients::current_list(&folder)?;
            match old.roster.version {
                0 => folder.change_clients((&old, &old.changed(&keys, &signer)), &keys, false),
                _ => Ok(()),
            }
        }
    }

    /// Installs client 1, as it is now, in the folder `app`.
    fn install_of_client(&self) -> impl Fn() -> Result<()> {
        let (paths, ids, mut bytes) = (Paths::new(&self.dir), BTreeSet::from([1]), Vec::new());
        let (party, spaces) = (Party::Clients(ids.clone()), SpaceKeys::read(&paths).unwrap());
        let writer = Writer::start(&mut bytes, &paths, &party, &spaces.for_client(None).unwrap());
        writer.unwrap().finish(|| Ok(())).unwrap();
        move || {
            let mut input = Input::new(Cursor::new(bytes.clone()));
            clients::install::install(&self.dir.with_file_name("app"), input.begin()?, &ids)
        }
    }

    /// A plan for one new server with this key.
    fn plan(&self, host: &HostSecret) -> PlanFile {
        let admin = Admin::open(&self.dir, None).unwrap();
        let attachment = Attachment {
            stays: vec![false],
            state_bytes: 0,
            publics: clients::first_publics(&admin.paths, &admin.cluster).unwrap(),
            clients: clients::signed_list(&admin.paths).unwrap().text,
            settings: fs::read_to_string(admin.paths.cluster_toml()).unwrap(),
            always_sync_first: true,
            server_settings: None,
        };
        let [trusted, payload] = ["127.0.0.1:1", "127.0.0.1:2"].map(String::from);
        let servers = vec![PlannedServer { trusted, payload, key: host.public() }];
        let (base, origin) = (admin.cluster.id().0, Origin::Nothing);
        let plan = Plan {
            base,
            origin,
            time: Micros(1),
            servers,
            attachment: attachment.digest_with_one_sync(),
        };
        PlanFile::new(plan.sign(&admin.key), attachment).unwrap()
    }
}

#[test]
fn a_new_cluster_appears_whole_or_not_at_all() {
    let whole = Vec::from_iter(tree(Site::new().top.path()).into_keys());
    for steps in 0.. {
        let top = tempfile::tempdir().unwrap();
        let has_crashed = crashes(steps, || create(&top.path().join("c")));
        let found = Vec::from_iter(tree(top.path()).into_keys());
        assert!(found == whole || has_crashed && found.is_empty(), "{steps}");
        if !has_crashed {
            return assert!(steps > 30);
        }
    }
}

#[test]
fn a_new_address_behind_a_link_and_a_retirement() {
    let site = Site::new();
    let (path, mut servers) = (site.dir.join("cluster.toml"), site.lock().cluster.servers.clone());
    fs::rename(&path, site.top.path().join("shared.toml")).unwrap();
    symlink("../shared.toml", &path).unwrap();
    servers[1].payload.set_port(99);
    site.survives_crashes(|| site.lock().edit(|text| text.set_addresses(&servers)));
    assert!(path.is_symlink() && site.lock().cluster.servers[1].payload.port() == 99);
    let list = Retired { retired: vec![RetiredServer { id: 1, below: 1 }] };
    site.survives_crashes(|| site.lock().write_retired(&list));
}

#[test]
fn a_change_of_clients_and_their_installation() {
    let site = Site::new();
    site.survives_crashes(site.install_of_client());
    site.survives_crashes(site.change_of_clients());
    site.survives_crashes(site.install_of_client());
}

#[test]
fn a_server_is_exported_installed_and_erased() {
    let (site, id, mut bundle) = (Site::new(), ServerId(1), Vec::new());
    site.survives_crashes(|| site.lock().export_server(ServerId(0), io::sink()).map(drop));
    site.lock().export_server(id, &mut bundle).unwrap();
    let host = site.dir.with_file_name("host");
    site.survives_crashes(|| {
        server_bundle::install(
            &host,
            Input::new(Cursor::new(bundle.clone())).begin()?,
            id,
            None,
            |_| Ok(()),
        )
    });
    site.survives_crashes(|| Folder::lock_host(&host)?.erase_server());
}

#[test]
fn both_sides_of_a_change_of_generation() {
    let site = Site::new();
    site.change_of_clients()().unwrap();
    let host = Paths::new(site.dir.with_file_name("host"));
    host::create_folder(host.dir(), None).unwrap();
    let secret = Folder::lock_host(host.dir()).unwrap().make_next_key().unwrap();
    let file = site.plan(&secret);
    site.survives_crashes(|| site.lock().write_plan(&file));
    let plan = site.dir.join("plan.toml");
    let hosts_copy = fs::read(&plan).unwrap();
    site.survives_crashes(|| site.lock().mark_seal_sent(&file));
    fs::write(&plan, hosts_copy).unwrap();
    assert!(PlanFile::read(&plan).unwrap().seal_sent);
    site.survives_crashes(|| site.lock().adopt(&file));
    site.survives_crashes(|| {
        let lock = SwitchLock::try_take(&host)?.ok().unwrap();
        let folder = Folder::lock_host(host.dir())?;
        folder.complete_switch(|| ())?;
        if host::present(&host)?.is_none() {
            folder.switch(&lock.begin(&file, (ServerId(0), &secret), false)?, || ())?;
        }
        folder.erase_ended()
    });
}

#[test]
fn folders_that_save_into_one_file_at_once_lose_no_key() {
    let site = Site::new();
    let file = site.dir.with_file_name("saved");
    let folders = ["a", "b", "d"].map(|name| site.dir.with_file_name(name));
    for dir in &folders {
        fs::create_dir(dir).unwrap();
        put_back(dir, &tree(&site.dir));
    }
    // In the first round, the file does not exist yet.
    for round in 1..=10 {
        let start = std::sync::Barrier::new(folders.len());
        let save = |index: usize| {
            let folder = Folder::lock(&folders[index]).unwrap();
            let key = KeyFile::generate(&format!("space-{round}-{index}"), 1).unwrap();
            folder.set_space_key(&key).unwrap();
            start.wait();
            folder.save_keys(&file, false).unwrap();
        };
        std::thread::scope(|threads| {
            (0..folders.len()).for_each(|index| _ = threads.spawn(move || save(index)));
        });
        let saved = SavedKeys::read(&file).unwrap().space_keys();
        assert_eq!(saved.present().count(), 1 + round * folders.len());
    }
}

#[test]
fn keys_are_saved_updated_and_taken_out_again() {
    let site = Site::new();
    let [file, new] = ["saved", "new"].map(|name| site.dir.with_file_name(name));
    site.lock().export_server(ServerId(0), io::sink()).unwrap();
    assert_eq!(
        site.lock().misplaced_keys(),
        ["keys/admin.key", "keys/guest-0.key", "keys/host-0.key"]
    );
    site.survives_crashes(|| site.lock().save_keys(&file, false).map(drop));
    assert!(site.lock().misplaced_keys().is_empty());
    site.change_of_clients()().unwrap();
    assert!(site.lock().saved_keys_are_outdated());
    site.survives_crashes(|| site.lock().save_keys(&file, false).map(drop));
    assert!(!site.lock().saved_keys_are_outdated());
    let saved = SavedKeys::read(&file).unwrap();
    site.survives_crashes(|| saved.create_folder(&new));
    assert!(Admin::open(&new, Some(&saved)).unwrap().misplaced_keys().is_empty());
}

#[test]
fn s14_no_crash_loses_a_next_key_or_undoes_a_switch() {
    let site = Site::new();
    let paths = Paths::new(&site.dir);
    let file = key_file::next_path(&paths, "default");
    let present = || KeyFile::load(&key_file::path(&paths, "default"), "default").unwrap().unwrap();
    let [withdrawn, used] = [2, 3].map(|counter| KeyFile::generate("default", counter).unwrap());
    site.survives_crashes(|| site.lock().set_next_key(&withdrawn));
    site.survives_crashes(|| site.lock().withdraw_next_keys());
    assert!(!file.exists() && present().id.counter == 1);
    assert!(SpaceKeys::read(&paths).unwrap().find("default", withdrawn.id).is_some());

    site.lock().set_next_key(&used).unwrap();
    let mark = key_file::used_path(&paths, "default", used.id);
    fs::write(&mark, "").unwrap();
    site.survives_crashes(|| {
        let done = site.lock().set_space_key(&used);
        assert!(present().id == used.id || file.exists() && mark.exists());
        done
    });
    assert!(!file.exists() && !mark.exists());
}

#[test]
fn a_space_gets_a_new_key_and_no_crash_loses_one() {
    let site = Site::new();
    let (paths, saved) = (Paths::new(&site.dir), site.dir.with_file_name("saved"));
    site.install_of_client()().unwrap();
    site.lock().save_keys(&saved, false).unwrap();
    let old = KeyFile::load(&key_file::path(&paths, "default"), "default").unwrap().unwrap();
    let [new, unused, other] = [("default", 2), ("default", 2), ("team/a", 1)]
        .map(|(space, counter)| KeyFile::generate(space, counter).unwrap());
    for file in [&new, &unused] {
        site.survives_crashes(|| site.lock().add_spare_key(file));
    }
    site.lock().remove_unused_key(&unused).unwrap();
    site.survives_crashes(|| {
        let done = site.lock().set_space_key(&new);
        let keys = SpaceKeys::read(&paths).unwrap();
        assert!([old.id, new.id].iter().all(|id| keys.find("default", *id).is_some()));
        done
    });
    site.survives_crashes(|| site.lock().set_space_key(&other));
    site.survives_crashes(site.install_of_client());
    assert!(site.lock().saved_keys_are_outdated());
    site.survives_crashes(|| site.lock().save_keys(&saved, false).map(drop));

    // The saved keys bring back what the folder has lost.
    let (whole, saved) = (tree(&paths.keys()), SavedKeys::read(&saved).unwrap());
    fs::remove_dir_all(site.dir.join(key_file::FOLDER)).unwrap();
    site.survives_crashes(|| saved.complete(&mut site.lock()));
    assert!(tree(&paths.keys()) == whole);
}

#[test]
fn folders_that_link_to_the_same_keys_take_turns() {
    let site = Site::new();
    let (other, keys) = (site.top.path().join("other"), site.dir.join("keys"));
    fs::create_dir(&other).unwrap();
    symlink(&keys, other.join("keys")).unwrap();
    for dir in [&site.dir, &other] {
        let _locked = Folder::lock_host(dir).unwrap();
        assert!(crate::folder::is_locked(&keys));
    }
}

#[test]
fn a_key_from_before_a_rotation_is_not_handed_out() {
    let site = Site::new();
    let (file, ids) = (site.dir.join("keys/client-1.key"), BTreeSet::from([1]));
    let check = || clients::install::check_keys(&Paths::new(&site.dir), &ids);
    let old = fs::read(&file).unwrap();
    site.change_of_clients()().unwrap();
    check().unwrap();
    fs::write(&file, old).unwrap();
    assert!(check().unwrap_err().to_string().contains("before the last rotation of client 1"));
}
