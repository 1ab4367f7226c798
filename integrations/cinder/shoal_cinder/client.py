"""The client of Shoal's REST API (docs/operating/automation.md#the-api-for-drivers).

Every request that the driver sends can be repeated, so the client passes one to the next
peer whenever the outcome is unknown.
"""

from urllib import parse

import requests
from cinder import exception

CONNECT_TIMEOUT_S = 10
# A release can wait for a peer and then for a fence, 30 s each.
REPLY_TIMEOUT_S = 90


class ShoalError(exception.VolumeBackendAPIException):
    """An error of the API. `reason` is its stable code, such as `not_found`."""

    def __init__(self, reason, text):
        super().__init__(data=text)
        self.reason = reason


def path_of(collection, name, action=None):
    """Returns a path such as `/v1/volumes/NAME/resize`."""
    parts = ['/v1', collection, parse.quote(name, safe=''), action]
    return '/'.join(part for part in parts if part)


class Client:
    """Calls the first of several peers that responds."""

    def __init__(self, servers, read_token, ca_file):
        """Each request calls `read_token`, and reads `ca_file` again."""
        self._servers = [server.rstrip('/') for server in servers]
        self._read_token = read_token
        self._verify = ca_file or True
        self._first = 0

    def call(self, method, path, body=None, query=None, peer=None):
        """Returns the parsed reply. `peer` names the peer that is to run the request.

        :raises ShoalError: with the reason `unreachable` if no peer responded.
        """
        headers = {'Authorization': f'Bearer {self._read_token()}'}
        if peer:
            headers['Shoal-Peer'] = peer
        first, count = self._first, len(self._servers)
        for index in ((first + attempt) % count for attempt in range(count)):
            try:
                reply = self._send(method, self._servers[index] + path, body, query, headers)
            except ShoalError as error:
                if error.reason not in ('unreachable', 'unavailable', 'not_leader'):
                    raise
                last = error
            else:
                self._first = index
                return reply
        raise last

    def call_unless_absent(self, *args, **kwargs):
        """Like `call`, but returns None if the object does not exist."""
        try:
            return self.call(*args, **kwargs)
        except ShoalError as error:
            if error.reason == 'not_found':
                return None
            raise

    def _send(self, method, url, body, query, headers):
        try:
            response = requests.request(
                method, url, json=body, params=query, headers=headers, verify=self._verify,
                timeout=(CONNECT_TIMEOUT_S, REPLY_TIMEOUT_S))
            reply = response.json()
        except (requests.RequestException, ValueError) as error:
            raise ShoalError('unreachable', f'no valid reply from {url}: {error}') from error
        if response.ok:
            return reply
        # A route that an older peer lacks must not pass for an absent volume.
        is_unknown_route = (reply.get('data') or {}).get('unknown_route')
        reason = 'unsupported' if is_unknown_route else reply.get('code', 'internal')
        parts = (reply.get(key) for key in ('message', 'why', 'hint'))
        raise ShoalError(reason, '; '.join(part for part in parts if part))
