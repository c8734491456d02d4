//! A name server on loopback with scripted answers, which records its queries.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UdpSocket};

/// The answer to one query.
pub enum MockResponse {
    Addresses(Vec<IpAddr>),
    Code(ResponseCode),
    /// A referral to other servers.
    Referral,
    /// More than a datagram holds: truncated over UDP, whole over TCP.
    Cut(Vec<IpAddr>),
    Nothing,
}

type Answers = dyn Fn(&Message, &Query) -> MockResponse + Send + Sync;

pub struct NameServer {
    pub addr: SocketAddr,
    asked: Arc<Mutex<Vec<String>>>,
}

impl NameServer {
    /// Starts a server at a port, or at a free one if it is 0.
    pub async fn start(
        ip: &str,
        port: u16,
        answers: impl Fn(&Message, &Query) -> MockResponse + Send + Sync + 'static,
    ) -> NameServer {
        let ip: IpAddr = ip.parse().unwrap();
        let (udp, tcp) = loop {
            let udp = UdpSocket::bind((ip, port)).await.unwrap();
            // A port that is free for UDP may be in use for TCP.
            if let Ok(tcp) = TcpListener::bind(udp.local_addr().unwrap()).await {
                break (udp, tcp);
            }
        };
        let addr = udp.local_addr().unwrap();
        let (answers, asked): (Arc<Answers>, _) = (Arc::new(answers), Arc::default());
        let (over_tcp, noted) = (answers.clone(), Arc::clone(&asked));
        tokio::spawn(async move {
            let mut buffer = [0; 4096];
            while let Ok((len, from)) = udp.recv_from(&mut buffer).await {
                if let Some(answer) = answer(&*answers, &buffer[..len], false, &noted) {
                    udp.send_to(&answer, from).await.unwrap();
                }
            }
        });
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = tcp.accept().await {
                let mut packet = vec![0; usize::from(stream.read_u16().await.unwrap())];
                stream.read_exact(&mut packet).await.unwrap();
                if let Some(answer) = answer(&*over_tcp, &packet, true, &Mutex::default()) {
                    stream.write_u16(answer.len() as u16).await.unwrap();
                    stream.write_all(&answer).await.unwrap();
                }
            }
        });
        NameServer { addr, asked }
    }

    /// Returns names and types in the order of the queries over UDP: `db.test. A`.
    pub fn asked(&self) -> Vec<String> {
        self.asked.lock().clone()
    }
}

fn answer(
    answers: &Answers,
    packet: &[u8],
    tcp: bool,
    noted: &Mutex<Vec<String>>,
) -> Option<Vec<u8>> {
    let asked = Message::from_vec(packet).unwrap();
    let query = asked.queries[0].clone();
    noted.lock().push(format!("{} {}", query.name(), query.query_type()));
    let mut answer = Message::response(asked.metadata.id, asked.metadata.op_code);
    answer.add_query(query.clone());
    answer.metadata.recursion_available = true;
    let ips = match answers(&asked, &query) {
        MockResponse::Nothing => return None,
        MockResponse::Addresses(ips) => ips,
        MockResponse::Referral => {
            answer.metadata.recursion_available = false;
            Vec::new()
        }
        MockResponse::Code(code) => {
            answer.metadata.response_code = code;
            Vec::new()
        }
        MockResponse::Cut(ips) => {
            answer.metadata.truncation = !tcp;
            ips.into_iter().take(if tcp { usize::MAX } else { 1 }).collect()
        }
    };
    for ip in ips {
        let data = match ip {
            IpAddr::V4(ip) => RData::A(ip.into()),
            IpAddr::V6(ip) => RData::AAAA(ip.into()),
        };
        if data.record_type() == query.query_type() || query.query_type() == RecordType::ANY {
            answer.add_answer(Record::from_rdata(query.name().clone(), 60, data));
        }
    }
    Some(answer.to_vec().unwrap())
}
