//! Timeouts tell a slow link from a dead peer, in virtual time.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{Instant, sleep};

use remora_model::limits;

use crate::StreamSender;
use crate::frame::{Frame, Kind, Reader, Writer, halves};

const LONG: usize = 512 << 10;
/// Bytes per second that the connection transmits.
const PACE: usize = 16 << 10;

/// Returns an agent's side of a connection, and the other end.
fn connected() -> (Reader, Writer, DuplexStream) {
    let (here, there) = duplex(PACE);
    let (reader, writer) = halves(Box::new(here), limits::PEER_FRAME);
    (reader, writer, there)
}

#[tokio::test(start_paused = true)]
async fn a_long_frame_on_a_slow_link_does_not_time_out() {
    let (mut reader, _writer, mut there) = connected();
    let (_, mut writer, mut encoded) = connected();
    let body = Bytes::from(vec![7; LONG]);
    let frame = Frame::new(Kind::Push, 0, body.clone());
    let sent = tokio::spawn(async move { writer.send(&frame).await });
    let begun = Instant::now();
    let slowly = tokio::spawn(async move {
        let mut piece = vec![0; PACE];
        while let Ok(read @ 1..) = encoded.read(&mut piece).await {
            sleep(Duration::from_millis(900)).await;
            there.write_all(&piece[..read]).await.unwrap();
        }
        there
    });
    let silence = Duration::from_secs(1);
    let taken = reader.next_within(silence).await.unwrap().unwrap();
    assert_eq!(taken.body, body);
    assert!(begun.elapsed() > silence * 10, "{:?}", begun.elapsed());
    sent.await.unwrap().unwrap();
    let _open = slowly.await.unwrap();
    let silent = reader.next_within(silence).await.unwrap_err();
    assert_eq!(silent.kind(), io::ErrorKind::TimedOut);
}

#[tokio::test(start_paused = true)]
async fn a_slow_receiver_stays_connected_and_a_stalled_one_does_not() {
    let (_reader, writer, mut there) = connected();
    let mut pushes = StreamSender::new(writer);
    let slow = tokio::spawn(async move {
        let mut piece = vec![0; PACE];
        for _ in 0..LONG / PACE {
            sleep(Duration::from_secs(1)).await;
            there.read_exact(&mut piece).await.unwrap();
        }
        there
    });
    let body = Bytes::from(vec![7; LONG]);
    pushes.push(body.clone()).await.unwrap();
    let _open = slow.await.unwrap();
    let stalled = pushes.push(body).await.unwrap_err();
    assert_eq!(stalled.kind(), io::ErrorKind::TimedOut);
}

#[tokio::test(start_paused = true)]
async fn a_reader_does_not_keep_the_memory_of_a_long_frame() {
    let (mut reader, _writer, there) = connected();
    let (_, mut writer) = halves(Box::new(there), limits::PEER_FRAME);
    let frames = [LONG, 3].map(|len| Frame::new(Kind::Push, 0, vec![7; len].into()));
    let send = async {
        writer.put(&frames[0]).await.unwrap();
        writer.send(&frames[1]).await.unwrap();
    };
    let receive = async {
        let long = reader.next().await.unwrap().unwrap();
        assert!(long.body.is_unique());
        [long, reader.next().await.unwrap().unwrap()]
    };
    assert!(tokio::join!(send, receive).1 == frames);
}
