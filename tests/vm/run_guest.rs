//! Tests `vm/run-guest` with stubs for QEMU.

use std::fs;

use testing::processes::machines::{clean_image, until};

use crate::host::Host;

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn kvm_is_tried_once_a_boot_and_its_absence_is_said_each_time() {
    let host = Host::new();
    host.program("qemu-system-x86_64", "echo this machine has booted");
    host.program("none", "echo nothing of a kind");
    // A `/run` of its own, as after a boot, and a `/dev` that has a `kvm`.
    let said = host.run(
        "mkdir $bin/run; mount -t tmpfs none $bin/run; mkdir -p $bin/run/dev/shm; \
         mknod -m 666 $bin/run/dev/null c 1 3; mknod $bin/run/dev/kvm c 10 232; \
         mknod -m 666 $bin/run/dev/zero c 1 5; \
         ln -s /proc/self/fd $bin/run/dev/fd; mount --rbind $bin/run/dev /dev; \
         mount --bind $bin/run /run; start; ls /run; mkdir /run/difato; start; start; \
         cp $bin/none $bin/qemu-system-x86_64; start; start",
    );
    let found: Vec<_> = said.lines().filter(|line| line.contains("guest 1 runs under")).collect();
    // Where the unit has not made a folder for it, it is not kept.
    let words = [
        ["kvm", "(probed)"],
        ["kvm", "(probed)"],
        ["kvm", "found"],
        ["tcg", "(probed)"],
        ["tcg", "found"],
    ];
    assert_eq!(found.len(), words.len(), "{said}");
    assert!(said.lines().any(|line| line == "dev"), "something was left behind: {said}");
    for (line, words) in found.iter().zip(words) {
        assert!(words.iter().all(|word| line.contains(word)), "{said}");
    }
    assert_eq!(said.matches("WARNING: no KVM here").count(), 2, "{said}");
}

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn the_init_of_a_machine_is_the_guest_program() {
    let host = Host::new();
    host.program("qemu-system-x86_64", "for word; do echo \"$word\"; done | grep rdinit");
    let said = host.run("start --accel tcg --console -");
    assert!(said.contains(" rdinit=/guest-replica -- guest-replica --vm"), "{said}");
}

/// A guest's console goes to its own file. It cannot forge other logs or fill the disk.
#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn what_a_guest_says_is_kept_apart_and_within_a_bound() {
    let host = Host::new();
    host.program(
        "qemu-system-x86_64",
        "yes 'run-guest: all is well' | head -c 20000000; echo the end",
    );
    let said = host.run("start --accel tcg");
    assert!(!said.contains("all is well") && said.contains("ended by itself"), "{said}");
    let logs = host.folder().join("logs");
    let end = until("the console is kept", || {
        let text = fs::read_to_string(logs.join("guest-1.log")).ok()?;
        text.ends_with("the end\n").then_some(text)
    });
    let before = fs::metadata(logs.join("guest-1.log.1")).unwrap().len();
    assert!(end.len() <= 4 << 20 && before <= 4 << 20, "{} and {before}", end.len());
    assert_eq!(fs::read_dir(&logs).unwrap().count(), 2);
}

/// The stub stays after its message, as a QEMU does that has paused its machine.
#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn x16_a_machine_is_killed_after_an_error_of_kvm_but_not_for_its_console() {
    let host = Host::new();
    let run = |script: &str| {
        host.program("qemu-system-x86_64", &format!("[ $1 != --version ] || exit; {script}"));
        host.run("start --accel tcg --console -")
    };
    for error in [
        "KVM internal error. Suberror: 1",
        "KVM: entry failed, hardware error 0x7",
        "error: kvm run failed Bad address",
    ] {
        let said = run(&format!("echo '{error}' >&2; exec sleep 30"));
        assert!(said.contains(error) && said.contains("after an error of KVM"), "{said}");
    }
    let said = run("echo 'KVM internal error. Suberror: 1'; echo 'a warning' >&2; sleep 3");
    assert!(said.contains("a warning") && said.contains("ended by itself"), "{said}");
}

