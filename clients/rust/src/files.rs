//! Reads configuration, token and CA files within their size limit.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

const BYTES_MAX: u64 = 1 << 20;

/// Reads a file or a pipe. The error does not name it.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut content = Vec::new();
    File::open(path)
        .and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut content))
        .map_err(|error| error.to_string())?;
    if content.len() as u64 > BYTES_MAX {
        return Err("it is larger than 1 MiB; check that this is the right file".to_owned());
    }
    Ok(content)
}
