//! Architecture-specific code: the registers needed to unwind a stack.

#[cfg(target_arch = "aarch64")]
pub use framehop::aarch64::{
    CacheAarch64 as Cache, UnwindRegsAarch64 as Frame, UnwinderAarch64 as Unwinder,
};
#[cfg(not(target_arch = "aarch64"))]
pub use framehop::x86_64::{
    CacheX86_64 as Cache, UnwindRegsX86_64 as Frame, UnwinderX86_64 as Unwinder,
};

pub const IS_KNOWN: bool = cfg!(any(target_arch = "x86_64", target_arch = "aarch64"));

/// The number of bytes below the stack pointer that a CPU profiler sample copies. Unwinding a
/// function in its epilogue reads registers that it has already popped.
const RED_ZONE_BYTES: u64 = 128;

#[derive(Clone, Copy, Debug)]
pub struct Registers {
    pub instruction: u64,
    pub frame: Frame,
}

impl Registers {
    #[cfg(target_arch = "x86_64")]
    pub fn of(context: &libc::mcontext_t) -> Registers {
        let read = |register: libc::c_int| context.gregs[register as usize] as u64;
        let instruction = read(libc::REG_RIP);
        let frame = Frame::new(instruction, read(libc::REG_RSP), read(libc::REG_RBP));
        Registers { instruction, frame }
    }

    #[cfg(target_arch = "aarch64")]
    pub fn of(context: &libc::mcontext_t) -> Registers {
        Registers {
            instruction: context.pc,
            frame: Frame::new(context.regs[30], context.sp, context.regs[29]),
        }
    }

    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    pub fn of(_: &libc::mcontext_t) -> Registers {
        unreachable!("the sampler does not start on this architecture")
    }

    /// Returns the address at which a profiler sample's copy of the stack begins: the stack pointer
    /// minus the red zone.
    pub fn stack_start(&self) -> u64 {
        self.frame.sp().saturating_sub(RED_ZONE_BYTES)
    }
}
