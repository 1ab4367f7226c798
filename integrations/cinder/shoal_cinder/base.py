"""The part of the Cinder volume drivers that does not depend on how hosts reach a volume.

A driver keeps no state: a volume's name follows from its ID.
"""

import abc

from cinder import context as cinder_context
from cinder import exception, objects
from cinder.objects import fields
from cinder.volume import configuration, driver, volume_types, volume_utils
from oslo_config import cfg
from oslo_log import log
from oslo_utils import units

from shoal_cinder.client import Client, ShoalError, path_of

LOG = log.getLogger(__name__)

OPTIONS = [
    cfg.ListOpt('shoal_servers', default=[],
                help='Addresses of peers, as https://HOST:8440. They are tried in turn.'),
    cfg.StrOpt('shoal_token', secret=True, help='An API token with the role operator.'),
    cfg.StrOpt('shoal_token_file',
               help='A file with that token, which can be replaced without a restart.'),
    cfg.StrOpt('shoal_ca_file', help='A file with the output of "shoal cluster ca".'),
    cfg.StrOpt('shoal_prefix', default='volume-', regex=r'^[a-z0-9][a-z0-9._-]{0,26}$',
               help='The start of the names of the volumes. Never change it afterwards.'),
    cfg.StrOpt('shoal_policy', default='default',
               help='The policy of volumes whose type has no extra spec shoal:policy.'),
    cfg.StrOpt('shoal_chap_dir', default='/etc/cinder/shoal-chap',
               help='A directory with the CHAP secret of each iSCSI host, in a file of its name.'),
    cfg.DictOpt('shoal_peer_map', default={},
                help='HOST:PEER pairs, for the hosts whose peer has another name.'),
]
cfg.CONF.register_opts(OPTIONS, group=configuration.SHARED_CONF_GROUP)

EXTRA_SPECS = ('shoal:policy',)
CURRENT = {'usage': 'false', 'current': 'true'}
# The snapshots for the clone of a group expire if the service dies before it deletes them.
TEMPORARY_MS = 600_000


def same_as(found):
    """Returns the query that keeps a delayed request from a later object of the same name."""
    return {'if_id': found['id']}


