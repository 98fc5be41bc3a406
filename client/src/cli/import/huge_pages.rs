//! Turns off transparent huge pages, which mimalloc asks for. They add a third to the small heap of an import.
#![allow(unsafe_code, reason = "one system call")]

/// Applies to all memory that this process touches from now on. A failure only costs memory.
pub fn disable() {
    #[cfg(target_os = "linux")]
    {
        use std::ffi::{c_int, c_ulong};

        const PR_SET_THP_DISABLE: c_int = 41;
        unsafe extern "C" {
            fn prctl(option: c_int, ...) -> c_int;
        }
        let (on, unused): (c_ulong, c_ulong) = (1, 0);
        // SAFETY: this option takes four integers, and only sets a flag of the process.
        unsafe { prctl(PR_SET_THP_DISABLE, on, unused, unused, unused) };
    }
}
