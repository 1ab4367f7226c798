"""The Cinder volume driver for compute hosts that are peers (docs/operating/openstack.md).

A connection attaches the volume on the peer of the connector's host, where Nova and os-brick then
use it as a local block device.
"""

import functools
import time

from cinder import coordination, exception, interface
from oslo_log import log

from shoal_cinder.base import CURRENT, BaseDriver, same_as
from shoal_cinder.client import ShoalError, path_of

LOG = log.getLogger(__name__)

# A device can stay open for a moment after its user has gone.
RELEASE_ATTEMPTS = 10
RELEASE_PAUSE_S = 0.5


@interface.volumedriver
class ShoalDriver(BaseDriver):
    """Provides Shoal's volumes as local block devices."""

    # Nova does not tell a guest that a local disk has grown.
    PROTOCOL_STATS = {'storage_protocol': 'shoal', 'online_extend_support': False}

    def validate_connector(self, connector):
        if not connector.get('host'):
            raise exception.InvalidConnectorException(missing='host')

    def _peers(self):
        return {peer['name']: peer for peer in self._api.call('GET', '/v1/peers')}

    def _peer_of(self, connector, peers):
        """Returns the name of the connector's peer, or None if it has no host."""
        host = (connector or {}).get('host')
        if not host:
            return None
        if host in self.configuration.shoal_peer_map:
            return self.configuration.shoal_peer_map[host]
        return host.lower() if host.lower() in peers else host.lower().split('.')[0]

    @coordination.synchronized('shoal-{volume.id}')
    def initialize_connection(self, volume, connector):
        name, peers = self._name(volume), self._peers()
        peer = self._peer_of(connector, peers)
        if peer not in peers:
            raise ShoalError('not_found', f'host {connector["host"]} is not a peer; join it with '
                             '"shoal cluster join --client", or add it to shoal_peer_map')
        found = self._show(volume)
        if found['shared'] != bool(volume.multiattach):
            # A retype has changed the flag.
            body = {'shared': bool(volume.multiattach)}
            self._api.call('POST', path_of('volumes', name, 'settings'), body, same_as(found))
        peer_of = functools.partial(self._peer_of, peers=peers)
        request = {'volume': name, 'no_probe': True}
        for holder in (one['peer'] for one in found['attachments'] if one['peer'] != peer):
            if volume.multiattach or not self._is_migrating(volume, holder, peer, peer_of):
                continue
            if peers[holder]['state'] == 'down':
                # This is an evacuation.
                self._release(found, holder, force=True)
            else:
                request['handover_from'] = holder
        device = self._api.call('POST', '/v1/devices', request, same_as(found), peer=peer)
        data = {'device_path': device['device'], 'discard': True}
        return {'driver_volume_type': 'local', 'data': data}

    @coordination.synchronized('shoal-{volume.id}')
    def terminate_connection(self, volume, connector, force=False, **kwargs):
        """Returns True if another attachment still uses the device."""
        path = path_of('volumes', self._name(volume))
        found = self._api.call_unless_absent('GET', path, query=CURRENT)
        if found is None:
            return False
        if not connector:
            self._disconnect_all(found, force=True)
            return False
        peer_of = functools.partial(self._peer_of, peers=self._peers())
        if self._has_other_user(volume, connector, peer_of):
            return True
        self._release(found, peer_of(connector), force)
        return False

    def _sweep(self):
        peer_of = functools.partial(self._peer_of, peers=self._peers())
        query = {'prefix': self.configuration.shoal_prefix, 'usage': 'false'}
        held = {found['name']: {one['peer'] for one in found['attachments']}
                for found in self._api.call('GET', '/v1/volumes', query=query)}

        def has_leftovers(volume):
            users = {peer_of(one.connector) for one in volume.volume_attachment}
            return held.get(self._name(volume), set()) - users
        self._check_each(has_leftovers, functools.partial(self._release_unused, peer_of=peer_of))

    @coordination.synchronized('shoal-{volume.id}')
    def _release_unused(self, volume, earlier, peer_of):
        """Releases the peers without an attachment, if the `earlier` sweep found them too.

        Cinder's own connections have no attachment, but they keep the device open, which prevents this.
        """
        connectors = [one.connector for one in self._attachments(volume)]
        if volume.status not in ('available', 'in-use') or not all(connectors):
            return set()
        found, peers = self._show(volume), self._peers()
        # A release fences a peer that is down, which cannot tell whether it has the device open.
        unused = {one['peer'] for one in found['attachments'] if peers[one['peer']]['state'] != 'down'}
        unused -= {peer_of(one) for one in connectors}
        for peer in sorted(unused & earlier):
            LOG.info('Releasing %s on %s, which no longer uses it', found['name'], peer)
            path = path_of('volumes', found['name'], 'release')
            self._api.call_unless_absent('POST', path, {'peer': peer, 'force': False}, same_as(found))
        return unused

    def _disconnect_all(self, found, force):
        for attachment in found['attachments']:
            self._release(found, attachment['peer'], force)

    def _release(self, found, peer, force):
        path = path_of('volumes', found['name'], 'release')
        for attempts_left in reversed(range(RELEASE_ATTEMPTS)):
            body = {'peer': peer, 'force': force and attempts_left == 0}
            try:
                self._api.call_unless_absent('POST', path, body, same_as(found))
                return
            except ShoalError as error:
                if error.reason != 'busy' or attempts_left == 0:
                    raise
            time.sleep(RELEASE_PAUSE_S)
