//! The fixed newstyle negotiation. `Connection` passes it one option at a time; it queues the
//! replies and remembers the features that the client has selected.

use bytes::{BufMut, BytesMut};

use crate::admission::Negotiated;
use crate::constants::{FLAG_C_NO_ZEROES, OPTION_REPLY_MAGIC, flag, info, opt, rep};
use crate::context::MetaContext;
use crate::error::Violation;
use crate::export::{Export, Exports, LookupError};
use crate::limits::{CONTEXTS_MAX, LIST_EXPORTS_MAX};
use crate::option::{BadOption, InfoRequest, MetaRequest, parse_name};
use crate::outbox::Outbox;

/// State of one negotiation.
#[derive(Default)]
pub struct Negotiation {
    no_zeroes: bool,
    pub tls: Tls,
    structured: bool,
    /// The canonical name of the export for which contexts are selected, and those contexts.
    selected: Option<(String, Vec<MetaContext>)>,
    /// The number of options received so far.
    pub options: u32,
}

/// The use of TLS on a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tls {
    #[default]
    Unavailable,
    /// The client must send STARTTLS before any other option.
    Required,
    /// STARTTLS was acknowledged, and the owner performs the handshake.
    Starting,
    Established,
}

/// What the connection does after an option.
#[derive(Debug)]
pub enum Next {
    Option,
    Transmission(Negotiated),
    Disconnect,
    Close(Violation),
}

impl Negotiation {
    pub fn new(client_flags: u32, tls: Tls) -> Self {
        Self { no_zeroes: client_flags & FLAG_C_NO_ZEROES != 0, tls, ..Self::default() }
    }

    /// Handles one option and queues its replies.
    pub fn handle_option(
        &mut self,
        option: u32,
        data: &[u8],
        exports: &dyn Exports,
        out: &mut Outbox,
    ) -> Next {
        if self.tls == Tls::Required && option != opt::ABORT {
            return self.handle_before_tls(option, data, out);
        }
        match option {
            opt::EXPORT_NAME => return self.export_name(data, exports, out),
            opt::ABORT => {
                ack(out, option);
                return Next::Disconnect;
            }
            opt::GO | opt::INFO => return self.info_or_go(option, data, exports, out),
            opt::LIST => list(data, exports, out),
            opt::STRUCTURED_REPLY => self.structured_reply(data, out),
            opt::LIST_META_CONTEXT | opt::SET_META_CONTEXT => {
                self.meta_context(option, data, exports, out);
            }
            opt::STARTTLS if self.tls == Tls::Established => {
                refuse(out, option, rep::ERR_INVALID, "TLS is already in use");
            }
            opt::STARTTLS => refuse(out, option, rep::ERR_POLICY, "no TLS on this socket"),
            _ => refuse(out, option, rep::ERR_UNSUP, "option not supported"),
        }
        Next::Option
    }

    fn handle_before_tls(&mut self, option: u32, data: &[u8], out: &mut Outbox) -> Next {
        match option {
            opt::EXPORT_NAME => return Next::Close(Violation::ExportRefused),
            opt::STARTTLS if data.is_empty() => {
                ack(out, option);
                self.tls = Tls::Starting;
            }
            opt::STARTTLS => refuse_bad(out, option, BadOption::Invalid),
            _ => refuse(out, option, rep::ERR_TLS_REQD, "this server requires TLS"),
        }
        Next::Option
    }

    /// Handles an option that arrives after `Connection::shutdown`.
    pub fn handle_during_shutdown(&self, option: u32, out: &mut Outbox) -> Next {
        match option {
            opt::EXPORT_NAME => return Next::Close(Violation::ExportRefused),
            opt::ABORT => {
                ack(out, option);
                return Next::Disconnect;
            }
            _ => refuse(out, option, rep::ERR_SHUTDOWN, "the server is shutting down"),
        }
        Next::Option
    }

