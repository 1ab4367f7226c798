//! The login phase (RFC 7143, 6.3 and 11.12): it identifies and authenticates the initiator, and
//! negotiates the parameters of its session.

use std::net::IpAddr;

use crate::chap::Challenge;
use crate::outbox::Outbox;
use crate::parameters::{Parameters, find, parse, put};
use crate::pdu::{CONTINUE, Header, LOGIN_SEGMENT_BYTES, SEGMENT_BYTES, opcode};
use crate::{Credentials, Directory, Fault, Lookup};

const TRANSIT: u8 = 0x80;
const SECURITY: u8 = 0;
const OPERATIONAL: u8 = 1;
const FULL_FEATURE: u8 = 3;
const NAME_BYTES_MAX: usize = 223;
/// The most PDUs of one login, which bounds its text and its answers.
const PDUS_MAX: u32 = 16;

/// Why a login is rejected, with its status class and detail (RFC 7143, 11.13.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Refusal {
    #[error("the login is malformed")]
    Malformed = 0x0200,
    #[error("CHAP authentication failed")]
    Authentication = 0x0201,
    #[error("the initiator has no access")]
    Authorization = 0x0202,
    #[error("the target does not exist")]
    NotFound = 0x0203,
    #[error("the version of iSCSI is not supported")]
    Version = 0x0205,
    #[error("the name of the initiator or of the target is missing")]
    MissingName = 0x0207,
    #[error("a session cannot have a second connection")]
    NoSession = 0x020a,
}

/// The identity of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The name of the initiator, in lower case and of at most 223 bytes.
    pub initiator: String,
    /// The initiator's session ID.
    pub isid: [u8; 6],
    /// The name of the target in lower case, or `None` for discovery.
    pub target: Option<String>,
    /// The credentials against which the login was checked.
    pub credentials: Option<Credentials>,
}

enum Authentication {
    /// No method has been chosen. The login may continue only if none is required.
    Open,
    AwaitingAlgorithm,
    Challenged(Challenge),
    Done,
}

/// The last response of a login, which waits until the session is admitted.
pub struct LastResponse {
    pub header: Header,
    pub text: Vec<u8>,
}

pub struct Negotiation {
    source: IpAddr,
    random: [u8; 33],
    /// The name of the initiator, even if it is refused.
    pub claimed_name: Option<String>,
    pub login: Option<Login>,
    pub parameters: Parameters,
    authentication: Authentication,
    stage: u8,
    has_declared: bool,
    /// The text of the PDUs that are being continued.
    text: Vec<u8>,
    pdus: u32,
}

impl Negotiation {
    pub fn new(source: IpAddr, random: [u8; 33]) -> Self {
        Self {
            source,
            random,
            claimed_name: None,
            login: None,
            parameters: Parameters::default(),
            authentication: Authentication::Open,
            stage: SECURITY,
            has_declared: false,
            text: Vec::new(),
            pdus: 0,
        }
    }

    /// Handles a PDU. Queues its response, unless that is the last one.
    pub fn on_pdu(
        &mut self,
        request: &Header,
        data: &[u8],
        directory: &dyn Directory,
        outbox: &mut Outbox,
    ) -> Result<Option<LastResponse>, Fault> {
        self.pdus += 1;
        if request.opcode() != opcode::LOGIN || self.pdus > PDUS_MAX {
            return Err(Fault::Protocol("a PDU that does not belong to a login"));
        }
        if self.pdus == 1 {
            outbox.begin(request.word(24), request.word(28));
        }
        let mut header = Header::new(opcode::LOGIN_RESPONSE, 0, request.tag());
        header.0[8..14].copy_from_slice(&request.0[8..14]);
        let mut text = Vec::new();
        match self.negotiate(request, data, directory, &mut text) {
            Ok(flags) => header.0[1] = flags,
            Err(fault) => {
                if let Fault::Refused(refusal) = fault {
                    outbox.push_status(header.with(36, (refusal as u32) << 16), &[]);
                }
                return Err(fault);
            }
        }
        if self.stage == FULL_FEATURE {
            return Ok(Some(LastResponse { header, text }));
        }
        outbox.push_status(header, &[text.into()]);
        Ok(None)
    }

