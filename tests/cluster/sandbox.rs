//! Tests the sandbox (W1 to W8). The hostile guest is in `tests/sandbox/probe`.

use std::fs;
use std::os::unix::fs::MetadataExt;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid, gettid};
use shared_registers::ids::ServerId;
use testing::processes::clients::{Caller, Traffic, one_order};
use testing::processes::command::{CommandLine, runs};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, counter, path, until, wall};

use crate::server_run::{await_line, await_status, child, command, start_all, stop};
use crate::{DIFATO, test_program};

/// The probe is no earlier release's program, so it is always the one that was built here.
pub(crate) fn probe() -> std::path::PathBuf {
    test_program("sandbox-probe")
}

#[test]
fn w2_forbidden_actions_work_without_the_wall_and_fail_inside_it() {
    let said = CommandLine::new(path(&probe()), ["check"]).run().done();
    println!("{said}");
    let users = if geteuid().is_root() { 2 } else { 1 };
    assert_eq!(said.matches("0 inside it").count(), users);
    if !geteuid().is_root() {
        testing::not_checked("the sandbox of a guest that root starts (it needs root)");
    }
}

#[test]
fn w1_a_guest_has_its_limits_and_only_what_its_guard_has_opened() {
    let folder = Builder::new(DIFATO).init();
    let flags = ["--memory", "1GiB", "--disk", "2GiB"];
    let mut server = command(&folder, 0, &flags).env("DIFATO_LOG", "info").spawn();
    await_line(&mut server, "is ready");
    let said = await_status(&folder, 0, |said| counter(said, "memory_bytes") > 0);
    let limits = ["memory_limit_bytes", "disk_limit_bytes"].map(|name| counter(&said, name));
    assert_eq!(limits, [1 << 30, 2 << 30]);

    let guest = child(&server, "--sandbox serve");
    let read = |name: &str| fs::read_to_string(format!("/proc/{guest}/{name}")).unwrap();
    let geometry = folder.description().geometry(ServerId(0));
    let address_space = (1 << 30) + geometry.read_file_bytes() + geometry.write_file_bytes();
    let limits = Vec::from_iter(read("limits").split_whitespace().map(str::to_owned)).join(" ");
    for limit in [
        format!("Max address space {address_space} {address_space}"),
        "Max file size 2147483648 2147483648".into(),
        "Max core file size 0 0".into(),
    ] {
        assert!(limits.contains(&limit), "{limits}");
    }
    assert!(read("status").contains(&format!("NSsid:\t{guest}")), "it has its own session");
    for thread in fs::read_dir(format!("/proc/{guest}/task")).unwrap() {
        let status = fs::read_to_string(thread.unwrap().path().join("status")).unwrap();
        assert!(status.contains("NoNewPrivs:\t1") && status.contains("Seccomp:\t2"), "{status}");
        assert!(status.contains("CapEff:\t0000000000000000") && !status.contains("Uid:\t0"));
    }
    // A container's root may lack the right to look into another user's process.
    if let Ok(variables) = fs::read_to_string(format!("/proc/{guest}/environ")) {
        let others = variables.split_terminator('\0').filter(|it| !it.starts_with("MALLOC_"));
        assert_eq!(Vec::from_iter(others), ["DIFATO_LOG=info"]);
        let open = fs::read_dir(format!("/proc/{guest}/fd")).unwrap();
        let open = open.filter_map(|fd| fs::read_link(fd.unwrap().path()).ok());
        let mut files = Vec::from_iter(open.filter(|target| target.is_absolute()));
        files.sort();
        let (paths, status) = (folder.paths(), format!("/proc/{guest}/status").into());
        let mut wanted = [status, paths.write_file(ServerId(0)), paths.snapshot_disk(ServerId(0))];
        wanted.sort();
        assert_eq!(files, wanted);
    }
    server.kill();
    until("the guest dies with its guard", || !runs(guest));
}

