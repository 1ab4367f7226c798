"""Drives the iSCSI driver through Cinder's real volume manager. QEMU's initiator stands for that of
the hosts' kernels. test/e2e/platforms/cinder-iscsi.long.test.ts runs it against a real cluster.
"""

import os
import subprocess
import unittest
import uuid
from unittest import mock

# This import comes first, because it registers Cinder's objects.
from harness import (CTX, GIB, MANAGER, attach, create, detach, record_of, reserve, revert, run_tests,
                     shoal, take_snapshot)

from cinder import exception
from shoal_cinder.client import ShoalError

Refusal = exception.VolumeBackendAPIException


def connector_of(host):
    """Initiator names do not depend on case, and Shoal stores them in lower case."""
    return {'host': host, 'initiator': f'iqn.2026-01.test:{host.upper()}'}


def admitted(volume):
    """Returns the hosts that the cluster admits to a volume."""
    name = f'volume-{volume.id}'
    return [one['name'].removeprefix('volume-') for one in shoal('host', 'list') if name in one['volumes']]


class Disk:
    """A volume that Cinder has connected to a host."""

    def __init__(self, volume, host, instance=None):
        self.volume, self.host = volume, host
        self.row, self.info = attach(volume, connector_of(host), instance)

    def command(self, host=None, portal=None):
        """Returns a command that logs in, and then runs the commands of qemu-io."""
        options = {'driver': 'iscsi', 'transport': 'tcp', 'lun': self.info['target_lun'],
                   'portal': portal or self.info['target_portal'], 'target': self.info['target_iqn'],
                   'initiator-name': connector_of(host or self.host)['initiator']}
        if self.info.get('auth_method') == 'CHAP':
            options |= {'user': self.info['auth_username'], 'password-secret': 'chap'}
        secret = f'secret,id=chap,data={self.info.get("auth_password", "none")}'
        return ['qemu-io', '--object', secret, '--image-opts',
                ','.join(f'{key}={value}' for key, value in options.items())]

    def can(self, request, **path):
        ran = subprocess.run([*self.command(**path), '-c', request], capture_output=True, check=False)
        return ran.returncode == 0

    def stay_logged_in(self):
        """Returns a process that keeps a session open."""
        process = subprocess.Popen(self.command(), stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert process.stdout.read(8) == b'qemu-io>'
        return process

    def close(self):
        detach(self.volume, self.row)


class Scenario(unittest.TestCase):
    def test_each_host_reaches_only_its_own_volumes(self):
        first, second = Disk(create(), 'c1'), Disk(create(), 'c2')
        self.assertEqual((first.info['driver_volume_type'], len(first.info['target_portals'])), ('iscsi', 3))
        self.assertTrue(first.can('write -P 1 0 64k'))
        for portal in first.info['target_portals']:
            self.assertTrue(first.can('read -P 1 0 64k', portal=portal))
            self.assertFalse(first.can('read 0 4k', portal=portal, host='c2'))
        self.assertFalse(second.can('read 0 4k', host='c1'))
        for disk in (first, second):
            disk.close()
            self.assertFalse(disk.can('read 0 4k'))
            self.assertEqual(record_of(disk.volume)['exports'], [])

    def test_extend_while_attached_then_revert_and_delete(self):
        self.assertTrue(MANAGER.driver.get_volume_stats(refresh=True)['online_extend_support'])
        volume = create()
        disk = Disk(volume, 'c1')
        self.assertTrue(disk.can('write -P 2 0 64k'))
        snapshot = take_snapshot(volume)
        self.assertTrue(disk.can('write -P 3 0 64k'))
        self.assertFalse(disk.can(f'write {GIB} 4k'))
        MANAGER.driver.extend_volume(volume, 2)
        for portal in disk.info['target_portals']:
            self.assertTrue(disk.can(f'write {GIB} 4k', portal=portal))
        disk.close()
        revert(volume, snapshot)
        disk = Disk(volume, 'c2')
        self.assertTrue(disk.can('read -P 2 0 64k'))
        disk.close()
        MANAGER.delete_snapshot(CTX, snapshot)
        MANAGER.delete_volume(CTX, volume)

    def test_live_migration_but_no_second_instance(self):
        volume, instance = create(), str(uuid.uuid4())
        source = Disk(volume, 'c1', instance)
        self.assertRaisesRegex(Refusal, 'in use on volume-c1', Disk, volume, 'c2')
        target = Disk(volume, 'c2', instance)
        self.assertTrue(source.can('write -P 4 0 64k'))
        source.close()
        self.assertEqual((source.can('read 0 4k'), target.can('read -P 4 0 64k')), (False, True))
        target.close()

    def test_two_instances_on_one_host(self):
        volume = create(multiattach=True)
        first, second, remote = (Disk(volume, host) for host in ('c1', 'c1', 'c2'))
        first.close()
        self.assertTrue(second.can('write -P 5 0 64k'))
        second.close()
        self.assertEqual((admitted(volume), remote.can('read -P 5 0 64k')), (['c2'], True))
        remote.close()

    def test_two_instances_on_one_host_detach_at_the_same_time(self):
        def detach_two_at_once(volume):
            """Cinder deletes an attachment's row only after the driver has returned."""
            disks = [Disk(volume, 'c1'), Disk(volume, 'c1')]
            for disk in disks:
                MANAGER.attachment_delete(CTX, disk.row.id, volume)
            for disk in disks:
                volume.finish_detach(disk.row.id)

        with self.subTest('the next attach removes the host'):
            volume = create(multiattach=True)
            detach_two_at_once(volume)
            disk = Disk(volume, 'c2')
            self.assertEqual(admitted(volume), ['c2'])
            disk.close()
        with self.subTest('the periodic sweep does so too, and spares an attached host'):
            volume = create(multiattach=True)
            disk = Disk(volume, 'c2')
            detach_two_at_once(volume)
            # This is the effect of Nova's call attachment_complete.
            volume.update({'status': 'in-use'})
            volume.save()
            for expected in (['c1', 'c2'], ['c2']):
                MANAGER.driver.get_volume_stats(refresh=True)
                self.assertEqual(admitted(volume), expected)
            disk.close()
        with self.subTest('a revert does so too'):
            volume = create(multiattach=True)
            snapshot = take_snapshot(volume)
            detach_two_at_once(volume)
            revert(volume, snapshot)
            self.assertEqual(admitted(volume), [])

    def test_two_hosts_attach_at_the_same_time(self):
        volume = create(multiattach=True)
        reserve(volume)
        MANAGER.driver.initialize_connection(volume, connector_of('c1'))
        Disk(volume, 'c2')
        self.assertEqual(admitted(volume), ['c1', 'c2'])

    def test_forced_detach_of_a_host_that_is_still_logged_in(self):
        volume = create()
        old = Disk(volume, 'c1')
        with old.stay_logged_in() as process:
            try:
                self.assertRaises(exception.VolumeIsBusy, MANAGER.driver.delete_volume, volume)
                MANAGER.terminate_connection(CTX, volume.id, None, force=True)
                old.close()
                new = Disk(volume, 'c2')
                self.assertEqual((old.can('read 0 4k'), new.can('write 0 4k')), (False, True))
                paths = shoal('export', 'show', f'volume-{volume.id}')['paths']
                self.assertNotIn('volume-c1', [one['host'] for path in paths for one in path['sessions']])
            finally:
                process.kill()
        new.close()
        self.assertRaisesRegex(Refusal, 'has not logged out', Disk, volume, 'c1')
        shoal('host', 'set', 'volume-c1', '--restarted')
        self.assertTrue(Disk(volume, 'c1').can('write 0 4k'))

    def test_a_host_needs_its_secret(self):
        volume = create()
        created = shoal('host', 'create', 'volume-c6', '--initiator', 'iqn.2026-01.test:c6')
        path = os.path.join(MANAGER.driver.configuration.shoal_chap_dir, 'volume-c6')
        with open(path, 'w', encoding='ascii') as file:
            print(created['credentials']['secret'], file=file)
        disk = Disk(volume, 'c6')
        self.assertTrue(disk.can('write 0 4k'))
        del disk.info['auth_method']
        self.assertFalse(disk.can('read 0 4k'))
        disk.close()

    def test_a_failed_connection_leaves_no_access(self):
        volume, client = create(), MANAGER.driver._api
        real_call = client.call

        def lose_the_reply(method, path, *args, **kwargs):
            reply = real_call(method, path, *args, **kwargs)
            if (method, path) == ('POST', '/v1/iscsi/targets'):
                raise ShoalError('unreachable', 'the reply was lost')
            return reply

        with mock.patch.object(client, 'call', lose_the_reply):
            self.assertRaisesRegex(Refusal, 'was lost', Disk, volume, 'c1')
        self.assertEqual(record_of(volume)['exports'], [])

    def test_access_that_cinder_has_forgotten_is_removed(self):
        volume = create()
        MANAGER.driver.initialize_connection(volume, connector_of('c1'))
        disk = Disk(volume, 'c2')
        self.assertEqual(admitted(volume), ['c2'])
        disk.close()
        MANAGER.driver.initialize_connection(volume, connector_of('c1'))
        MANAGER.delete_volume(CTX, volume)
        self.assertNotIn(f'volume-{volume.id}', [one['name'] for one in shoal('volume', 'list')])

    def test_a_host_gets_a_new_initiator_name_while_it_has_volumes(self):
        def register(verb, initiator):
            shoal('host', verb, 'volume-c3', '--initiator', connector_of(initiator)['initiator'],
                  '--no-chap')

        register('create', 'c3')
        instance = str(uuid.uuid4())
        detached, moving = Disk(create(), 'c3'), Disk(create(), 'c3', instance)
        staying = Disk(create(multiattach=True), 'c3')
        register('set', 'renamed')
        for disk in (detached, moving, staying):
            disk.host = 'renamed'
        with self.subTest('a detach ends the access'):
            detached.close()
            self.assertFalse(detached.can('write 0 4k'))
        with self.subTest('an instance can migrate'):
            with moving.stay_logged_in():
                target = Disk(moving.volume, 'c2', instance)
            moving.close()
            self.assertEqual(admitted(moving.volume), ['c2'])
            target.close()
        with self.subTest('the detach of a neighbour does not end the access'):
            row, _ = attach(staying.volume, {**connector_of('renamed'), 'host': 'c3'})
            detach(staying.volume, row)
            self.assertTrue(staying.can('write 0 4k'))
            staying.close()

    def test_two_hosts_with_new_initiator_names_keep_a_multiattach_volume(self):
        volume = create(multiattach=True)
        for host in ('c4', 'c5'):
            shoal('host', 'create', f'volume-{host}', '--initiator', f'iqn.2026-01.test:{host}',
                  '--no-chap')
            Disk(volume, host)
        for host in ('c4', 'c5'):
            shoal('host', 'set', f'volume-{host}', '--initiator', f'iqn.2026-01.test:new-{host}')
        Disk(volume, 'c1')
        self.assertEqual(admitted(volume), ['c1', 'c4', 'c5'])

    def test_hosts_that_cannot_connect(self):
        volume = create()
        for host in ('unknown', 'foreign'):
            self.assertRaisesRegex(Refusal, 'shoal host create volume-NAME', Disk, volume, host)
        self.assertRaisesRegex(Refusal, 'requires CHAP', Disk, volume, 'secret')
        self.assertRaisesRegex(exception.InvalidInput, 'initiator', attach, volume, {'host': 'c1'})

    def test_zz_detach_and_attach_while_a_gateway_is_dead(self):
        """This runs last, because it kills a peer."""
        volume = create()
        old = Disk(volume, 'c1')
        self.assertTrue(old.can('write -P 6 0 64k'))
        shoal('demo', 'kill', 'p3', '--dir', os.environ['DEMO_DIR'])
        old.close()
        new = Disk(volume, 'c2')
        self.assertTrue(new.can('read -P 6 0 64k'))


run_tests()
