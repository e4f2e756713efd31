//! Per-thread CPU timers, and the signal handler that copies registers and stack.
//!
//! The handler can interrupt any code, so it neither allocates nor waits for a lock. It has the
//! kernel read the stack, because the stack's end is unknown (scripts run on their own stacks). It
//! is never uninstalled, because a signal may arrive after its timer is deleted.

use std::ffi::{c_int, c_void};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{io, ptr};

use memmap2::MmapMut;

use crate::machine::{self, Registers};

/// The interval between two profiler samples, in CPU time: 199 per second, a rate that avoids
/// lockstep with periodic tasks.
const PERIOD: libc::timespec = libc::timespec { tv_sec: 0, tv_nsec: 1_000_000_000 / 199 };
/// The number of stack bytes copied per sample. Callers beyond that are missing from the profile.
const STACK_BYTES: usize = 128 << 10;
/// The number of buffers, per sampled thread, for CPU profiler samples that await collection. While
/// all are full, further samples are dropped.
const SLOTS_PER_THREAD: usize = 8;

static SLOTS: [Mutex<Option<Slot>>; 512] = [const { Mutex::new(None) }; 512];
static SAMPLER_LOCK: Mutex<()> = Mutex::new(());

struct Slot {
    /// The profiler sample that awaits collection, if any, and the number of stack bytes copied for
    /// it.
    sample: Option<(Sample, usize)>,
    /// The buffer for a profiler sample's copy of the stack. It is mapped directly so that it does
    /// not count as used memory.
    stack: MmapMut,
}

pub struct Sample {
    /// The index of this sample's thread in the list of threads being profiled.
    pub thread: usize,
    /// The number of profiler timer periods that this sample represents. More than one if the
    /// signal was delayed, for example by a long system call.
    pub periods: u64,
    pub registers: Registers,
}

#[derive(Clone, Copy, Debug)]
pub struct Thread {
    id: libc::pid_t,
    cpu_clock: libc::clockid_t,
}

impl Thread {
    pub fn current() -> Thread {
        let mut cpu_clock = 0;
        // SAFETY: the calling thread is alive, and the pointer refers to a local.
        unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &mut cpu_clock) };
        Thread { id: rustix::thread::gettid().as_raw_nonzero().get(), cpu_clock }
    }
}

/// A running CPU profiler, which samples the stacks of a set of threads until it is dropped.
pub struct Sampler {
    timers: Vec<libc::timer_t>,
    slots: &'static [Mutex<Option<Slot>>],
    _guard: MutexGuard<'static, ()>,
}

impl Sampler {
    pub fn start(threads: impl ExactSizeIterator<Item = Thread>) -> io::Result<Sampler> {
        if !machine::IS_KNOWN {
            return Err(io::Error::other("stack unwinding is not supported on this architecture"));
        }
        read_memory(ptr::from_ref(&SAMPLER_LOCK) as u64, &mut [0])
            .map_err(|error| io::Error::other(format!("process_vm_readv: {error}")))?;
        let busy =
            |_| io::Error::new(io::ErrorKind::ResourceBusy, "another profile is in progress");
        let slots = &SLOTS[..SLOTS.len().min(threads.len() * SLOTS_PER_THREAD)];
        let mut sampler =
            Sampler { _guard: SAMPLER_LOCK.try_lock().map_err(busy)?, timers: Vec::new(), slots };
        for slot in slots {
            *lock(slot) = Some(Slot { sample: None, stack: MmapMut::map_anon(STACK_BYTES)? });
        }
        // SAFETY: all-zero bytes are a valid `sigaction`, and the handler has the signature that
        // SA_SIGINFO requires.
        checked(unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = interrupted as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART | libc::SA_ONSTACK;
            libc::sigaction(libc::SIGPROF, &action, ptr::null_mut())
        })?;
        threads.enumerate().try_for_each(|(number, thread)| sampler.add_timer(number, thread))?;
        Ok(sampler)
    }

    fn add_timer(&mut self, number: usize, thread: Thread) -> io::Result<()> {
        // SAFETY: all-zero bytes are a valid `sigevent`.
        let mut event: libc::sigevent = unsafe { std::mem::zeroed() };
        event.sigev_notify = libc::SIGEV_THREAD_ID;
        event.sigev_notify_thread_id = thread.id;
        event.sigev_signo = libc::SIGPROF;
        event.sigev_value.sival_ptr = ptr::without_provenance_mut(number);
        let mut timer = ptr::null_mut();
        // SAFETY: the pointers refer to locals. If the thread has exited, the kernel returns an
        // error.
        checked(unsafe { libc::timer_create(thread.cpu_clock, &mut event, &mut timer) })?;
        self.timers.push(timer);
        let times = libc::itimerspec { it_interval: PERIOD, it_value: PERIOD };
        // SAFETY: the timer was just created, and only `drop` deletes it.
        checked(unsafe { libc::timer_settime(timer, 0, &times, ptr::null_mut()) })
    }

    /// Calls `take` for each profiler sample since the last call, with its stack copy, which starts
    /// at [`Registers::stack_start`].
    pub fn collect(&self, mut take: impl FnMut(Sample, &[u8])) {
        for slot in self.slots {
            if let Some(slot) = &mut *lock(slot)
                && let Some((sample, length)) = slot.sample.take()
            {
                take(sample, &slot.stack[..length]);
            }
        }
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        for timer in &self.timers {
            // SAFETY: `add_timer` created the timer, and it is not used again.
            unsafe { libc::timer_delete(*timer) };
        }
        self.slots.iter().for_each(|slot| *lock(slot) = None);
    }
}

extern "C" fn interrupted(_: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: the kernel passes valid `info` and `context` pointers to an SA_SIGINFO handler.
    let (info, context) = unsafe { (&*info, &(*context.cast::<libc::ucontext_t>()).uc_mcontext) };
    if info.si_code != libc::SI_TIMER {
        return;
    }
    // SAFETY: a timer signal sets `si_value`, and stores its overrun count at the offset of
    // `si_uid`. `errno` is thread-local.
    let (thread, overruns, errno) =
        unsafe { (info.si_value().sival_ptr.addr(), info.si_uid(), *libc::__errno_location()) };
    let registers = Registers::of(context);
    for slot in &SLOTS {
        // This is signal-safe on Linux: `try_lock` is one atomic operation, and unlocking makes at
        // most one futex call.
        if let Ok(Some(slot @ Slot { sample: None, .. })) = slot.try_lock().as_deref_mut() {
            let length = read_memory(registers.stack_start(), &mut slot.stack).unwrap_or(0);
            slot.sample =
                Some((Sample { thread, periods: 1 + u64::from(overruns), registers }, length));
            break;
        }
    }
    // SAFETY: `errno` is thread-local. It is restored because the interrupted code may be about to
    // read it.
    unsafe { *libc::__errno_location() = errno };
}

/// Copies this process's memory from `address`, stopping at the first unreadable page. Returns the
/// number of bytes copied.
pub fn read_memory(address: u64, into: &mut [u8]) -> io::Result<usize> {
    let to = libc::iovec { iov_base: into.as_mut_ptr().cast(), iov_len: into.len() };
    let from = libc::iovec { iov_base: address as *mut c_void, iov_len: into.len() };
    // SAFETY: the kernel writes only to `into`, and checks the addresses that it reads.
    let read = unsafe { libc::process_vm_readv(libc::getpid(), &to, 1, &from, 1, 0) };
    usize::try_from(read).map_err(|_| io::Error::last_os_error())
}

fn checked(result: c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
