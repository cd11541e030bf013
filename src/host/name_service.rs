//! Keeps a statically linked program away from the host's name service modules.
//!
//! The C library loads the modules that `/etc/nsswitch.conf` names, such as `systemd` or `sss`, even from a static
//! program. They bring the host's own C library with them, and two of those in one process can crash it.

use std::ffi::{CStr, c_char, c_int};

/// The databases that this program uses, with the sources that are built into glibc since 2.34.
const BUILT_IN_SOURCES: [(&CStr, &CStr); 4] =
    [(c"passwd", c"files"), (c"group", c"files"), (c"initgroups", c"files"), (c"hosts", c"files dns")];

/// Makes every later lookup read the files in `/etc` or ask DNS, whatever `/etc/nsswitch.conf` says. Call it before
/// starting a thread.
#[expect(unsafe_code, reason = "only the C library can be told where to look")]
pub fn use_built_in_sources() {
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    for (database, sources) in BUILT_IN_SOURCES {
        // SAFETY: both strings end with a zero and live as long as the program.
        unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
    }
}
