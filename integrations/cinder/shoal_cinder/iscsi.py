"""The Cinder volume driver for compute hosts that use iSCSI (docs/operating/openstack.md).

A volume has an export only while it is attached, and that export admits only the hosts of its
attachments. An administrator registers the hosts (docs/internals/drivers.md).
"""

import functools
import os

from cinder import coordination, exception, interface
from cinder.common import constants
from oslo_log import log
from oslo_utils import excutils

from shoal_cinder.base import CURRENT, BaseDriver, same_as
from shoal_cinder.client import ShoalError, path_of

LOG = log.getLogger(__name__)

TARGETS = 'iscsi/targets'
# A host without multipath uses the first path that works, so the best ones come first.
PATH_RANKS = {'optimized': 0, 'active': 1}


def host_of(connector, hosts):
    """Returns the name of the host that has the connector's initiator, or None."""
    initiator = ((connector or {}).get('initiator') or '').lower()
    return next((name for name, host in hosts.items() if initiator in host['initiators']), None)


def admitted_by(target):
    """Returns the names of the hosts that an export admits. None stands for no export."""
    return {one['name'] for one in target['hosts']} if target else set()


def connection_to(target, volume):
    """Returns the properties with which os-brick connects to an export."""
    paths = sorted(target['paths'], key=lambda path: PATH_RANKS.get(path['state'], len(PATH_RANKS)))
    portals = [path['portal'] for path in paths]
    return {
        'volume_id': volume.id,
        'discard': True,
        'target_discovered': False,
        'target_portal': portals[0],
        'target_iqn': target['target'],
        'target_lun': 0,
        'target_portals': portals,
        'target_iqns': [target['target']] * len(portals),
        'target_luns': [0] * len(portals),
    }


