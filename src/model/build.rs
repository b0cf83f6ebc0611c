//! Stops a build for another system than Linux. This script has no dependencies, and most of the workspace waits for it, so Cargo runs
//! it among the first, before RocksDB is compiled.

#[expect(clippy::disallowed_methods, reason = "Cargo names the target in the environment")]
fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").as_deref() != Ok("linux") {
        println!(
            "cargo::error=cfgserver runs only on Linux. On another system, build its image: \
             docker build --file scripts/packaging/Containerfile --tag cfgserver ."
        );
    }
}
