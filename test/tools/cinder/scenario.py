"""Drives the Shoal driver through Cinder's real volume manager, and reads and writes the volumes
through os-brick. test/e2e/platforms/cinder.long.test.ts runs it against a real cluster.

Only the image service is a stand-in.
"""

import mmap
import os
import unittest
import uuid
from unittest import mock

# This import comes first, because it registers Cinder's objects.
from harness import (CTX, DEFAULT_TYPE, GIB, MANAGER, MIB, OWNER, attach, create, detach, new_row,
                     new_snapshot_row, new_type, record_of, revert, run_tests, shoal, take_snapshot)

from cinder import exception, objects
from cinder.volume import group_types, manager
from os_brick.initiator import connector as brick


def peers_of(volume):
    return sorted(one['peer'] for one in record_of(volume)['attachments'])


class Attachment:
    """What Nova does with a volume on one host."""

    def __init__(self, volume, host, instance=None):
        self.volume = volume
        self.row, info = attach(volume, {'host': host}, instance)
        connector = brick.InitiatorConnector.factory(info['driver_volume_type'], None)
        self.path = connector.connect_volume(info)['path']

    def write(self, byte, offset=0):
        with mmap.mmap(-1, MIB) as buffer:
            buffer.write(bytes([byte]) * MIB)
            self._transfer(os.pwritev, buffer, offset)

    def read(self, offset=0):
        """Returns the byte that fills one MiB."""
        with mmap.mmap(-1, MIB) as buffer:
            self._transfer(os.preadv, buffer, offset)
            (byte,) = set(buffer.read())
            return byte

    def _transfer(self, call, buffer, offset):
        file = os.open(self.path, os.O_RDWR | os.O_DIRECT)
        try:
            assert call(file, [buffer], offset) == MIB
        finally:
            os.close(file)

    def close(self):
        detach(self.volume, self.row)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


def fill(volume, byte):
    with Attachment(volume, 'p1') as disk:
        disk.write(byte)
    return volume


def content(volume, offset=0):
    with Attachment(volume, 'p2.example.org') as disk:
        return disk.read(offset)


def adopt(name, **columns):
    volume = new_row(size=0, **columns)
    MANAGER.manage_existing(CTX, volume, {'source-name': name})
    volume.refresh()
    return volume


class Images:
    """An image service with one raw image, which records its downloads and uploads."""

    def __init__(self):
        self.id, self.downloads, self.uploaded = str(uuid.uuid4()), 0, None
        self.temp_images = None

    def show(self, _context, image_id):
        return {'id': image_id, 'size': MIB, 'virtual_size': MIB, 'disk_format': 'raw',
                'container_format': 'bare', 'status': 'active', 'properties': {},
                'updated_at': CTX.timestamp.replace(microsecond=0)}

    def get_location(self, *_):
        return None, None

    def download(self, _context, _image_id, data):
        self.downloads += 1
        data.write(b'\x09' * MIB)

    def update(self, _context, _image_id, _meta, data, **_):
        self.uploaded = data.read(MIB)


