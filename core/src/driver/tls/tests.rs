//! The TLS stream against a rustls server in memory.

#![allow(clippy::unwrap_used, reason = "a test")]

use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::cell::RefCell;
use core::task::{Context, Poll, Waker};
use std::fs;
use std::io::{self, Read, Write};

use bytes::BufMut;
use flota_test_support::certs::{Authority, Identity};
use pkcs8::pkcs5::pbes2::Parameters;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection};

use super::material::provider;
use super::{Connector, TlsStream};
use crate::command::Command;
use crate::driver::net::Stream;
use crate::driver::task::conn::Traffic;
use crate::tls::Tls;

/// A socket with the server directly behind it.
#[derive(Clone)]
struct Socket(Rc<RefCell<Peer>>);

struct Peer {
    server: ServerConnection,
    /// The plaintext that has reached the server.
    received: Vec<u8>,
    to_client: Vec<u8>,
    /// The connection is reset after this many more bytes from the client.
    reset_after: usize,
    /// The most bytes that one read or write moves.
    step: usize,
}

impl Stream for Socket {
    fn poll_read(&mut self, _: &mut Context<'_>, into: &mut impl BufMut) -> Poll<io::Result<usize>> {
        let peer = &mut *self.0.borrow_mut();
        while peer.server.wants_write() {
            peer.server.write_tls(&mut peer.to_client).unwrap();
        }
        let count = peer.to_client.len().min(peer.step).min(into.chunk_mut().len());
        into.put_slice(peer.to_client.drain(..count).as_slice());
        if count == 0 { Poll::Pending } else { Poll::Ready(Ok(count)) }
    }

    fn poll_write(&mut self, _: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        let peer = &mut *self.0.borrow_mut();
        let count = from.len().min(peer.reset_after).min(peer.step);
        peer.reset_after -= count;
        let mut rest = &from[..count];
        while !rest.is_empty() {
            peer.server.read_tls(&mut rest).unwrap();
            peer.server.process_new_packets().map_err(io::Error::other)?;
            let _ = peer.server.reader().read_to_end(&mut peer.received);
        }
        Poll::Ready(if count == 0 { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(count) })
    }
}

fn context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

struct Pair {
    connector: Connector,
    server: Arc<ServerConfig>,
}

impl Pair {
    fn new(server: &Identity, client: &Tls) -> Self {
        let chain = vec![CertificateDer::from_pem_file(&server.cert).unwrap()];
        let key = PrivateKeyDer::from_pem_file(&server.key).unwrap();
        let server = ServerConfig::builder_with_provider(provider().unwrap()).with_safe_default_protocol_versions();
        let server = server.unwrap().with_no_client_auth().with_single_cert(chain, key).unwrap();
        Self { connector: connector(client).unwrap(), server: Arc::new(server) }
    }

    fn trusting(ca: &Authority) -> Self {
        Self::new(&ca.issue("server", &["broker.test"]), &Tls::new().ca_file(ca.ca()))
    }

    fn connect(&mut self, step: usize) -> io::Result<(TlsStream<Socket>, Socket)> {
        let server = ServerConnection::new(self.server.clone()).unwrap();
        let peer = Peer { server, received: Vec::new(), to_client: Vec::new(), reset_after: usize::MAX, step };
        let socket = Socket(Rc::new(RefCell::new(peer)));
        let broker = "broker.test.:6379".parse().unwrap();
        let session = self.connector.session(&broker, &broker)?;
        let mut stream = TlsStream::new(socket.clone(), session);
        let Poll::Ready(result) = stream.poll_handshake(&mut context()) else { panic!("the handshake stalls") };
        result.map(|()| (stream, socket))
    }
}

/// The engine sends a command again unless it was reported as sent, so the server must not have received it.
#[test]
fn a_reset_at_any_byte_leaves_no_received_command_unreported() {
    let ca = Authority::new();
    let mut pair = Pair::trusting(&ca);
    let small = (0..300).map(|cut| (10, 5, cut));
    let large = (0..110_000).step_by(997).map(|cut| (50, 2_000, cut));
    let mut partly_received = 0;
    for (commands, length, cut) in small.chain(large) {
        let (mut stream, socket) = pair.connect(usize::MAX).unwrap();
        socket.0.borrow_mut().reset_after = cut;
        let mut traffic = Traffic::new();
        let mut reported = 0;
        for _ in 0..2 {
            (0..commands / 2).for_each(|_| traffic.send(Command::Raw([vec![b'x'; length].into()].into())));
            traffic.write(&mut stream, &mut context(), |sent| reported += sent);
        }
        drop(stream);
        let size = format!("*1\r\n${length}\r\n\r\n").len() + length;
        let received = (socket.0.borrow().received.len() / size) as u64;
        assert!(received <= reported, "reset after {cut} bytes: {received} received, {reported} reported");
        partly_received += u32::from(0 < received && received < commands);
    }
    assert!(partly_received > 100, "{partly_received}");
}

