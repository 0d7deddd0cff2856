//! Entry point. Everything is in the library, so that tests and the simulation reach it too.

/// The system allocator takes a fifth of the processor time of an evaluation request or an event.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    featureops::cli::internal::run_built_from(env!("BUILT_FROM_COMMIT"))
}
