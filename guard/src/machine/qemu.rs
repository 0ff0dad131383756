//! Builds the command line of the QEMU that runs a server's guest, the process that an attacker may
//! control.
//!
//! Each emulated device and each feature of KVM is code on the host that such a guest can attack.
//! So the machine gets only what the guest needs: a console, the two files that it shares with its
//! host, two serial ports, a disk for snapshots, and a balloon that returns free memory. It never
//! gets a network card.
//!
//! QEMU runs in the cluster's folder, and the options name that folder's files by relative paths.
//! So no user's text is in the strings that are split at spaces here, and that QEMU splits at
//! commas.
//!
//! `docs/internals/protocol` has the rules that labels such as X14 name, and a glossary.

use std::ffi::OsString;
use std::time::Duration;

use shared_registers::cluster::Paths;

use super::{FOLDER, INIT_VARIABLE, Machine, archive};
use crate::limits::ALLOCATOR;
use crate::sandbox::{Limits, Sandbox};

/// The processor features that a guest does not get. KVM emulates them in the host's kernel, where
/// QEMU's jail does not reach. Of KVM's own interfaces, a guest keeps the clock (X14).
const FEATURES: &str = "vmx=off,svm=off,pmu=off,perfctr-core=off,intel-pt=off,sgx=off,\
    mce=off,mca=off,kvm-asyncpf=off,kvm-asyncpf-int=off,kvm-steal-time=off,kvm-pv-eoi=off,\
    kvm-pv-unhalt=off,kvm-pv-tlb-flush=off,kvm-pv-ipi=off,kvm-pv-sched-yield=off,\
    kvm-poll-control=off,kvm-pv-enforce-cpuid=on";

impl Machine {
    /// The command for a machine that has only a console, and `memory` bytes of memory.
    pub(crate) fn bare_command(&self, memory: u64, kernel_options: &str) -> Vec<OsString> {
        // With `split`, QEMU and not the host's kernel emulates the old timer and interrupt
        // controllers, so their bugs stay inside the jail (X14).
        let accel = if self.is_emulated { "tcg,tb-size=128" } else { "kvm,kernel-irqchip=split" };
        let cpu = if self.is_emulated { "max" } else { "host" };
        let keyboard = if self.can_omit_keyboard { ",i8042=off" } else { "" };
        let options = format!(
            "-machine q35,usb=off,vmport=off,hpet=off,smbus=off,sata=off,smm=off{keyboard} \
             -machine dump-guest-core=off,mem-merge=off -accel {accel} \
             -cpu {cpu},{FEATURES} -smp 1 -m {} \
             -global apic-common.vapic=off \
             -nodefaults -no-user-config -display none -no-reboot \
             -sandbox on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny \
             -chardev stdio,id=console,signal=off -serial chardev:console",
            memory >> 20
        );
        // With `panic=-1` and `-no-reboot`, a kernel panic ends QEMU, which the guard notices.
        let line = format!("console=ttyS0 quiet panic=-1 no_timer_check {kernel_options}");
        let mut command = vec![self.qemu.clone().into()];
        command.extend(options.split(' ').chain(["-append", &line, "-kernel"]).map(OsString::from));
        command.push(self.image.join("vmlinuz").into());
        command
    }

    /// The kernel options that make the `guest`'s command the machine's first process. The kernel
    /// passes `NAME=value` to that process as a variable, and the words after `--` as arguments.
    pub(super) fn init(
        &self,
        guest: &[OsString],
        limits: Limits,
        tick: Option<Duration>,
    ) -> String {
        let Limits { memory, ceiling, .. } = limits;
        let mut words: Vec<_> = guest[1..].iter().map(|word| word.to_string_lossy()).collect();
        // The cluster's folder has another path inside the machine. The built-in guest takes the
        // folder after `--dir`, and a user's program takes it as its first argument.
        let dir = words.iter().position(|word| word == "--dir").map_or(0, |flag| flag + 1);
        words[dir] = FOLDER.into();
        let tick = tick.unwrap_or_default().as_millis();
        let emulated = u8::from(self.is_emulated);
        let level = std::env::var("DIFATO_LOG").unwrap_or("info".into());
        let variables =
            format!("{INIT_VARIABLE}={memory},{tick},{emulated},{ceiling} DIFATO_LOG={level}");
        let allocator = ALLOCATOR.map(|(name, value)| format!("{name}={value}")).join(" ");
        format!("{variables} {allocator} -- {} --sandbox serve", words.join(" "))
    }
}

/// The options for a guest's devices. The jail has moved the doorbell, on which host and guest wake
/// each other, to descriptor 3, and the port to the relay to descriptor 4.
///
/// `has_holes` says whether the host's file system can punch holes into the disk's file. With
/// `auto-read-only`, older QEMUs reopen and lock the disk, which the jail refuses.
pub(super) fn devices(Sandbox { cluster, me, .. }: &Sandbox, has_holes: bool) -> Vec<OsString> {
    let here = Paths::new(".");
    let geometry = cluster.geometry(*me);
    let options = format!(
        "-name difato-guest-{me} -initrd {} \
         -object memory-backend-file,id=write,mem-path={},share=on,size={} \
         -object memory-backend-file,id=read,mem-path={},share=on,readonly=on,size={} \
         -device ivshmem-plain,memdev=write,addr=0x10 -device ivshmem-plain,memdev=read,addr=0x11 \
         -device virtio-serial-pci,max_ports=3 \
         -chardev socket,id=bell,fd=3 -device virtserialport,chardev=bell,name=difato.bell \
         -chardev socket,id=relay,fd=4 -device virtserialport,chardev=relay,name=difato.relay \
         -drive if=none,id=disk,file={},file.locking=off,format=raw,discard=unmap,\
         auto-read-only=off,werror=report,rerror=report \
         -device virtio-blk-pci,drive=disk,serial=difato.snapshots,\
         discard=off,write-zeroes={has_holes} \
         -device virtio-balloon-pci,free-page-reporting=on",
        archive(&here, *me).display(),
        here.write_file(*me).display(),
        geometry.write_file_bytes(),
        here.read_file(*me).display(),
        geometry.read_file_bytes(),
        here.snapshot_disk(*me).display(),
    );
    options.split(' ').map(OsString::from).collect()
}
