//! Lets rustfmt and Clippy check the example service. tests/project/docs/test_rust_guides.py runs it.

#[cfg(unix)]
#[expect(dead_code)]
#[path = "../../../examples/service/rust/src/main.rs"]
mod service;
