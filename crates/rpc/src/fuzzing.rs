//! Entry points for the fuzz targets in `fuzz/`.

use std::io;

use remora_model::limits;
use remora_net::Connection;

use crate::frame::{halves, read_hello};

/// Sends every frame of a connection back, up to its end or the first error.
pub async fn echo_frames(connection: Connection) -> io::Result<()> {
    let (mut reader, mut writer) = halves(connection, limits::PEER_FRAME);
    while let Some(frame) = reader.next().await? {
        writer.send(&frame).await?;
        _ = read_hello(frame);
    }
    Ok(())
}
