//! A minimal VM that runs a few instructions for the KVM probe, in a child process because it may
//! hang. It has long mode, one page table and no devices.

use std::io;
use std::time::{Duration, Instant};

use kvm_bindings::{KVM_API_VERSION, KVM_MAX_CPUID_ENTRIES, kvm_regs, kvm_segment};
use kvm_ioctls::{Kvm, VcpuExit, VcpuFd};

const PAGE_BYTES: usize = 4096;
const MEMORY_BYTES: usize = 2 << 20;
/// Address of the code. The page tables are below it.
const CODE: usize = 0x8000;

/// Runs 64-bit code that ends in HLT, and returns how long it took. With a broken KVM it may never
/// return.
pub fn run(code: &[u8]) -> io::Result<Duration> {
    // Declared first, so that it outlives the VM.
    let mut buffer = vec![0_u8; MEMORY_BYTES + PAGE_BYTES];
    let start = buffer.as_ptr().align_offset(PAGE_BYTES);
    let memory = &mut buffer[start..][..MEMORY_BYTES];
    // One chain of tables that maps the lowest 2 MiB onto themselves. The low bits 0x03 mean
    // present and writable, and 0x80 makes the last entry a page of 2 MiB.
    for (at, entry) in [(0x1000, 0x2003_u64), (0x2000, 0x3003), (0x3000, 0x0083)] {
        memory[at..][..8].copy_from_slice(&entry.to_le_bytes());
    }
    memory[CODE..][..code.len()].copy_from_slice(code);

    let unopened = |error| {
        io::Error::other(format!(
            "/dev/kvm does not open: {}",
            io::Error::from(error)
        ))
    };
    let kvm = Kvm::new().map_err(unopened)?;
    if kvm.get_api_version() != KVM_API_VERSION.cast_signed() {
        return Err(io::Error::other("/dev/kvm has an unsupported API version"));
    }
    let machine = kvm.create_vm()?;
    // Three pages that Intel processors need, outside of the guest's memory.
    machine.set_tss_address(0xfffb_d000)?;
    let region = kvm_bindings::kvm_userspace_memory_region {
        memory_size: MEMORY_BYTES as u64,
        userspace_addr: memory.as_mut_ptr() as u64,
        ..Default::default()
    };
    // SAFETY: the memory outlives the VM, and this process does not touch it again.
    unsafe { machine.set_user_memory_region(region) }?;
    let mut cpu = machine.create_vcpu(0)?;
    prepare_cpu(&kvm, &cpu)?;
    let began = Instant::now();
    match cpu.run()? {
        VcpuExit::Hlt => Ok(began.elapsed()),
        exit => Err(io::Error::other(format!(
            "the processor stopped with exit {exit:?} instead of HLT"
        ))),
    }
}

/// 64-bit mode with SSE switched on, at the first instruction.
fn prepare_cpu(kvm: &Kvm, cpu: &VcpuFd) -> io::Result<()> {
    cpu.set_cpuid2(&kvm.get_supported_cpuid(KVM_MAX_CPUID_ENTRIES)?)?;
    let mut system = cpu.get_sregs()?;
    // The code segment is flat, readable and executable (type 11), and 64-bit (`l`).
    system.cs = kvm_segment {
        limit: u32::MAX,
        selector: 8,
        type_: 11,
        present: 1,
        s: 1,
        l: 1,
        g: 1,
        ..Default::default()
    };
    // The data segments are flat too, and writable (type 3).
    let data = kvm_segment {
        selector: 16,
        type_: 3,
        db: 1,
        l: 0,
        ..system.cs
    };
    [system.ds, system.es, system.fs, system.gs, system.ss] = [data; 5];
    // This is the address of the top page table.
    system.cr3 = 0x1000;
    // PAE, OSFXSR, OSXMMEXCPT.
    system.cr4 = 0x620;
    // PE, MP, ET, NE, WP, AM, PG.
    system.cr0 = 0x8005_0033;
    // LME, LMA.
    system.efer = 0x500;
    cpu.set_sregs(&system)?;
    Ok(cpu.set_regs(&kvm_regs {
        rip: CODE as u64,
        // Bit 1 of the flags is always set.
        rflags: 2,
        ..Default::default()
    })?)
}

#[cfg(test)]
mod test {
    use super::*;

    /// Halting at the first instruction works even with emulated KVM.
    #[test]
    #[ignore = "tests/run; needs /dev/kvm"]
    fn a_processor_that_halts_at_once_halts() {
        let took = run(&[0xf4]).expect("needs /dev/kvm");
        assert!(took < Duration::from_secs(1));
    }
}
