//! The cost of the machine's connection to the network.

use std::mem::{transmute, zeroed};
use std::ptr::null_mut;
use std::sync::LazyLock;

use windows_sys::Win32::Networking::WinSock::{
    NL_NETWORK_CONNECTIVITY_HINT, NetworkConnectivityCostHintFixed, NetworkConnectivityCostHintVariable,
};
use windows_sys::Win32::System::LibraryLoader::{GetProcAddress, LOAD_LIBRARY_SEARCH_SYSTEM32, LoadLibraryExW};

use crate::wide;

type GetHint = unsafe extern "system" fn(*mut NL_NETWORK_CONNECTIVITY_HINT) -> u32;

/// `GetNetworkConnectivityHint`, which is new in Windows 10 2004. A program that imports it does not start before that.
static GET_HINT: LazyLock<Option<GetHint>> = LazyLock::new(|| {
    // SAFETY: both names are NUL-terminated, the library is never unloaded, and the function has this signature.
    unsafe {
        let library = LoadLibraryExW(wide("iphlpapi.dll").as_ptr(), null_mut(), LOAD_LIBRARY_SEARCH_SYSTEM32);
        let function = GetProcAddress(library, c"GetNetworkConnectivityHint".as_ptr().cast())?;
        Some(transmute::<unsafe extern "system" fn() -> isize, GetHint>(function))
    }
});

/// Whether the machine's connection has a data limit or is charged by the byte. `None` if this Windows cannot tell.
pub fn is_metered() -> Option<bool> {
    let get_hint = (*GET_HINT)?;
    // SAFETY: the hint is plain data, for which zeros are valid, and it is a valid out-pointer.
    let (code, hint) = unsafe {
        let mut hint = zeroed();
        (get_hint(&raw mut hint), hint)
    };
    let metered_costs = [NetworkConnectivityCostHintFixed, NetworkConnectivityCostHintVariable];
    Some(code == 0 && metered_costs.contains(&hint.ConnectivityCost))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_network_of_a_test_machine_is_not_metered() {
        // Wine lacks the function.
        let expected = std::env::var_os("WINEPREFIX").is_none().then_some(false);
        assert_eq!(super::is_metered(), expected);
    }
}
