//! Applies the commands for the tokens and certificates of the remote API.

use shoal_types::PeerId;

use crate::hex::TokenHash;
use crate::state::limits::{API_HOSTS_MAX, CERTIFICATE_BYTES_MAX, TOKENS_MAX};
use crate::state::{
    ApiEndpoint, ApiToken, Applied, CertificateRequest, ClusterState, Fault, Kind, Outcome,
    Rejection, Role, Severity, TokenScope, check_name, check_text,
};

impl ClusterState {
    pub(in crate::state) fn create_api_token(
        &mut self,
        name: &str,
        hash: TokenHash,
        role: Role,
        ttl_ms: u64,
        scope: Option<&TokenScope>,
        parent: Option<TokenHash>,
    ) -> Outcome {
        check_name(Kind::Token, name)?;
        scope.map_or(Ok(()), |scope| check_name(Kind::Token, &scope.prefix))?;
        let parent = parent.map(|hash| self.valid_api_token(hash)).transpose()?;
        let tokens = &self.api.tokens;
        if tokens.values().any(|token| token.name == name || token.hash == hash) {
            return Err(Rejection::Exists { what: Kind::Token, id: 0 });
        }
        if tokens.len() >= TOKENS_MAX {
            return Err(Rejection::Limit { what: Kind::Token, max: TOKENS_MAX as u64 });
        }
        let latest_ms = parent.map_or(u64::MAX, |parent| parent.expires_ms);
        let token = ApiToken {
            name: name.to_owned(),
            hash,
            role,
            created_ms: self.time_ms,
            expires_ms: self.time_ms.saturating_add(ttl_ms).min(latest_ms),
            scope: scope.cloned(),
            parent: parent.map(|parent| parent.name.clone()),
        };
        self.api.tokens.insert(name.to_owned(), token);
        let message = format!("API token {name} was created with the role {}", role.name());
        self.push_event(Severity::Info, "token_created", message, format!("token {name}"));
        Ok(Applied::Done)
    }

    fn valid_api_token(&self, hash: TokenHash) -> Result<&ApiToken, Rejection> {
        let is_valid = |token: &&ApiToken| token.hash == hash && token.expires_ms > self.time_ms;
        let found = self.api.tokens.values().find(is_valid);
        found.ok_or(Rejection::NotFound { what: Kind::Token, id: 0 })
    }

    pub(in crate::state) fn revoke_api_token(&mut self, name: &str) -> Outcome {
        let removed = self.api.remove_with_descendants(name);
        if removed.is_empty() {
            return Err(Rejection::NotFound { what: Kind::Token, id: 0 });
        }
        for token in removed {
            let message = if token == name {
                format!("API token {name} was revoked")
            } else {
                format!("API token {token} was revoked with token {name}")
            };
            self.push_event(Severity::Info, "token_revoked", message, format!("token {token}"));
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn set_api_endpoint(
        &mut self,
        peer: PeerId,
        request: Option<&CertificateRequest>,
    ) -> Outcome {
        self.peer(peer)?;
        let Some(request) = request else {
            self.api.endpoints.remove(&peer);
            return Ok(Applied::Done);
        };
        let CertificateRequest { addresses, hosts, public_key } = request;
        if addresses.len().max(hosts.len()) > API_HOSTS_MAX {
            return Err(Rejection::Invalid { what: Kind::Peer, fault: Fault::Address });
        }
        let mut texts = addresses.iter().chain(hosts).chain([public_key]);
        texts.try_for_each(|text| check_text(Kind::Peer, text))?;
        if self.api.endpoints.get(&peer).is_none_or(|known| known.request != *request) {
            let endpoint = ApiEndpoint { peer, request: request.clone(), certificate: None };
            self.api.endpoints.insert(peer, endpoint);
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn set_api_ca(&mut self, certificate: &str) -> Outcome {
        check_certificate(certificate)?;
        if self.api.ca.is_some() {
            return Err(Rejection::Exists { what: Kind::Cluster, id: 0 });
        }
        self.api.ca = Some(certificate.to_owned());
        Ok(Applied::Done)
    }

    pub(in crate::state) fn set_api_certificate(
        &mut self,
        peer: PeerId,
        request: &CertificateRequest,
        certificate: &str,
    ) -> Outcome {
        check_certificate(certificate)?;
        let endpoint = self.api.endpoints.get_mut(&peer).filter(|one| one.request == *request);
        let changed = Rejection::Invalid { what: Kind::Peer, fault: Fault::State };
        endpoint.ok_or(changed)?.certificate = Some(certificate.to_owned());
        Ok(Applied::Done)
    }
}

fn check_certificate(pem: &str) -> Result<(), Rejection> {
    if (1..=CERTIFICATE_BYTES_MAX).contains(&pem.len()) {
        return Ok(());
    }
    Err(Rejection::Invalid { what: Kind::Cluster, fault: Fault::Text })
}