#[test]
fn w4_a_guest_that_oversteps_harms_only_itself_and_is_replaced() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let [_zero, _one, two] = start_all(&folder, &[]);
    stop(two);
    let (mut traffic, probe) = (Traffic::start_large(&folder, 0, 1, 64), probe());
    let flags = ["--guest", path(&probe), "--memory", "1GiB", "--disk", "1GiB"];
    // In an emulator, the traffic would leave the hostile guest too little time for a flood. The
    // servers that this thread starts from now on inherit its real-time priority.
    if std::env::var_os("TEST_EMULATED").is_some() {
        CommandLine::new("chrt", ["--fifo", "-p", "1", &gettid().to_string()]).run().done();
    }
    let hostile = |deed: &str| {
        fs::write(folder.dir.join("deed"), deed).unwrap();
        let mut server = command(&folder, 2, &flags).spawn();
        await_line(&mut server, &format!("guest 2: begins to {deed}"));
        server
    };
    for (deed, verdict) in [
        ("stay unlocked", "a clean one: it has not locked itself"),
        ("flood requests", "a clean one: it floods its guard"),
        ("flood the log", "a clean one: it floods its guard"),
        ("take no answers", "a clean one: it does not take the answers"),
        ("exceed its memory", "(SIGABRT)"),
        ("enlarge its write file", "a clean one: it has enlarged its write file"),
        ("fill its disk", "a clean one: it has filled its disk"),
    ] {
        let mut server = hostile(deed);
        await_line(&mut server, verdict);
        traffic.await_more(5);
        await_status(&folder, 2, |said| counter(said, "disk_limit_bytes") == 1 << 30);
        let log = stop(server);
        assert!(log.len() < 1 << 20 && !log.contains("got Some"), "{deed}: {}", log.len());
    }
    let geometry = folder.description().geometry(ServerId(2));
    let write_file = fs::metadata(folder.paths().write_file(ServerId(2))).unwrap();
    assert_eq!(write_file.size(), geometry.write_file_bytes());

    let mut server = hostile("forge the log");
    await_line(&mut server, "guest 2: a\\u{1b}[2J\\rb\\u{202e}c\n");
    stop(server);
    // The guard acts during a flood, and not only when it has noticed one.
    let mut server = hostile("flood requests");
    kill(Pid::from_raw(child(&server, "host-agent")), Signal::SIGKILL).unwrap();
    await_line(&mut server, "host agent 2 ended by itself");
    assert!(!stop(server).contains("floods"));
    let answers = traffic.finish();
    answers.assert_delivered_in(&one_order(&folder, answers.last()));
}

/// A cluster whose state is far larger than its rings.
fn with_small_rings() -> Builder {
    Builder::new(DIFATO).set("ring_bytes", 2 << 20).set("max_payload_bytes", 64 << 10)
}

fn manifests(folder: &Folder, id: u16) -> usize {
    let names = fs::read_dir(folder.paths().snapshots(ServerId(id))).unwrap();
    names.flatten().filter(|it| it.file_name().to_string_lossy().starts_with("manifest")).count()
}

#[test]
fn w5_a_stopped_cluster_keeps_its_state_when_the_wall_goes_on_and_off() {
    let _permit = Permit::wait();
    let folder = with_small_rings().init();
    let mut last = 0;
    for (wall, in_folders) in [("none", true), (wall::name(), false), ("none", false)] {
        fs::write(folder.paths().server_toml(), format!("wall = '{wall}'")).unwrap();
        let servers = start_all(&folder, &[]);
        let orders = Caller::new(&folder, 0).invoke_many((0..100).map(|i| vec![i; 30_000]));
        assert_eq!(orders[0], last + 1);
        last += 100;
        for id in 0..3 {
            let said = await_status(&folder, id, |said| counter(said, "snapshots_stored") > 0);
            assert_eq!(counter(&said, "wall"), if wall == "none" { 0 } else { wall::code() });
            assert_eq!(manifests(&folder, id) > 0, in_folders);
        }
        assert_eq!(one_order(&folder, last).len() as u64, last);
        _ = servers.map(stop);
    }
}

#[test]
fn w5_a_guest_is_replaced_when_its_host_has_recovered() {
    let _permit = Permit::wait();
    let folder = with_small_rings().init();
    let mut servers = start_all(&folder, &[]);
    let caller = Caller::new(&folder, 0);
    caller.invoke_many((0..100).map(|i| vec![i; 30_000]));
    let host = Pid::from_raw(child(&servers[1], "host-agent"));
    fs::remove_dir_all(folder.paths().registers(ServerId(1))).unwrap();
    kill(host, Signal::SIGKILL).unwrap();
    let why = if wall::is_vm() { "its machine has lost" } else { "it has asked for that" };
    await_line(&mut servers[1], &format!("a clean one: {why}"));
    let last = caller.invoke("after").order;
    await_status(&folder, 1, |said| said.delivered >= last);
    assert!(!servers[1].stderr().contains("guest 1 ended by itself"), "{}", servers[1].stderr());
}

