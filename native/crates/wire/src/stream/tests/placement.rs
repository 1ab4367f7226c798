//! Tests that block data is decrypted into its own buffer, between both libraries for AES-GCM.

use super::*;

const LIBRARIES: [Library; 2] = [Library::AwsLc, Library::Ring];

/// Decodes frames like a link, and counts the bytes that needed no copy.
struct Payloads {
    decoder: FrameDecoder,
    complete: Vec<Bytes>,
    placed_bytes: usize,
}

impl Sink for Payloads {
    fn data(&mut self, _: &Peer, mut plain: &[u8]) -> Result<(), Refused> {
        while let Some(frame) = self.decoder.next(&mut plain).expect("valid") {
            self.complete.push(frame.payload);
        }
        Ok(())
    }

    fn space(&mut self, bytes: usize) -> Option<&mut [u8]> {
        self.decoder.payload_space(bytes)
    }

    fn placed(&mut self, count: usize) {
        self.placed_bytes += count;
        self.decoder.payload_placed(count);
    }
}

fn open_with(sender: Library, receiver: Library) -> (End, End) {
    let (mut dialer, mut acceptor) = pair();
    dialer.stream.library = sender;
    acceptor.stream.library = receiver;
    pump(&mut dialer, &mut acceptor, || usize::MAX);
    (dialer, acceptor)
}

fn frames_of(payloads: &[Bytes]) -> Outgoing {
    let mut frames = Outgoing::new();
    for data in payloads {
        frames.push_with(Header::new(Kind::Request, 1), |_| (), |to| to.push(data)).expect("fits");
    }
    frames
}

fn receive(end: &mut End, mut bytes: &[u8]) -> (Payloads, Result<Status, StreamError>) {
    let decoder = FrameDecoder::new(Gate::REQUESTS, BufferPool::new(1 << 20));
    let mut sink = Payloads { decoder, complete: Vec::new(), placed_bytes: 0 };
    let mut status = Ok(Status::Open);
    while !bytes.is_empty() && status == Ok(Status::Open) {
        bytes = &bytes[end.stream.feed(bytes)..];
        status = end.stream.advance_into(&mut end.out, &mut sink);
    }
    (sink, status)
}

#[test]
fn all_but_the_last_record_of_a_payload_need_no_copy_even_across_key_updates() {
    let mut rng = SeededRng::new(1);
    let payloads = [256, 1, 5, 16].map(|blocks| Bytes::from(rng.bytes(blocks << 12)));
    let frames = frames_of(&payloads);
    for (sender, receiver) in LIBRARIES.into_iter().flat_map(|one| LIBRARIES.map(|to| (one, to))) {
        let (mut dialer, mut acceptor) = open_with(sender, receiver);
        for start in (0..frames.len()).step_by(50_001) {
            let part = start..frames.len().min(start + 50_001);
            dialer.stream.seal_range(&frames, part, &mut dialer.out).expect("open");
            dialer.stream.refresh_keys(&mut dialer.out).expect("open");
        }
        let (sink, status) = receive(&mut acceptor, &dialer.take());
        assert_eq!(status, Ok(Status::Open));
        assert!(sink.complete == payloads, "{sender:?} to {receiver:?}");
        assert!(frames.len() - sink.placed_bytes <= payloads.len() * RECORD_BYTES_MAX);
    }
}

#[test]
fn a_forged_record_or_a_close_within_a_payload_adds_nothing_to_it() {
    let frames = frames_of(&[Bytes::from(vec![7; 4 * RECORD_BYTES_MAX])]);
    let first = crate::frame::HEADER_BYTES + RECORD_BYTES_MAX;
    for (library, is_forged) in LIBRARIES.into_iter().flat_map(|one| [(one, true), (one, false)]) {
        let (mut dialer, mut acceptor) = open_with(library, library);
        dialer.stream.seal_range(&frames, 0..first, &mut dialer.out).expect("open");
        let forged_at = dialer.out.filled().len() + 100;
        if !is_forged {
            dialer.stream.close(&mut dialer.out);
        } else {
            dialer.stream.seal_range(&frames, first..frames.len(), &mut dialer.out).expect("open");
        }
        let mut bytes = dialer.take();
        bytes.get_mut(forged_at).into_iter().for_each(|byte| *byte ^= 1);
        let (sink, status) = receive(&mut acceptor, &bytes);
        let failure = Err(StreamError::Tls(rustls::Error::DecryptError));
        assert_eq!(status, if is_forged { failure } else { Ok(Status::PeerClosed) });
        assert_eq!((sink.complete.len(), sink.placed_bytes), (0, RECORD_BYTES_MAX));
    }
}
