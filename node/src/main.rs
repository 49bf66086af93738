//! The entry point of the process. Only this file reads the arguments and the environment.

use std::{collections::HashMap, process::ExitCode};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // With transparent huge pages an idle node takes twice the memory, and requests are no faster.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);

    // Freed memory goes back to the system after one second instead of four.
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
    real_world::allocator::set_memory_release(|| mimalloc::collect(false));

    // Every connection needs a file descriptor. If the limit cannot be raised, listeners pause
    // whenever none is left.
    let _ = rlimit::increase_nofile_limit(u64::MAX);

    // Our own code passes its crypto provider explicitly. Dependencies may need a default.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let sockets = real_world::InheritedSockets::take();
    node::cli::main(std::env::args_os(), environment(), sockets).into()
}

fn environment() -> HashMap<String, String> {
    let mut variables: HashMap<_, _> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();

    let host_name = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    variables.insert(config_reader::HOST_NAME_VARIABLE.into(), host_name);
    variables
}
