//! The FFI calls into glibc's name resolution. `build.rs` makes the linker redirect every call of `getaddrinfo` to this module, including
//! calls from dependencies.
#![expect(unsafe_code, reason = "glibc's resolver has no safe binding")]

use std::ffi::{CStr, CString, c_char, c_int};

use nix::libc::addrinfo;

use super::{IS_STATIC, host_addresses};

// SAFETY: the signatures are those of `nss.h` and `netdb.h`.
unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, modules: *const c_char) -> c_int;
    fn __real_getaddrinfo(
        name: *const c_char,
        service: *const c_char,
        hints: *const addrinfo,
        list: *mut *mut addrinfo,
    ) -> c_int;
}

pub fn use_built_in_modules() {
    for (database, modules) in
        [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"group", c"files"), (c"services", c"files")]
    {
        // SAFETY: both are C strings, and no lookup is running.
        unsafe { __nss_configure_lookup(database.as_ptr(), modules.as_ptr()) };
    }
}

/// The replacement for `getaddrinfo`, to which the linker sends every call.
///
/// # Safety
///
/// The requirements are those of `getaddrinfo(3)`.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_getaddrinfo(
    name: *const c_char,
    service: *const c_char,
    hints: *const addrinfo,
    list: *mut *mut addrinfo,
) -> c_int {
    // SAFETY: the caller's arguments are passed on.
    let built_in = || unsafe { __real_getaddrinfo(name, service, hints, list) };
    if !IS_STATIC || name.is_null() {
        return built_in();
    }
    // SAFETY: the caller passes a C string.
    let text = unsafe { CStr::from_ptr(name) }.to_string_lossy();
    // SAFETY: the caller's arguments are passed on.
    let by_host = || unsafe { make_list(host_addresses(&text), service, hints, list) };
    // Hosts ask mDNS before DNS.
    if text.trim_end_matches('.').to_lowercase().ends_with(".local") {
        return if by_host() { 0 } else { built_in() };
    }
    match built_in() {
        status if status != 0 && by_host() => 0,
        status => status,
    }
}

/// Builds an `addrinfo` list from `addresses`, and returns whether it has an entry. glibc allocates each entry, and its `freeaddrinfo`
/// frees them one by one.
///
/// # Safety
///
/// The requirements are those of `getaddrinfo(3)`.
unsafe fn make_list(
    addresses: Vec<String>,
    service: *const c_char,
    hints: *const addrinfo,
    list: *mut *mut addrinfo,
) -> bool {
    let mut end = list;
    for address in addresses.into_iter().flat_map(CString::new) {
        let mut entries = std::ptr::null_mut();
        // SAFETY: `end` points to the caller's result, or to the `ai_next` of an entry that glibc has returned.
        unsafe {
            if __real_getaddrinfo(address.as_ptr(), service, hints, &raw mut entries) == 0 {
                *end = entries;
                while !(*end).is_null() {
                    end = &raw mut (**end).ai_next;
                }
            }
        }
    }
    end != list
}
