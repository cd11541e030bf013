//! Loads libvirt's library when it is first needed, so that the program also starts on hosts without it.
//!
//! The crate `virt` calls the library's functions by name. This module defines those names, and passes each call on.
//! The linker then needs nothing from the library, and leaves it out. A call that is missing from the list below fails
//! the build in `packaging/package.sh`, and a test.

#![expect(unsafe_code, reason = "functions of a C library are looked up and called")]

use std::ffi::{CStr, c_char, c_int, c_uint, c_ulong, c_ulonglong, c_void};
use std::sync::OnceLock;

use quorate_model::observation::Unavailable;
use virt::sys;

const LIBRARY: &CStr = c"libvirt.so.0";
static FUNCTIONS: OnceLock<Functions> = OnceLock::new();

/// Has to succeed before any call of `virt`. A failure is not remembered, because libvirt may be installed later.
pub(super) fn load_library() -> Result<(), Unavailable> {
    if FUNCTIONS.get().is_some() {
        return Ok(());
    }
    let unavailable =
        |why: &str, remedy: &str| Unavailable { why: why.to_owned(), remedy: remedy.to_owned() };
    // SAFETY: this only reads the address of the dynamic loader, which a static program does not have.
    if unsafe { libc::getauxval(libc::AT_BASE) } == 0 {
        return Err(unavailable(
            "the static program cannot load libvirt",
            "install Quorate's Debian package instead",
        ));
    }
    // SAFETY: the name ends with a zero, and the library is never closed.
    let library = unsafe { libc::dlopen(LIBRARY.as_ptr(), libc::RTLD_NOW) };
    if library.is_null() {
        return Err(unavailable(
            "libvirt.so.0 cannot be loaded",
            "install libvirt with its qemu driver on this host",
        ));
    }
    let functions =
        Functions::look_up(library).ok_or_else(|| unavailable("libvirt is too old", "upgrade it"))?;
    FUNCTIONS.get_or_init(|| functions);
    Ok(())
}

macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        #[expect(non_snake_case, reason = "these are libvirt's names")]
        struct Functions {
            $($name: unsafe extern "C" fn($($type),*) $(-> $result)?,)*
        }

        // This compiles only if each signature is that of libvirt's headers.
        const _: Functions = Functions { $($name: sys::$name,)* };

        impl Functions {
            fn look_up(library: *mut c_void) -> Option<Self> {
                Some(Self {
                    // SAFETY: the library is open, the signature is checked above, and a null pointer becomes `None`.
                    $($name: unsafe {
                        let address = libc::dlsym(library, concat!(stringify!($name), "\0").as_ptr().cast());
                        std::mem::transmute::<*mut c_void, Option<unsafe extern "C" fn($($type),*) $(-> $result)?>>(address)?
                    },)*
                })
            }
        }

        $(
            #[unsafe(no_mangle)]
            unsafe extern "C" fn $name($($argument: $type),*) $(-> $result)? {
                // Every call needs a connection, which is only opened once the library is loaded.
                let Some(functions) = FUNCTIONS.get() else { std::process::abort() };
                // SAFETY: the caller keeps the contract of the library's function.
                unsafe { (functions.$name)($($argument),*) }
            }
        )*
    };
}

forward! {
    fn virConnectClose(conn: sys::virConnectPtr) -> c_int;
    fn virConnectGetCapabilities(conn: sys::virConnectPtr) -> *mut c_char;
    fn virConnectGetDomainCapabilities(
        conn: sys::virConnectPtr, emulatorbin: *const c_char, arch: *const c_char, machine: *const c_char,
        virttype: *const c_char, flags: c_uint
    ) -> *mut c_char;
    fn virConnectGetLibVersion(conn: sys::virConnectPtr, version: *mut c_ulong) -> c_int;
    fn virConnectGetVersion(conn: sys::virConnectPtr, version: *mut c_ulong) -> c_int;
    fn virConnectIsAlive(conn: sys::virConnectPtr) -> c_int;
    fn virConnectListAllDomains(conn: sys::virConnectPtr, domains: *mut *mut sys::virDomainPtr, flags: c_uint) -> c_int;
    fn virConnectOpen(name: *const c_char) -> sys::virConnectPtr;
    fn virDomainAbortJob(dom: sys::virDomainPtr) -> c_int;
    fn virDomainCreateXML(conn: sys::virConnectPtr, xml: *const c_char, flags: c_uint) -> sys::virDomainPtr;
    fn virDomainDestroy(domain: sys::virDomainPtr) -> c_int;
    fn virDomainFree(domain: sys::virDomainPtr) -> c_int;
    fn virDomainGetJobInfo(dom: sys::virDomainPtr, info: sys::virDomainJobInfoPtr) -> c_int;
    fn virDomainGetJobStats(
        domain: sys::virDomainPtr, type_: *mut c_int, params: *mut sys::virTypedParameterPtr,
        nparams: *mut c_int, flags: c_uint
    ) -> c_int;
    fn virDomainGetMetadata(domain: sys::virDomainPtr, type_: c_int, uri: *const c_char, flags: c_uint) -> *mut c_char;
    fn virDomainGetName(domain: sys::virDomainPtr) -> *const c_char;
    fn virDomainGetState(domain: sys::virDomainPtr, state: *mut c_int, reason: *mut c_int, flags: c_uint) -> c_int;
    fn virDomainGetUUIDString(domain: sys::virDomainPtr, buf: *mut c_char) -> c_int;
    fn virDomainGetXMLDesc(domain: sys::virDomainPtr, flags: c_uint) -> *mut c_char;
    fn virDomainLookupByName(conn: sys::virConnectPtr, name: *const c_char) -> sys::virDomainPtr;
    fn virDomainMigrateToURI3(
        domain: sys::virDomainPtr, dconnuri: *const c_char, params: sys::virTypedParameterPtr, nparams: c_uint,
        flags: c_uint
    ) -> c_int;
    fn virDomainResume(domain: sys::virDomainPtr) -> c_int;
    fn virDomainSetMetadata(
        domain: sys::virDomainPtr, type_: c_int, metadata: *const c_char, key: *const c_char,
        uri: *const c_char, flags: c_uint
    ) -> c_int;
    fn virDomainShutdownFlags(domain: sys::virDomainPtr, flags: c_uint) -> c_int;
    fn virGetLastError() -> sys::virErrorPtr;
    fn virNetworkFree(network: sys::virNetworkPtr) -> c_int;
    fn virNetworkIsActive(net: sys::virNetworkPtr) -> c_int;
    fn virNetworkLookupByName(conn: sys::virConnectPtr, name: *const c_char) -> sys::virNetworkPtr;
    fn virSetErrorFunc(data: *mut c_void, handler: sys::virErrorFunc);
    fn virTypedParamsFree(params: sys::virTypedParameterPtr, nparams: c_int);
    fn virTypedParamsGetULLong(
        params: sys::virTypedParameterPtr, nparams: c_int, name: *const c_char, value: *mut c_ulonglong
    ) -> c_int;
}
