//! The agent's output (proxy file, proxy process, hook) with real files and processes, and with Debian's nutcracker.

mod bdrp;
mod child;
mod clients;
mod file;
mod folder;
mod followed;
mod hook;
mod names;
mod nutcracker;
mod pools;
mod service;
mod template;
