//! Entry point. Everything is in libraries, so that tests and the simulation reach it too.

/// The system allocator takes a fifth of the processor time of an evaluation request or an event.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    featureops_cli::run(env!("BUILT_FROM_COMMIT"))
}