def size_in_gib(found):
    """Returns the size of a volume, rounded up."""
    return -(-found['size'] // units.Gi)


class BaseDriver(driver.VolumeDriver):
    """Provides Cinder's volumes, snapshots and groups from a Shoal cluster."""

    VERSION = '4.0.0'
    SUPPORTS_ACTIVE_ACTIVE = True
    # The statistics for Cinder's scheduler that depend on the protocol.
    PROTOCOL_STATS = {}

    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self.configuration.append_config_values(OPTIONS)
        self._api = None
        # The hosts that the previous sweep has found without a use for a volume, by its ID.
        self._unused = {}

    @staticmethod
    def get_driver_options():
        return OPTIONS

    def do_setup(self, context):
        config = self.configuration
        token_option = 'shoal_token_file' if config.safe_get('shoal_token_file') else 'shoal_token'
        for name in ('shoal_servers', token_option):
            if not config.safe_get(name):
                raise exception.InvalidConfigurationValue(option=name, value='')
        self._api = Client(config.shoal_servers, self._read_token, config.shoal_ca_file)

    def _read_token(self):
        path = self.configuration.safe_get('shoal_token_file')
        if not path:
            return self.configuration.shoal_token
        with open(path, encoding='ascii') as file:
            return file.read().strip()

    def check_for_setup_error(self):
        self._api.call('GET', path_of('policies', self.configuration.shoal_policy))
        # This fails if the token is limited to another prefix.
        query = {'prefix': self.configuration.shoal_prefix, 'limit': 1, 'usage': 'false'}
        self._api.call('GET', '/v1/volumes', query=query)

    def _update_volume_stats(self):
        config = self.configuration
        policies = self._api.call('GET', '/v1/capacity')['policies']
        space = next((one for one in policies if one['name'] == config.shoal_policy), {})
        free, used = (space.get(key) or 0 for key in ('available', 'used'))
        self._stats = {
            'volume_backend_name': config.safe_get('volume_backend_name') or 'shoal',
            'vendor_name': 'Shoal',
            'driver_version': self.VERSION,
            'total_capacity_gb': round((free + used) / units.Gi, 2),
            'free_capacity_gb': round(free / units.Gi, 2),
            'provisioned_capacity_gb': round(space.get('provisioned', 0) / units.Gi, 2),
            'reserved_percentage': config.safe_get('reserved_percentage'),
            'max_over_subscription_ratio': config.safe_get('max_over_subscription_ratio'),
            'thin_provisioning_support': True,
            'thick_provisioning_support': False,
            'sparse_copy_volume': True,
            'multiattach': True,
            'consistent_group_snapshot_enabled': True,
            **self.PROTOCOL_STATS,
        }
        # Cinder calls this method periodically, and offers a driver no other timer.
        try:
            self._sweep()
        except ShoalError as error:
            LOG.warning('Failed to remove the hosts that no longer use their volumes: %s', error)

    # Volumes.

    def _name(self, volume):
        """A migrated volume keeps its name on the back end, which `name_id` records."""
        return self.configuration.shoal_prefix + volume.name_id

    def _policy(self, extra_specs):
        for key in extra_specs:
            if key.startswith('shoal:') and key not in EXTRA_SPECS:
                raise exception.InvalidVolumeType(reason=f'unknown extra spec {key}')
        return extra_specs.get('shoal:policy', self.configuration.shoal_policy)

    def _settings(self, volume):
        type_id = volume.volume_type_id
        specs = volume_types.get_volume_type_extra_specs(type_id) if type_id else {}
        return {
            'size': volume.size * units.Gi,
            'policy': self._policy(specs),
            'shared': bool(volume.multiattach),
            'labels': {'cinder.project': volume.project_id or ''},
            'if_absent': True,
        }

    def _show(self, volume):
        return self._api.call('GET', path_of('volumes', self._name(volume)), query=CURRENT)

    def create_volume(self, volume):
        body = {'name': self._name(volume), **self._settings(volume)}
        self._api.call('POST', '/v1/volumes', body)

    def _clone(self, volume, collection, source):
        """Cinder records the requested size, and does not extend the clone afterwards."""
        body = {'names': [self._name(volume)], **self._settings(volume)}
        self._api.call('POST', path_of(collection, source, 'clones'), body)

    def create_cloned_volume(self, volume, src_vref):
        self._clone(volume, 'volumes', self._name(src_vref))

    def create_volume_from_snapshot(self, volume, snapshot):
        self._clone(volume, 'snapshots', self._snapshot_name(snapshot))

    def extend_volume(self, volume, new_size):
        path = path_of('volumes', self._name(volume), 'resize')
        self._api.call('POST', path, {'size': new_size * units.Gi}, same_as(self._show(volume)))

    def delete_volume(self, volume):
        name = self._name(volume)
        path = path_of('volumes', name)
        found = self._api.call_unless_absent('GET', path, query=CURRENT)
        if found is None:
            return
        try:
            # A connection whose reply was lost leaves access that Cinder does not know.
            self._disconnect_all(found, force=False)
            self._api.call_unless_absent('DELETE', path, query=same_as(found))
        except ShoalError as error:
            if error.reason not in ('busy', 'refused'):
                raise
            LOG.warning('Cannot delete %s: %s', name, error)
            raise exception.VolumeIsBusy(volume_name=name) from error

    def retype(self, context, volume, new_type, diff, host):
        """Returns False if Cinder has to copy the volume instead."""
        if host['host'].split('#')[0] != volume.host.split('#')[0]:
            return False
        policy = self._policy(new_type['extra_specs'])
        found = self._show(volume)
        if policy == found['policy']:
            return True
        try:
            path = path_of('volumes', self._name(volume), 'policy')
            self._api.call('POST', path, {'policy': policy}, same_as(found))
        except ShoalError as error:
            if error.reason not in ('bad_request', 'conflict', 'denied', 'refused'):
                raise
            LOG.info('Cannot change the policy of %s in place: %s', volume.id, error)
            return False
        return True

    # The adoption of existing volumes.

    def _find_existing(self, volume, reference):
        """A volume that was renamed already is that of an earlier attempt."""
        if not reference.get('source-name'):
            raise exception.ManageExistingInvalidReference(
                existing_ref=reference, reason='the reference needs a source-name')
        prefix = self.configuration.shoal_prefix
        if not reference['source-name'].startswith(prefix):
            raise exception.ManageExistingInvalidReference(
                existing_ref=reference,
                reason=f'first give it a name that begins with {prefix} (shoal volume rename)')
        for name in (self._name(volume), reference['source-name']):
            found = self._api.call_unless_absent('GET', path_of('volumes', name), query=CURRENT)
            if found:
                return found
        raise exception.ManageExistingInvalidReference(
            existing_ref=reference, reason='there is no such volume')

    def _owners(self, volumes):
        """Returns the IDs of Cinder's volumes by their names on the back end."""
        return {self._name(one): one.id for one in volumes}

    @staticmethod
    def _obstacle(found, owners):
        """Returns why Cinder cannot adopt a volume, or None."""
        if found['name'] in owners:
            return 'Cinder manages it already'
        if found['attachments'] or found['exports']:
            return 'it is attached or exported'
        # Docker and Podman find a volume by this label, whatever its name, and prune it.
        if 'docker.name' in found['labels']:
            return ('it belongs to a container engine; first: '
                    f'shoal volume label {found["name"]} --remove docker.name')
        return None

    def manage_existing_get_size(self, volume, existing_ref):
        return size_in_gib(self._find_existing(volume, existing_ref))

    def manage_existing(self, volume, existing_ref):
        """The renaming comes last, so that a failure leaves the volume under its old name."""
        found = self._find_existing(volume, existing_ref)
        name, settings = self._name(volume), self._settings(volume)
        if found['name'] == name:
            return
        # Another back end may use the same cluster and prefix.
        everything = objects.VolumeList.get_all(cinder_context.get_admin_context())
        obstacle = self._obstacle(found, self._owners(everything))
        if obstacle:
            raise exception.ManageExistingInvalidReference(
                existing_ref=existing_ref, reason=obstacle)
        if found['policy'] != settings['policy']:
            raise exception.ManageExistingVolumeTypeMismatch(
                reason=f'the volume has the policy {found["policy"]}, '
                       f'and the type has {settings["policy"]}')
        if found['size'] % units.Gi:
            self._change(found, 'resize', {'size': size_in_gib(found) * units.Gi})
        self._change(found, 'labels', {'labels': settings['labels']})
        try:
            self._change(found, 'rename', {'name': name})
        except ShoalError as error:
            # The client repeats a request whose reply was lost.
            if error.reason != 'not_found' or self._show(volume)['id'] != found['id']:
                raise

    def unmanage(self, volume):
        """The volume keeps its name, under which it can be adopted again."""
        path = path_of('volumes', self._name(volume))
        found = self._api.call_unless_absent('GET', path, query=CURRENT)
        if found:
            self._change(found, 'labels', {'labels': {'cinder.project': None}})

    def _change(self, found, action, body):
        self._api.call('POST', path_of('volumes', found['name'], action), body, same_as(found))

    def get_manageable_volumes(self, cinder_volumes, marker, limit, offset, sort_keys, sort_dirs):
        query = {'prefix': self.configuration.shoal_prefix, 'active': 'true', **CURRENT}
        owners, entries = self._owners(cinder_volumes), []
        for found in self._api.call('GET', '/v1/volumes', query=query):
            obstacle = self._obstacle(found, owners)
            entries.append({
                'reference': {'source-name': found['name']},
                'size': size_in_gib(found),
                'safe_to_manage': obstacle is None,
                'reason_not_safe': obstacle,
                'cinder_id': owners.get(found['name']),
                'extra_info': f'policy {found["policy"]}',
            })
        return volume_utils.paginate_entries_list(
            entries, marker, limit, offset, sort_keys, sort_dirs)

    # Snapshots.

    def _snapshot_name(self, snapshot):
        return f'{self._name(snapshot.volume)}@snapshot-{snapshot.id}'

    def _take_snapshots(self, names, keep_ms=None):
        body = {'snapshots': names, 'keep_ms': keep_ms, 'if_absent': True}
        self._api.call('POST', '/v1/snapshots', body)

    def _delete_snapshot(self, name):
        found = self._api.call_unless_absent('GET', path_of('snapshots', name), query=CURRENT)
        if found is None:
            return
        try:
            body = {'snapshots': [name]}
            self._api.call_unless_absent('POST', '/v1/snapshots/delete', body, same_as(found))
        except ShoalError as error:
            if error.reason not in ('busy', 'refused'):
                raise
            LOG.warning('Cannot delete %s: %s', name, error)
            raise exception.SnapshotIsBusy(snapshot_name=name) from error

    def create_snapshot(self, snapshot):
        self._take_snapshots([self._snapshot_name(snapshot)])

    def delete_snapshot(self, snapshot):
        self._delete_snapshot(self._snapshot_name(snapshot))

    def snapshot_revert_use_temp_snapshot(self):
        """A rollback is atomic, so it needs no safety copy."""
        return False

    def revert_to_snapshot(self, context, volume, snapshot):
        name = self._snapshot_name(snapshot)
        found = self._api.call('GET', path_of('snapshots', name), query=CURRENT)
        # Access that Cinder does not know would block the rollback.
        self._disconnect_all(self._show(volume), force=False)
        # Cinder would neither list nor delete a further snapshot.
        body = {'undo': False}
        self._api.call('POST', path_of('snapshots', name, 'rollback'), body, same_as(found))

    # Groups. Shoal can snapshot any volumes at one instant, so it needs no record of a group.

    def create_group(self, context, group):
        return {'status': fields.GroupStatus.AVAILABLE}

    def update_group(self, context, group, add_volumes=None, remove_volumes=None):
        return None, None, None

    def delete_group(self, context, group, volumes):
        for volume in volumes:
            self.delete_volume(volume)
        return None, None

    def create_group_snapshot(self, context, group_snapshot, snapshots):
        if snapshots:
            self._take_snapshots([self._snapshot_name(one) for one in snapshots])
        return None, None

    def delete_group_snapshot(self, context, group_snapshot, snapshots):
        for snapshot in snapshots:
            self.delete_snapshot(snapshot)
        return None, None

    def create_group_from_src(self, context, group, volumes, group_snapshot=None,
                              snapshots=None, source_group=None, source_vols=None):
        """Cinder passes the sources in the order of `volumes`."""
        sources = [self._snapshot_name(one) for one in snapshots or []]
        temporary = [f'{self._name(one)}@group-{group.id}' for one in source_vols or []]
        if temporary:
            self._take_snapshots(temporary, TEMPORARY_MS)
        try:
            for volume, source in zip(volumes, sources or temporary):
                self._clone(volume, 'snapshots', source)
        finally:
            for name in temporary:
                self._delete_snapshot(name)
        return None, None

    # Connections.

    def ensure_export(self, context, volume):
        """The peers restore their attachments and exports by themselves."""

    def create_export(self, context, volume, connector):
        """`initialize_connection` does everything."""

    def remove_export(self, context, volume):
        """`terminate_connection` has done everything."""

    @abc.abstractmethod
    def _disconnect_all(self, found, force):
        """Ends the access of all hosts to a volume.

        :raises ShoalError: with the reason `busy` if a host uses it, unless `force` is set.
        """

    @abc.abstractmethod
    def _sweep(self):
        """Ends the access that a detach has left behind, such as one of two simultaneous ones."""

    def _check_each(self, has_leftovers, check):
        """Calls `check` for each volume of this back end that `has_leftovers`.

        It gets the hosts that its previous call has found unused, and returns those that are now.
        """
        owner = {'cluster_name': self.cluster_name} if self.cluster_name else {'host': self.host}
        volumes = objects.VolumeList.get_all(cinder_context.get_admin_context(), filters=owner)
        earlier, self._unused = self._unused, {}
        for volume in filter(has_leftovers, volumes):
            try:
                self._unused[volume.id] = check(volume, earlier.get(volume.id, set()))
            except ShoalError as error:
                LOG.warning('Failed to check the hosts of %s: %s', self._name(volume), error)

    @staticmethod
    def _attachments(volume):
        """The volume object may be older than the lock that the caller holds."""
        context = cinder_context.get_admin_context()
        records = objects.VolumeAttachmentList.get_all_by_volume_id(context, volume.id)
        return [one for one in records if one.attach_status != fields.VolumeAttachStatus.DETACHED]

    def _is_migrating(self, volume, source, target, host_of):
        """Whether one instance has an attachment on `source`, and another that is for `target`.

        `host_of` returns the host of a connector, or None for an attachment that has none yet.
        """
        def instances_on(*names):
            return {one.instance_uuid for one in records
                    if one.instance_uuid and host_of(one.connector) in names}
        records = self._attachments(volume)
        return bool(instances_on(source) & instances_on(target, None))

    def _has_other_user(self, volume, connector, host_of):
        """Whether the connector's host has another attachment of the volume than this one."""
        users = [one.connector for one in self._attachments(volume)
                 if host_of(one.connector) == host_of(connector)]
        # Cinder's own connections, as for the copy of an image, have no record.
        return len(users) > (1 if connector in users else 0)