class Scenario(unittest.TestCase):
    def test_statistics(self):
        stats = MANAGER.driver.get_volume_stats(refresh=True)
        self.assertGreater(stats['free_capacity_gb'], 0)
        self.assertLessEqual(stats['free_capacity_gb'], stats['total_capacity_gb'])

    def test_snapshot_clone_revert_extend_delete(self):
        volume = fill(create(), 1)
        snapshot = take_snapshot(volume)
        fill(volume, 2)
        restored = create(size=2, snapshot_id=snapshot.id)
        clone = create(size=3, source_volid=volume.id)
        self.assertEqual([record_of(one)['size'] for one in (restored, clone)], [2 * GIB, 3 * GIB])
        revert(volume, snapshot)
        MANAGER.extend_volume(CTX, volume, 2, [])
        self.assertEqual([content(volume), content(volume, 2 * GIB - MIB)], [1, 0])
        MANAGER.delete_snapshot(CTX, snapshot)
        MANAGER.delete_volume(CTX, volume)
        MANAGER.driver.delete_volume(volume)
        self.assertEqual([content(restored), content(clone)], [1, 2])
        self.assertNotIn(f'volume-{volume.id}', [one['name'] for one in shoal('volume', 'list')])

    def test_live_migration_but_no_second_instance(self):
        volume, instance = create(), str(uuid.uuid4())
        source = Attachment(volume, 'p1', instance)
        self.assertRaisesRegex(exception.VolumeBackendAPIException, 'on p1', Attachment, volume, 'p2')
        with Attachment(volume, 'p2', instance) as target:
            source.write(3)
            self.assertEqual(target.read(), 3)
            source.close()
            target.write(4)
            self.assertEqual((peers_of(volume), record_of(volume)['shared']), (['p2'], False))
        self.assertEqual((content(volume), peers_of(volume)), (4, []))

    def test_multiattach(self):
        volume = create(multiattach=True)
        with Attachment(volume, 'p1') as first, Attachment(volume, 'p2') as remote:
            Attachment(volume, 'p1').close()
            first.write(5)
            self.assertEqual(remote.read(), 5)
        self.assertEqual(peers_of(volume), [])

    def test_the_sweep_releases_what_two_simultaneous_detaches_have_left(self):
        volume = create(multiattach=True)
        with Attachment(volume, 'p2'):
            disks = [Attachment(volume, 'p1'), Attachment(volume, 'p1')]
            # Cinder deletes an attachment's row only after the driver has returned.
            for disk in disks:
                MANAGER.attachment_delete(CTX, disk.row.id, volume)
            for disk in disks:
                volume.finish_detach(disk.row.id)
            volume.update({'status': 'in-use'})
            volume.save()
            for expected in (['p1', 'p2'], ['p2']):
                MANAGER.driver.get_volume_stats(refresh=True)
                self.assertEqual(peers_of(volume), expected)

    def test_forced_detach_from_all_hosts(self):
        volume = create(multiattach=True)
        for host in ('p1', 'p2'):
            Attachment(volume, host)
        MANAGER.terminate_connection(CTX, volume.id, None, force=True)
        self.assertEqual(peers_of(volume), [])

    def test_groups(self):
        group_type = group_types.create(CTX, 'consistent', {'consistent_group_snapshot_enabled': '<is> True'})

        def new_group(**more):
            group = objects.Group(CTX, host='controller@shoal#shoal', status='creating', **OWNER,
                                  group_type_id=group_type['id'], volume_type_ids=[DEFAULT_TYPE],
                                  availability_zone='nova', **more)
            group.create()
            return group

        group = new_group()
        MANAGER.create_group(CTX, group)
        volumes = [fill(create(group_id=group.id), byte) for byte in (6, 7)]
        taken = objects.GroupSnapshot(CTX, group_id=group.id, group_type_id=group_type['id'], **OWNER)
        taken.create()
        snapshots = [new_snapshot_row(one, group_snapshot_id=taken.id) for one in volumes]
        MANAGER.create_group_snapshot(CTX, taken)
        instants = {shoal('snapshot', 'list', f'volume-{one.id}')[0]['group'] for one in volumes}
        self.assertEqual(len(instants), 1)
        fill(volumes[0], 8)
        restored, cloned = new_group(group_snapshot_id=taken.id), new_group(source_group_id=group.id)
        copies = [new_row(group_id=restored.id, snapshot_id=one.id) for one in snapshots]
        copies += [new_row(group_id=cloned.id, source_volid=one.id) for one in volumes]
        MANAGER.create_group_from_src(CTX, restored, group_snapshot=taken)
        MANAGER.create_group_from_src(CTX, cloned, source_group=group)
        MANAGER.delete_group_snapshot(CTX, taken)
        self.assertEqual(record_of(volumes[0])['snapshots'], [])
        MANAGER.delete_group(CTX, group)
        self.assertEqual([content(one) for one in copies], [6, 7, 8, 7])

    def test_image_cache(self):
        images = Images()
        with mock.patch('cinder.image.glance.get_remote_image_service', return_value=(images, images.id)):
            first, second = (create(image_id=images.id, size=size) for size in (1, 2))
        self.assertEqual((images.downloads, content(first), content(second)), (1, 9, 9))
        self.assertEqual(record_of(second)['size'], 2 * GIB)
        self.assertIsNotNone(record_of(second)['parent'])

    def test_upload_to_image(self):
        images, volume = Images(), fill(create(), 12)
        with mock.patch('cinder.image.glance.get_remote_image_service', return_value=(images, images.id)):
            MANAGER.copy_volume_to_image(CTX, volume.id, images.show(CTX, images.id))
        self.assertEqual((set(images.uploaded), peers_of(volume)), ({12}, []))

    def test_policies(self):
        volume = fill(create(volume_type_id=new_type(**{'shoal:policy': 'two'})), 10)
        self.assertEqual(record_of(volume)['policy'], 'two')
        MANAGER.retype(CTX, volume, DEFAULT_TYPE, {'host': volume.host, 'cluster_name': None, 'capabilities': {}})
        record = record_of(volume)
        self.assertEqual(record['conversion']['to'] if record['conversion'] else record['policy'], 'default')
        self.assertEqual(content(volume), 10)

    def test_unmanage_and_manage(self):
        volume = fill(create(), 13)
        name, shoal_id = f'volume-{volume.id}', record_of(volume)['id']
        self.assertRaisesRegex(exception.CinderException, 'already', adopt, name)
        MANAGER.delete_volume(CTX, volume, unmanage_only=True)
        self.assertEqual(record_of(volume)['labels'], {})
        adopted = adopt(name)
        MANAGER.driver.manage_existing(adopted, {'source-name': name})
        self.assertEqual((adopted.status, record_of(adopted)['id']), ('available', shoal_id))
        self.assertEqual((content(adopted), record_of(adopted)['labels']), (13, {'cinder.project': 'project'}))

    def test_manage_a_foreign_volume(self):
        def refusal(name, **columns):
            with self.assertRaises(exception.CinderException) as caught:
                adopt(name, **columns)
            return str(caught.exception)

        def safety():
            listed = MANAGER.get_manageable_volumes(CTX, None, 1000, 0, ['size'], ['asc'])
            return {one['reference']['source-name']: one['safe_to_manage'] for one in listed}

        shoal('volume', 'create', 'db0', '--size', '1100MiB', '--policy', 'two')
        two, managed = new_type(**{'shoal:policy': 'two'}), create()
        self.assertIn('shoal volume rename', refusal('db0'))
        self.assertIn('no such volume', refusal('volume-db0'))
        shoal('volume', 'rename', 'db0', 'volume-db0')
        self.assertIn('has the policy two', refusal('volume-db0'))
        shoal('export', 'create', 'volume-db0')
        self.assertIn('attached or exported', refusal('volume-db0', volume_type_id=two))
        self.assertFalse(safety()['volume-db0'])
        shoal('export', 'delete', 'volume-db0')
        self.assertEqual([safety()[name] for name in ('volume-db0', f'volume-{managed.id}')], [True, False])
        adopted = adopt('volume-db0', volume_type_id=two)
        self.assertEqual((adopted.size, record_of(adopted)['size']), (2, 2 * GIB))

    def test_no_adoption_from_docker_or_of_a_purged_volume(self):
        shoal('volume', 'create', 'volume-web', '--size', '1GiB', '--label', 'docker.name=web')
        self.assertRaisesRegex(exception.CinderException, 'docker.name', adopt, 'volume-web')
        shoal('volume', 'clone', 'volume-web', 'volume-copy')
        shoal('volume', 'delete', 'volume-web', '--purge', '--confirm', 'volume-web')
        listed = MANAGER.get_manageable_volumes(CTX, None, 1000, 0, ['size'], ['asc'])
        names = [one['reference']['source-name'] for one in listed]
        self.assertEqual([name for name in names if 'web' in name or 'copy' in name], ['volume-copy'])

    def test_bad_input(self):
        def failure(specs, **columns):
            with self.assertRaises(exception.CinderException) as caught:
                create(volume_type_id=new_type(**specs), **columns)
            return str(caught.exception)

        self.assertIn('unknown extra spec', failure({'shoal:polcy': 'two'}))
        self.assertIn('does not exist', failure({'shoal:policy': 'none'}))
        self.assertIn('quota', failure({}, size=1000))
        self.assertRaisesRegex(exception.VolumeBackendAPIException, 'not a peer', Attachment, create(), 'p9')

    def test_unreachable_is_not_absent(self):
        volume = create()
        unreachable = manager.VolumeManager(service_name='unreachable', host='controller@unreachable').driver
        unreachable.do_setup(CTX)
        self.assertRaises(exception.VolumeBackendAPIException, unreachable.delete_volume, volume)

    def test_zz_evacuation(self):
        """This runs last, because it kills a peer."""
        volume, instance = create(), str(uuid.uuid4())
        source = Attachment(volume, 'p3', instance)
        source.write(11)
        shoal('demo', 'kill', 'p3', '--dir', os.environ['DEMO_DIR'])
        with Attachment(volume, 'p2', instance) as target:
            source.close()
            self.assertEqual((target.read(), peers_of(volume)), (11, ['p2']))


run_tests()