#[test]
fn bytes_arrive_unchanged_however_the_socket_and_the_reader_split_them() {
    let ca = Authority::new();
    let mut pair = Pair::trusting(&ca);
    let bytes: Vec<u8> = (0..150_000u32).map(|n| (n % 251) as u8).collect();
    for (step, room) in [(7, 100_000), (4_097, 1_000), (usize::MAX, 17), (usize::MAX, 200_000)] {
        let (mut stream, socket) = pair.connect(step).unwrap();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let Poll::Ready(Ok(taken)) = stream.poll_write(&mut context(), rest) else { panic!("cannot write") };
            rest = &rest[taken..];
        }
        assert!(matches!(stream.poll_flush(&mut context()), Poll::Ready(Ok(()))));
        assert!(socket.0.borrow().received == bytes);

        {
            let server = &mut socket.0.borrow_mut().server;
            server.set_buffer_limit(None);
            server.writer().write_all(&bytes).unwrap();
            server.send_close_notify();
        }
        let (mut read, mut buffer) = (Vec::new(), vec![0; room]);
        loop {
            match stream.poll_read(&mut context(), &mut &mut buffer[..]) {
                Poll::Ready(Ok(0)) => break,
                Poll::Ready(Ok(count)) => read.extend_from_slice(&buffer[..count]),
                other => panic!("{other:?}"),
            }
        }
        assert!(read == bytes, "step {step}, room {room}");
    }
}

#[test]
fn a_self_signed_certificate_is_trusted_only_if_listed_and_for_its_own_name() {
    let ca = Authority::new();
    let outcome = |names: &[&str], is_listed: bool| {
        let server = ca.self_signed("self", names);
        let trusted = if is_listed { server.cert.clone() } else { ca.self_signed("other", names).cert };
        Pair::new(&server, &Tls::new().ca_file(trusted)).connect(usize::MAX).err().map(|error| format!("{error}"))
    };
    assert_eq!(outcome(&["broker.test"], true), None);
    assert!(outcome(&["broker.test"], false).unwrap().contains("not signed by a CA in"));
    assert!(outcome(&["other.test"], true).unwrap().contains("is for other.test, not for broker.test"));
    let expired = ca.self_signed_expired("expired", &["broker.test"]);
    let error = Pair::new(&expired, &Tls::new().ca_file(&expired.cert)).connect(usize::MAX).err().unwrap();
    assert!(format!("{error}").contains("expired at 2020-01-02"), "{error}");
}

#[test]
fn unusable_files_are_named_with_the_reason() {
    let ca = Authority::new();
    let (client, other) = (ca.issue("client", &[]), ca.issue("other", &[]));
    let plain = PrivateKeyDer::from_pem_file(&client.key).unwrap();
    let parameters = Parameters::generate_pbkdf2_sha256_aes256cbc(10, &[1; 8], [2; 16]).unwrap();
    let key = pkcs8::PrivateKeyInfoRef::try_from(plain.secret_der()).unwrap().encrypt_with_params(parameters, "phrase");
    let encrypted = ca.path("encrypted.key");
    fs::write(&encrypted, key.unwrap().to_pem("ENCRYPTED PRIVATE KEY", pkcs8::LineEnding::CRLF).unwrap()).unwrap();
    let base = || Tls::new().ca_file(ca.ca());
    let missing = ca.path("missing");
    for (tls, file, reason) in [
        (Tls::new().ca_file(&missing), &missing, "does not exist"),
        (Tls::new().ca_file(&client.key), &client.key, "no certificate"),
        (base().client_cert(&client.cert, &client.cert), &client.cert, "no private key"),
        (base().client_cert(&client.cert, &other.key), &other.key, "does not belong"),
        (base().client_cert(&client.cert, &encrypted), &encrypted, "is encrypted"),
        (base().client_cert(&client.cert, &encrypted).key_passphrase("wrong"), &encrypted, "wrong passphrase"),
    ] {
        let error = connector(&tls).err().unwrap();
        assert!(error.value == *file && error.must.contains(reason), "{error}");
    }
    let decrypting = base().client_cert(&client.cert, &encrypted).key_passphrase("phrase");
    assert!(connector(&decrypting).is_ok());
    assert!(!format!("{decrypting:?}").contains("phrase"));

    // One file for both, as a Windows editor saves it.
    let combined = ca.path("combined.pem");
    let text = fs::read_to_string(&client.cert).unwrap() + &fs::read_to_string(&client.key).unwrap();
    fs::write(&combined, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    assert!(connector(&base().client_cert(&combined, &combined)).is_ok());

    // Copied from YAML and saved by PowerShell, with the passphrase from an env file.
    let text = fs::read_to_string(&client.cert).unwrap() + &fs::read_to_string(&encrypted).unwrap();
    let text = format!("\u{feff}tls.pem: |\n  {}", text.replace('\n', "\n  "));
    fs::write(&combined, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    assert!(connector(&base().client_cert(&combined, &combined).key_passphrase("\"phrase\"")).is_ok());
}

fn connector(settings: &Tls) -> Result<Connector, crate::config::ConfigError> {
    Connector::new(settings, Arc::new(crate::driver::certificates::Certificates::new()))
}