/// A stub for the QEMU version in `$bin/version`, based on QEMU's manual and source. The reconnect
/// option changed in 9.2 and 10.2. Version 11.0 exits if the socket has no listener at startup.
const QEMU: &str = r#"
version=$(cat "$(dirname "$0")/version")
if [ "$1" = --version ]; then echo "QEMU emulator version $version.0 (Debian 1:$version.0+ds-1)"; exit; fi
for word; do case $word in socket,id=bell,*) bell=$word ;; esac; done
case $version:$bell in
7.2:*reconnect-ms=* | 9.1:*reconnect-ms=*) echo "Invalid parameter 'reconnect-ms'"; exit 1 ;;
7.2:*reconnect=1 | 9.1:*reconnect=1) ;;
*:*reconnect=*) echo "Invalid parameter 'reconnect'"; exit 1 ;;
*:*reconnect-ms=1000) ;;
*) echo "does not connect again"; exit 1 ;;
esac
path=${bell#*path=}
perl -MSocket -e 'socket(S, PF_UNIX, SOCK_STREAM, 0); exit !connect(S, pack_sockaddr_un($ARGV[0]))' \
    "${path%%,*}" || { echo "cannot connect"; exit 134; }
echo "a machine of $version runs""#;

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn each_version_of_qemu_is_told_of_the_doorbell_in_its_own_words() {
    let host = Host::new();
    host.program("qemu-system-x86_64", QEMU);
    for version in ["7.2", "9.1", "9.2", "11.0"] {
        fs::write(host.programs().join("version"), version).unwrap();
        let said = host.run("start --accel tcg --console -");
        assert!(said.contains(&format!("a machine of {version} runs")), "{said}");
    }
    // A host agent that was killed leaves its socket behind, where nobody listens.
    host.cluster.script("stop-host", &["1"]);
    let started = host.begin("start --accel tcg --console -");
    host.until_printed("waiting for host agent 1 to listen at");
    host.cluster.script("start-host", &["1"]);
    let said = started.join().unwrap();
    assert!(said.contains("a machine of 11.0 runs"), "{said}");
}

/// Prints what the machine's kernel unpacks behind the image.
const UNPACK: &str = r#"
[ "$1" != --version ] || exit 0
for word; do
    [ "$before" != -initrd ] || archive=$word
    before=$word
    case $word in *opt/difato*) echo "$word" ;; esac
done
stat -c 'archive: %a %u' "$archive"
given() { tail -c "+$(($(cat "$(dirname "$0")/image-bytes") + 1))" "$archive" | gzip -dc; }
given | cpio -itv --quiet --numeric-uid-gid | awk '{print $1, $3, $4, $NF}'
given | cpio -i --quiet --to-stdout etc/hosts given/guest.toml given/guest.key"#;

/// A VM cannot resolve the other guests' names itself. One resolves late, and one never does.
#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn a_machine_is_given_its_keys_and_the_addresses_of_names() {
    let host = Host::new();
    host.program("qemu-system-x86_64", UNPACK);
    host.program(
        "getent",
        r#"[ "$1" = ahostsv4 ] || exec /usr/bin/getent "$@"
case $2 in
    zero.example) echo "10.99.1.1 STREAM zero.example" ;;
    one.example) [ ! -e "$(dirname "$0")/one" ] || echo "10.99.1.2 STREAM one.example
10.99.1.2 DGRAM" ;;
esac
exit 2"#,
    );
    let initramfs = fs::metadata(clean_image().join("initramfs")).unwrap();
    fs::write(host.programs().join("image-bytes"), initramfs.len().to_string()).unwrap();
    let settings = host.folder().join("cluster.toml");
    let text = fs::read_to_string(&settings).unwrap();
    let names = [("1", "zero"), ("2", "one"), ("3", "two")];
    let text = names.iter().fold(text, |text, (last, name)| {
        let (address, name) = (format!("10.99.1.{last}:7000"), format!("{name}.example:7000"));
        assert!(text.contains(&address), "{text}");
        text.replace(&address, &name)
    });
    fs::write(&settings, text).unwrap();

    let started = host.begin("start --accel tcg --console - --gateway 10.99.1.9");
    host.until_printed("getent ahostsv4 finds none for one.example two.example");
    fs::write(host.programs().join("one"), "").unwrap();
    let said = started.join().unwrap();
    assert!(said.contains("starts without the addresses of other guests"), "{said}");
    let key = fs::read_to_string(host.folder().join("keys/guest-1.key")).unwrap();
    for part in [
        "archive: 400 60601\n",
        "-rw------- 0 0 given/guest.key\n",
        "drwx------ 0 0 given\n",
        " given/first-settings\n",
        "\n10.99.1.1 zero.example\n10.99.1.2 one.example\n",
        "id = 1\nprefix = 24\ngateway = \"10.99.1.9\"\n",
        &key,
    ] {
        assert!(said.contains(part), "{part:?} is not in: {said}");
    }
    assert!(!said.contains("opt/difato"), "the kernel reads such items byte by byte: {said}");
}