    /// Handles an option that is too long to parse.
    pub fn handle_oversized(&mut self, option: u32, out: &mut Outbox) -> Next {
        match option {
            opt::EXPORT_NAME => return Next::Close(Violation::ExportRefused),
            // Even a failed SET clears the previous selection.
            opt::SET_META_CONTEXT => self.selected = None,
            _ => {}
        }
        refuse(out, option, rep::ERR_TOO_BIG, "option is too long");
        Next::Option
    }

    /// Handles EXPORT_NAME, whose reply has no header:
    ///
    /// ```text
    /// u64 size   u16 transmission flags   124 zeros unless NO_ZEROES
    /// ```
    fn export_name(&mut self, data: &[u8], exports: &dyn Exports, out: &mut Outbox) -> Next {
        let Some(export) = parse_name(data).ok().and_then(|name| exports.find(name).ok()) else {
            return Next::Close(Violation::ExportRefused);
        };
        let padding = if self.no_zeroes { 0 } else { 124 };
        out.put(10 + padding, |buf| {
            buf.put_u64(export.size);
            buf.put_u16(self.flags(&export, exports));
            buf.put_bytes(0, padding);
        });
        Next::Transmission(self.finish(export))
    }

    fn info_or_go(
        &mut self,
        option: u32,
        data: &[u8],
        exports: &dyn Exports,
        out: &mut Outbox,
    ) -> Next {
        let request = match InfoRequest::parse(data) {
            Ok(request) => request,
            Err(bad) => {
                refuse_bad(out, option, bad);
                return Next::Option;
            }
        };
        let export = match exports.find(request.name) {
            Ok(export) => export,
            Err(error) => {
                refuse_lookup(out, option, error);
                return Next::Option;
            }
        };
        self.describe(option, &request, &export, exports, out);
        ack(out, option);
        if option == opt::GO { Next::Transmission(self.finish(export)) } else { Next::Option }
    }

    fn flags(&self, export: &Export, exports: &dyn Exports) -> u16 {
        let flags = export.flags(self.structured);
        if exports.allows_several_connections(export) {
            flags
        } else {
            flags & !flag::CAN_MULTI_CONN
        }
    }

    fn describe(
        &self,
        option: u32,
        request: &InfoRequest,
        export: &Export,
        exports: &dyn Exports,
        out: &mut Outbox,
    ) {
        reply(out, option, rep::INFO, 12, |buf| {
            buf.put_u16(info::EXPORT);
            buf.put_u64(export.size);
            buf.put_u16(self.flags(export, exports));
        });
        // The block sizes are sent even if not requested, because they help any client.
        reply(out, option, rep::INFO, 14, |buf| {
            buf.put_u16(info::BLOCK_SIZE);
            buf.put_u32(export.blocks.minimum);
            buf.put_u32(export.blocks.preferred);
            buf.put_u32(export.blocks.payload_max());
        });
        for (info, text) in [(info::NAME, &export.name), (info::DESCRIPTION, &export.description)] {
            if request.wants(info) && !text.is_empty() {
                reply(out, option, rep::INFO, 2 + text.len(), |buf| {
                    buf.put_u16(info);
                    buf.put_slice(text.as_bytes());
                });
            }
        }
    }

    fn structured_reply(&mut self, data: &[u8], out: &mut Outbox) {
        if !data.is_empty() {
            return refuse_bad(out, opt::STRUCTURED_REPLY, BadOption::Invalid);
        }
        self.structured = true;
        ack(out, opt::STRUCTURED_REPLY);
    }

    fn meta_context(&mut self, option: u32, data: &[u8], exports: &dyn Exports, out: &mut Outbox) {
        let set = option == opt::SET_META_CONTEXT;
        if set {
            // SET replaces the previous selection even if it fails.
            self.selected = None;
        }
        if !self.structured {
            return refuse(out, option, rep::ERR_INVALID, "negotiate structured replies first");
        }
        let request = match MetaRequest::parse(data) {
            Ok(request) => request,
            Err(bad) => return refuse_bad(out, option, bad),
        };
        let export = match exports.find(request.name) {
            Ok(export) => export,
            Err(error) => return refuse_lookup(out, option, error),
        };
        if set {
            return self.select(export, &request.queries, out);
        }
        for name in MetaContext::list(&export, &request.queries) {
            reply_context(out, option, 0, &name);
        }
        ack(out, option);
    }

