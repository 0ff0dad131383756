//! Runs a guest in the sandbox (W2, W5, W7). The guard gives the [`Step`], and a control socket.
//!
//! Whatever needs a forbidden system call is done before the lock. Whatever another party may have
//! written is decoded after it, or by a [`decoder`] (W9).

mod state;

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};

use guard::machine::IMAGE_VARIABLE;
pub use guard::sandbox::Step;
use guard::sandbox::{HELLO, REPLACE_ME, drop_rights, lock};
use protocol::application::Application;
use shared_registers::cluster::{Cluster, Paths, names};
use shared_registers::disk_space::disable_copy_on_write;
use shared_registers::ids::ServerId;
use shared_registers::words::explain_bus_errors;

use crate::error::GuestError;
use crate::guest::{self, Resources};
use crate::machine::{archive, init, relaying};
use crate::setup::{Setup, allow_connections};
use crate::store::{convert, owner, survey};
use crate::supply::{Control, Supply};
use crate::{Factory, Options, boxed, built_in, decoder, named, signals};

/// Like [`crate::run_with`], but locks the process first if a guard has given a `step`. See
/// [`launch_sandboxed`](crate::program::launch_sandboxed) for what the application then may do. The
/// process exits by itself when it needs to be replaced.
pub fn run_with<A: Application + 'static>(
    options: Options,
    step: Option<Step>,
    application: impl FnMut() -> A + 'static,
) -> Result<(), GuestError> {
    match step {
        Some(step) => run_step(&options, step, Some(boxed(application))),
        None => crate::run_with(options, application),
    }
}

/// Like [`run_with`], with the application that `cluster.toml` names.
pub fn run(options: Options, step: Option<Step>) -> Result<(), GuestError> {
    match step {
        Some(step) => run_step(&options, step, None),
        None => crate::run(options),
    }
}

fn run_step(options: &Options, step: Step, own: Option<Factory>) -> Result<(), GuestError> {
    let is_own = own.is_some();
    let application = |setup: &Setup| match own {
        Some(own) => Ok(own),
        None => built_in::select(setup),
    };
    if init::is_init() {
        init::run(options, application);
        return Ok(());
    }
    if decoder::enter() {
        let setup = Setup::load(&options.dir, options.id)?;
        let mut make = application(&setup)?;
        decoder::serve(|channel, disk| {
            survey::answer(channel, disk, setup.cluster.n(), &setup.cluster.id(), &mut make)
        });
    }
    let control = Control::of_this_process()
        .map_err(GuestError::system("use the control socket; only a guard may give --sandbox"))?;
    // Opens the log while that is possible.
    crate::log::never_wait();
    let image = std::env::var_os(IMAGE_VARIABLE);
    if step == Step::Prepare {
        let hello = if image.is_some() { guard::machine::HELLO } else { HELLO };
        control.tell(&[hello]).map_err(GuestError::system("answer the guard"))?;
        let setup = Setup::load(&options.dir, options.id)?;
        if is_own {
            named::check_own_file(&setup)?;
        }
        built_in::copy_first_settings(&setup);
        match image {
            Some(image) => archive::write(&setup, image.as_ref())?,
            // An earlier machine's files include its guest's keys.
            None => _ = std::fs::remove_file(guard::machine::archive(&setup.paths, setup.me)),
        }
        let bytes = prepare(&setup, application(&setup)?)?;
        return control.tell(&bytes.to_le_bytes()).map_err(GuestError::system("answer the guard"));
    }
    if image.is_some() {
        std::process::exit(relaying::run(options, control)?.into());
    }
    let stop = signals()?;
    allow_connections();
    let geometry = Cluster::load(&Paths::new(&options.dir))?.geometry(ServerId(options.id));
    let first_settings = built_in::first_settings::read_copy(&options.dir);
    drop_rights().map_err(GuestError::system("give up this process's rights"))?;
    let resources = Resources::new()?;
    lock(Some(geometry.write_file_bytes()))
        .map_err(GuestError::system("lock this process into the sandbox"))?;
    let setup = Setup::from_supply(options, Supply::Guard(control), first_settings)?;
    if guest::run_locked(&setup, application(&setup)?, stop, resources)? {
        std::process::exit(REPLACE_ME.into());
    }
    Ok(())
}

/// Does all that needs a path. Then locks, and returns the size of the stored state.
fn prepare(setup: &Setup, mut application: Factory) -> Result<u64, GuestError> {
    let name = owner::name_of(&mut application);
    let name = owner::check_with(setup, name, || survey::is_restorable(setup))?;
    if !setup.is_built_in.get() {
        named::check_note(setup)?;
    }
    let has_snapshots = convert::is_needed(setup)?;
    let read_file = guard::read_file::open_regular(&setup.paths.read_file(setup.me));
    let read_file = read_file.and_then(|file| Ok((file.metadata()?.len(), file))).ok();
    // The locked guest cannot write the owner's name. As in `Store::set_owner`, a built-in
    // application may be running on another's requests by mistake.
    let has_written = read_file.as_ref().is_some_and(|(_, file)| state::has_written(setup, file));
    // Nor has that check tried the snapshots on a disk.
    let is_empty = setup.paths.snapshot_disk(setup.me).metadata().map_or(true, |it| it.len() == 0);
    if (has_snapshots || is_empty && (!has_written || !built_in::is_built_in(&name)))
        && let Err(error) = owner::record(setup, &name)
    {
        tracing::warn!("cannot note the application in {}: {error}", setup.folder().display());
    }
    if has_snapshots {
        // No other guest of this server may be using the folder.
        let address = names::find(&setup.cluster.servers[setup.me.index()].payload, 0);
        if let Ok(Err(source)) = address.map(TcpListener::bind)
            && source.kind() == io::ErrorKind::AddrInUse
        {
            return Err(setup.cannot_listen(source));
        }
        convert::folder_to_disk(setup)?;
    }
    let disk = open_disk(setup).map_err(|source| GuestError::Store {
        path: setup.paths.snapshot_disk(setup.me),
        source,
    })?;
    let known = state::KnownSize::open(setup);
    explain_bus_errors().map_err(GuestError::system("handle SIGBUS"))?;
    drop_rights().map_err(GuestError::system("give up this process's rights"))?;
    lock(None).map_err(GuestError::system("lock this process into the sandbox"))?;
    Ok(known.update(read_file.and_then(|read_file| state::size(setup, disk, read_file))))
}

/// Creates the disk if it is missing. The guest can sync only the file's content.
fn open_disk(setup: &Setup) -> io::Result<File> {
    let path = setup.paths.snapshot_disk(setup.me);
    DirBuilder::new().recursive(true).mode(0o700).create(setup.folder())?;
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    match created {
        Ok(disk) => {
            disable_copy_on_write(&disk);
            convert::sync_names(&path)?;
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    guard::read_file::open_regular(&path)
}