    /// Handles one login request, appends the answers to `reply`, and returns the flags of the
    /// response.
    fn negotiate(
        &mut self,
        request: &Header,
        data: &[u8],
        directory: &dyn Directory,
        reply: &mut Vec<u8>,
    ) -> Result<u8, Fault> {
        let current = request.0[1] >> 2 & 3;
        let next = request.0[1] & 3;
        let is_next_valid = next > current && matches!(next, OPERATIONAL | FULL_FEATURE);
        let is_current_valid = (self.stage..=OPERATIONAL).contains(&current);
        self.text.extend_from_slice(data);
        let is_too_long = self.text.len() > 2 * LOGIN_SEGMENT_BYTES;
        if !is_current_valid || (request.has(TRANSIT) && !is_next_valid) || is_too_long {
            return Err(Refusal::Malformed.into());
        }
        if request.has(CONTINUE) {
            return Ok(current << 2);
        }
        let text = std::mem::take(&mut self.text);
        let pairs = parse(&text).ok_or(Refusal::Malformed)?;
        if self.login.is_none() {
            self.login = Some(self.identify(request, &pairs, directory, reply)?);
        }
        self.stage = current;
        let is_authenticated = self.authenticate(&pairs, reply).ok_or(Refusal::Authentication)?;
        for (key, value) in pairs.iter().filter(|(key, _)| !is_identity_or_security(key)) {
            self.parameters.negotiate(key, value).inspect(|answer| put(reply, key, answer));
        }
        if current == OPERATIONAL && !std::mem::replace(&mut self.has_declared, true) {
            put(reply, "MaxRecvDataSegmentLength", SEGMENT_BYTES);
        }
        if reply.len() > LOGIN_SEGMENT_BYTES {
            return Err(Refusal::Malformed.into());
        }
        if !(request.has(TRANSIT) && is_authenticated) {
            return Ok(current << 2);
        }
        self.stage = next;
        Ok(TRANSIT | current << 2 | next)
    }

    fn identify(
        &mut self,
        request: &Header,
        pairs: &[(&str, &str)],
        directory: &dyn Directory,
        reply: &mut Vec<u8>,
    ) -> Result<Login, Fault> {
        if request.0[3] != 0 {
            return Err(Refusal::Version.into());
        }
        if request.bytes(14) != [0, 0] {
            return Err(Refusal::NoSession.into());
        }
        let name = |key| {
            let name = find(pairs, key).filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()));
            name.map(str::to_ascii_lowercase).ok_or(Refusal::MissingName)
        };
        let is_discovery = find(pairs, "SessionType") == Some("Discovery");
        let initiator = name("InitiatorName")?;
        let target = if is_discovery { None } else { Some(name("TargetName")?) };
        self.claimed_name = Some(initiator.clone());
        match directory.look_up(&initiator, self.source, target.as_deref()) {
            Lookup::Granted { credentials, tag } => {
                if !is_discovery {
                    put(reply, "TargetPortalGroupTag", tag);
                }
                Ok(Login { initiator, isid: request.bytes(8), target, credentials })
            }
            Lookup::Denied => Err(Refusal::Authorization.into()),
            Lookup::NotFound => Err(Refusal::NotFound.into()),
            Lookup::NotReady => Err(Fault::NotReady),
        }
    }

    /// Returns whether the login may leave the security stage, or `None` if authentication has failed.
    /// Where discovery needs no credentials, they are still checked if the initiator offers them.
    fn authenticate(&mut self, pairs: &[(&str, &str)], reply: &mut Vec<u8>) -> Option<bool> {
        let Login { credentials, target, .. } = self.login.as_ref().expect("identified first");
        let is_required =
            credentials.as_ref().is_some_and(|one| one.guards_discovery || target.is_some());
        match (&self.authentication, find(pairs, "AuthMethod")) {
            (Authentication::Done, _) => {}
            (Authentication::Open, None) if !is_required => return Some(true),
            _ if self.stage != SECURITY => return None,
            (Authentication::Open, methods) => {
                let offers =
                    |method| methods.is_some_and(|all| all.split(',').any(|m| m == method));
                let (method, next) = if credentials.is_some() && offers("CHAP") {
                    ("CHAP", Authentication::AwaitingAlgorithm)
                } else if !is_required && offers("None") {
                    ("None", Authentication::Done)
                } else {
                    return None;
                };
                put(reply, "AuthMethod", method);
                self.authentication = next;
            }
            (Authentication::AwaitingAlgorithm, _) => {
                let challenge = Challenge::send(find(pairs, "CHAP_A")?, &self.random, reply)?;
                self.authentication = Authentication::Challenged(challenge);
            }
            (Authentication::Challenged(challenge), _) => {
                challenge.verify(credentials.as_ref()?, pairs, reply)?;
                self.authentication = Authentication::Done;
            }
        }
        Some(matches!(self.authentication, Authentication::Done))
    }
}

fn is_identity_or_security(key: &str) -> bool {
    key.starts_with("CHAP_")
        || matches!(
            key,
            "InitiatorName" | "InitiatorAlias" | "TargetName" | "SessionType" | "AuthMethod"
        )
}