@interface.volumedriver
class ShoalISCSIDriver(BaseDriver):
    """Provides Shoal's volumes over iSCSI, with one path for each gateway."""

    PROTOCOL_STATS = {
        'storage_protocol': constants.ISCSI,
        'online_extend_support': True,
        # Each volume is a target of its own, so os-brick need not serialize its connections.
        'shared_targets': False,
    }

    def check_for_setup_error(self):
        super().check_for_setup_error()
        # This fails if the peers are too old to let a limited token use iSCSI.
        self._hosts()

    def validate_connector(self, connector):
        if not connector.get('initiator'):
            raise exception.InvalidConnectorException(missing='initiator')

    def _hosts(self):
        return {host['name']: host for host in self._api.call('GET', '/v1/hosts')}

    def _target(self, found):
        """Returns the export of a volume, or None."""
        path = path_of(TARGETS, found['name'])
        return self._api.call_unless_absent('GET', path, query={'current': 'true'})

    def _set_target(self, found, **change):
        path = path_of(TARGETS, found['name'], 'settings')
        return self._api.call('POST', path, change, same_as(found))

    def _registered_host(self, connector, hosts):
        """Returns the name of the connector's host."""
        name = host_of(connector, hosts)
        if name is None:
            prefix, initiator = self.configuration.shoal_prefix, connector['initiator']
            raise ShoalError('not_found', f'no host has the initiator {initiator}; register it: '
                             f'shoal host create {prefix}NAME --initiator {initiator}')
        return name

    def _credentials(self, host):
        """Returns the properties with which os-brick authenticates a host.

        Shoal never reveals a secret again, so the administrator keeps a copy for the driver.
        """
        if host['chap'] == 'none':
            return {}
        path = os.path.join(self.configuration.shoal_chap_dir, host['name'])
        try:
            with open(path, encoding='ascii') as file:
                secret, = file.read().split()
        except (OSError, ValueError) as error:
            why = getattr(error, 'strerror', None) or 'it must hold only the secret'
            raise ShoalError('conflict', f'host {host["name"]} requires CHAP, but its secret '
                             f'cannot be read from {path}: {why}') from None
        return {'auth_method': 'CHAP', 'auth_username': host['name'], 'auth_password': secret}

    def _host_finder(self, volume, connector, target, hosts):
        """Returns a function like `host_of`, for `connector` and those of a volume's attachments.

        An attachment keeps its initiator name after the host has got a new one. Such an attachment
        belongs to the host of another connector from the same machine, or else to the only
        admitted host that no connector accounts for.
        """
        recorded = [one.connector for one in self._attachments(volume) if one.connector]
        registered = [one for one in (*recorded, connector) if host_of(one, hosts)]
        by_machine = {one.get('host'): host_of(one, hosts) for one in registered}
        unclaimed = admitted_by(target) & hosts.keys()
        unclaimed -= {host_of(one, hosts) for one in registered}
        only_unclaimed = unclaimed.pop() if len(unclaimed) == 1 else None

        def find(one):
            if one in recorded and one not in registered:
                return by_machine.get(one.get('host'), only_unclaimed)
            return host_of(one, hosts)
        return find

    def _leftovers(self, volume, target, connector, hosts):
        """Returns the other hosts that an export still admits, although they do not use it.

        :raises ShoalError: if another host uses the volume, and may not share it with the new one.
        """
        lookup = self._host_finder(volume, connector, target, hosts)
        host = lookup(connector)
        attached = [lookup(one.connector) for one in self._attachments(volume)]
        # The new attachment has no connector yet. A second one without a known host may belong to
        # any admitted host: it is being attached too, or has an old initiator name.
        if volume.multiattach and attached.count(None) > 1:
            return []
        users = set(attached)
        users |= {session['host'] for path in target['paths'] for session in path['sessions']}
        others = admitted_by(target) - {host}
        if volume.multiattach:
            return sorted((others - users) & hosts.keys())
        for other in others & users:
            if not self._is_migrating(volume, other, host, lookup):
                raise ShoalError('busy', f'{target["volume"]} is in use on {other}')
        return sorted(others - users)

    @coordination.synchronized('shoal-{volume.id}')
    def initialize_connection(self, volume, connector):
        hosts = self._hosts()
        host = self._registered_host(connector, hosts)
        credentials = self._credentials(hosts[host])
        found = self._show(volume)
        before = self._target(found)
        leftovers = self._leftovers(volume, before, connector, hosts) if before else []
        try:
            target = self._admit(found, before, host, leftovers)
        except ShoalError:
            # The request may have taken effect, and Cinder does not end a connection that failed.
            with excutils.save_and_reraise_exception():
                if host not in admitted_by(before):
                    self._revoke(found, host)
        data = {**connection_to(target, volume), **credentials}
        return {'driver_volume_type': 'iscsi', 'data': data}

    def _admit(self, found, target, host, leftovers):
        """Gives a host access, and returns the export. `target` is the present one, or None."""
        if target is None:
            # The hosts of an earlier export cannot reach one that does not list them. The second
            # request is refused for a host that may still hold writes from an earlier attachment.
            body = {'volume': found['name'], 'hosts': [], 'reuse_name': True}
            self._api.call('POST', f'/v1/{TARGETS}', body, same_as(found))
        target = self._set_target(found, hosts=[host], remove_hosts=leftovers)
        if not any(path['state'] in PATH_RANKS for path in target['paths']):
            raise ShoalError('unavailable', f'no gateway serves {found["name"]}; see shoal status')
        return target

    @coordination.synchronized('shoal-{volume.id}')
    def terminate_connection(self, volume, connector, force=False, **kwargs):
        """Returns True if another attachment on the same host still uses the export.

        Otherwise the host can no longer write when this returns, even if it has not logged out.
        That is how an evacuation fences the old host.
        """
        path = path_of('volumes', self._name(volume))
        found = self._api.call_unless_absent('GET', path, query=CURRENT)
        if found is None:
            return False
        if not connector:
            self._disconnect_all(found, force=True)
            return False
        lookup = self._host_finder(volume, connector, self._target(found), self._hosts())
        host = lookup(connector)
        if host and self._has_other_user(volume, connector, lookup):
            return True
        self._revoke(found, host)
        return False

    def _sweep(self):
        hosts, admitted = self._hosts(), {}
        for name, host in hosts.items():
            for volume_name in host['volumes']:
                admitted.setdefault(volume_name, set()).add(name)

        def has_leftovers(volume):
            users = {host_of(one.connector, hosts) for one in volume.volume_attachment}
            return admitted.get(self._name(volume), set()) - users
        self._check_each(has_leftovers, functools.partial(self._remove_unused, hosts=hosts))

    @coordination.synchronized('shoal-{volume.id}')
    def _remove_unused(self, volume, earlier, hosts):
        """Removes the hosts without an attachment or a session, if the `earlier` sweep found them too.

        Cinder's own connections have no attachment, and get a session only after a moment.
        """
        connectors = [one.connector for one in self._attachments(volume)]
        if volume.status not in ('available', 'in-use') or not all(connectors):
            return set()
        found = self._show(volume)
        target = self._target(found)
        if target is None:
            return set()
        attached = [host_of(one, hosts) for one in connectors]
        unclaimed = (admitted_by(target) & hosts.keys()) - set(attached)
        logged_in = unclaimed & {one['host'] for path in target['paths'] for one in path['sessions']}
        # An attachment with a former initiator name belongs to one of the unclaimed hosts.
        machines = {one.get('host') for one in connectors if host_of(one, hosts) is None}
        if len(logged_in) < len(machines):
            return set()
        unused = unclaimed - logged_in
        for host in sorted(unused & earlier):
            LOG.info('Removing host %s from %s, which it no longer uses', host, found['name'])
            self._revoke(found, host)
        return unused

    def _revoke(self, found, host):
        """Ends the access of a host, and deletes the export if it admits no other."""
        admitted = admitted_by(self._target(found))
        if admitted <= {host}:
            self._disconnect_all(found, force=True)
        elif host in admitted:
            self._set_target(found, remove_hosts=[host])

    def _disconnect_all(self, found, force):
        target = self._target(found)
        if target is None:
            return
        path = path_of('volumes', found['name'], 'export')
        try:
            self._api.call_unless_absent('DELETE', path, query=same_as(found))
        except ShoalError as error:
            if error.reason != 'busy' or not force:
                raise
            LOG.warning('Disconnecting the hosts of %s by force: %s', found['name'], error)
            # Only the removal of a host waits until its last write has landed.
            self._set_target(found, remove_hosts=sorted(admitted_by(target)))
            self._api.call_unless_absent('DELETE', path, query={'force': 'true', **same_as(found)})