#[test]
fn w5_limits_grow_with_the_state() {
    let _permit = Permit::wait();
    let folder = with_small_rings().init();
    let flags = ["--memory", "1MiB", "--disk", "1MiB"];
    let mut servers = start_all(&folder, &flags);
    await_line(&mut servers[0], "`disk` is 1 MiB, but guest 0 gets");
    let figure = |id, name| counter(&await_status(&folder, id, |_| true), name);
    let first = ["memory_limit_bytes", "disk_limit_bytes"].map(|name| figure(0, name));
    let (caller, mut state) = (Caller::new(&folder, 0), 0);
    let grow = || 60_000 * caller.invoke_many((0..16).map(|i| vec![i; 60_000])).len() as u64;
    // The guests ask in turn, before any disk is full.
    while figure(0, "disk_limit_bytes") == first[1] {
        state += grow();
    }
    for id in 0..3 {
        let said = await_status(&folder, id, |it| {
            let has_more = counter(it, "disk_limit_bytes") > first[1];
            // Disks fill a little differently, so this one may not have reached 85 % yet.
            if !has_more && counter(it, "disk_bytes") / 86 < first[1] / 100 {
                grow();
            }
            has_more
        });
        assert!(counter(&said, "memory_limit_bytes") > first[0] + 3 * state);
        assert!(!servers[usize::from(id)].stderr().contains("cannot store"));
    }

    // A guest that has lost its disk, and then a server that has lost all.
    let [zero, _one, mut two] = servers;
    let paths = folder.paths();
    for is_new in [false, true] {
        stop(two);
        fs::remove_file(paths.snapshot_disk(ServerId(2))).unwrap();
        if is_new {
            fs::remove_dir_all(paths.snapshots(ServerId(2))).unwrap();
        }
        two = command(&folder, 2, &flags).spawn();
        let last = caller.invoke("more").order;
        await_status(&folder, 2, |it| {
            it.delivered >= last && counter(it, "disk_limit_bytes") > 3 * state
        });
        assert_eq!(two.stderr().contains("the state outgrows"), is_new, "{}", two.stderr());
    }
    assert!(!stop(zero).contains("ended by itself"));
}

#[test]
fn w5_a_state_that_grows_faster_than_the_turns_only_pauses_the_cluster() {
    let _permit = Permit::wait();
    let folder = with_small_rings().init();
    let _servers = start_all(&folder, &["--disk", "1MiB"]);
    let limit = counter(&await_status(&folder, 0, |_| true), "disk_limit_bytes");
    let mut traffic = Traffic::start_large(&folder, 0, 8, 60_000);
    traffic.await_more(limit as usize / 60_000);
    let answers = traffic.finish();
    println!("longest pause: {:?}", answers.longest_gap());
    answers.assert_delivered_in(&one_order(&folder, answers.last()));
}

#[test]
fn w7_another_application_does_not_take_the_name_of_a_disk() {
    let _permit = Permit::wait();
    let folder = with_small_rings().init();
    let servers = start_all(&folder, &[]);
    Caller::new(&folder, 0).invoke_many((0..100).map(|i| vec![i; 30_000]));
    await_status(&folder, 0, |said| counter(said, "snapshots_stored") > 0);
    let [zero, _one, _two] = servers;
    stop(zero);
    let (owner, other) =
        (folder.paths().snapshots(ServerId(0)).join("application"), test_program("counter"));
    let refused = command(&folder, 0, &["--guest", path(&other)]).run();
    assert!(refused.stderr.contains("belongs to the application `echo-sized`"), "{refused}");
    fs::remove_file(&owner).unwrap();
    await_line(&mut command(&folder, 0, &["--guest", path(&other)]).spawn(), "cannot restore");
    assert!(!owner.exists());
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn w7_only_an_application_that_opts_in_is_locked() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let plain = crate::ledgers::variant(folder.beside(), "1 unsandboxed");
    let counter_program = test_program("counter");
    let said = command(&folder, 0, &["--guest", path(&plain)]).run();
    assert!(said.code == Some(2) && said.stderr.contains("launch_sandboxed"), "{said}");
    let _servers = start_all(&folder, &["--guest", path(&counter_program)]);
    assert_eq!(&Caller::new(&folder, 0).invoke("42").bytes[..], b"42");
    await_status(&folder, 0, |said| counter(said, "wall") == wall::code());
}