    /// Selects the contexts that `queries` name. Unknown and repeated names are ignored.
    fn select(&mut self, export: Export, queries: &[&str], out: &mut Outbox) {
        let mut found: Vec<(&str, MetaContext)> = Vec::new();
        for &name in queries {
            if found.iter().all(|(other, _)| *other != name) {
                found.extend(MetaContext::find(&export, name).map(|context| (name, context)));
            }
        }
        if found.len() > CONTEXTS_MAX {
            return refuse_bad(out, opt::SET_META_CONTEXT, BadOption::TooBig);
        }
        for (id, (name, _)) in (1..).zip(&found) {
            reply_context(out, opt::SET_META_CONTEXT, id, name);
        }
        self.selected = Some((export.name, found.iter().map(|(_, context)| *context).collect()));
        ack(out, opt::SET_META_CONTEXT);
    }

    fn finish(&mut self, export: Export) -> Negotiated {
        let selected = self.selected.take().filter(|(name, _)| *name == export.name);
        let contexts = selected.map(|(_, contexts)| contexts).unwrap_or_default();
        Negotiated { export, structured: self.structured, contexts }
    }
}

fn reply_context(out: &mut Outbox, option: u32, id: u32, name: &str) {
    reply(out, option, rep::META_CONTEXT, 4 + name.len(), |buf| {
        buf.put_u32(id);
        buf.put_slice(name.as_bytes());
    });
}

/// Handles LIST with one reply per export:
///
/// ```text
/// SERVER: u32 length of the name, name, description
/// ```
fn list(data: &[u8], exports: &dyn Exports, out: &mut Outbox) {
    if !data.is_empty() {
        return refuse_bad(out, opt::LIST, BadOption::Invalid);
    }
    let entries = exports.list();
    if entries.len() > LIST_EXPORTS_MAX {
        return refuse(out, opt::LIST, rep::ERR_TOO_BIG, "too many exports to list");
    }
    for entry in entries {
        let length = 4 + entry.name.len() + entry.description.len();
        reply(out, opt::LIST, rep::SERVER, length, |buf| {
            buf.put_u32(entry.name.len() as u32);
            buf.put_slice(entry.name.as_bytes());
            buf.put_slice(entry.description.as_bytes());
        });
    }
    ack(out, opt::LIST);
}

/// Queues an option reply:
///
/// ```text
/// u64 magic   0x3e889045565a9
/// u32 option  the option that is answered
/// u32 reply
/// u32 length  of the data that follows
/// ```
fn reply(
    out: &mut Outbox,
    option: u32,
    kind: u32,
    length: usize,
    data: impl FnOnce(&mut BytesMut),
) {
    out.put(20 + length, |buf| {
        buf.put_u64(OPTION_REPLY_MAGIC);
        buf.put_u32(option);
        buf.put_u32(kind);
        buf.put_u32(length as u32);
        data(buf);
    });
}

fn ack(out: &mut Outbox, option: u32) {
    reply(out, option, rep::ACK, 0, |_| {});
}

fn refuse(out: &mut Outbox, option: u32, kind: u32, text: &str) {
    reply(out, option, kind, text.len(), |buf| buf.put_slice(text.as_bytes()));
}

fn refuse_bad(out: &mut Outbox, option: u32, bad: BadOption) {
    match bad {
        BadOption::Invalid => refuse(out, option, rep::ERR_INVALID, "malformed option"),
        BadOption::TooBig => refuse(out, option, rep::ERR_TOO_BIG, "option exceeds a limit"),
    }
}

fn refuse_lookup(out: &mut Outbox, option: u32, error: LookupError) {
    let code = match error {
        LookupError::Unknown => rep::ERR_UNKNOWN,
        LookupError::Refused | LookupError::Ambiguous | LookupError::Fenced => rep::ERR_POLICY,
    };
    refuse(out, option, code, &error.to_string());
}
