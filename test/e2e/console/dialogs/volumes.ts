// The cases of the actions on volumes, snapshots, images and exports.
import { hash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import * as assert from 'uvu/assert'
import { createVolume } from '../../../helpers/cluster/api.ts'
import type { CasesOf, DialogCase, Setup } from './case.ts'
import { dayMs, MiB, project, type Stage } from './stage.ts'

type More = (stage: Stage, name: string) => Partial<Setup> | Promise<Partial<Setup>>
type Creation = 'volume' | 'snapshot' | 'clone'

/** Returns a customer's case on the page of a new volume. `NAME` in `button` stands for its name. */
function onVolume(create: Creation, button: string, more: More = () => ({})): DialogCase {
  const prepare: DialogCase['prepare'] = async (stage, name) => {
    await stage[create](name)
    const place = { page: `volumes/${name}`, button: button.replaceAll('NAME', name) }
    return { ...place, ...(await more(stage, name)) }
  }
  return { role: 'customer', prepare }
}

/** Returns a case on the page of a volume of the cluster that has block devices. */
function onDevice(isAttached: boolean): DialogCase {
  const prepare: DialogCase['prepare'] = async (stage, name) => {
    const host = await stage.host()
    await createVolume(host.api, name, MiB, 'one')
    if (isAttached) await host.shoal(`attach ${name}`)
    return {
      page: `volumes/${name}`,
      button: isAttached ? `Detach ${name} on p1` : `Attach ${name}`,
    }
  }
  return { role: 'customer', on: 'host', prepare }
}

function inRecycleBin(verb: string): DialogCase['prepare'] {
  return async (stage, name) => {
    const { id } = await stage.volume(name)
    await stage.call('volume.delete', undefined, name)
    return { page: 'bin', button: `${verb} ${name}~${id}`, changed: { name: `${name}-back` } }
  }
}

const setting =
  (changes: object): More =>
  async (stage, name) => {
    await stage.call('volume.set', changes, name)
    return {}
  }

const limits = {
  grow_to: '1GiB',
  iops_max: '500',
  bandwidth_max: '10MiB',
  snapshot_space_max: '1GiB',
  weight: '7',
}

export const volumeCases: CasesOf<'volume' | 'snapshot' | 'image' | 'export' | 'iscsi'> = {
  'volume.create': {
    role: 'customer',
    prepare: async (_, name) => ({
      page: `volumes?match=${name}`,
      button: 'Create volume',
      required: { name, size: '1MiB' },
      changed: { name: `${name}-other`, size: '2MiB' },
    }),
  },
  'volume.resize': onVolume('volume', 'Resize', (stage, name) => ({
    required: { size: '2MiB' },
    verify: async () => assert.is((await stage.show(name)).size, 2 * MiB),
  })),
  'volume.rename': onVolume('volume', 'Rename NAME', (_, name) => ({
    required: { name: `${name}-new` },
    changed: { name: 'outside' },
    refused: { name: /must begin with lab-/ },
  })),
  'volume.change_policy': onVolume('volume', 'Change policy NAME'),
  'volume.configure': {
    ...onVolume('volume', 'Configure NAME', () => ({ changed: limits })),
    role: 'operator',
    edits: true,
  },
  'volume.limit_snapshots': {
    ...onVolume('volume', 'Set space limit of NAME', () => ({ changed: limits })),
    role: 'operator',
    edits: true,
  },
  'volume.share': onVolume('volume', 'Make shared NAME'),
  'volume.unshare': onVolume('volume', 'Make exclusive NAME', setting({ shared: true })),
  'volume.protect': onVolume('volume', 'Protect NAME'),
  'volume.unprotect': {
    ...onVolume('volume', 'Unprotect NAME', setting({ protect: true })),
    role: 'admin',
  },
  'volume.scrub': { ...onVolume('volume', 'Scrub NAME'), role: 'operator' },
  'volume.delete': onVolume('volume', 'Delete'),
  'volume.restore': { role: 'customer', prepare: inRecycleBin('Restore') },
  'volume.purge': { role: 'admin', prepare: inRecycleBin('Purge') },
  'volume.attach': onDevice(false),
  'volume.detach': onDevice(true),
  'volume.clone': onVolume('snapshot', 'Clone NAME', (_, name) => ({
    required: { name: `${name}-copy` },
    changed: { name: `${name}-other`, at_ms: 'now', policy: 'second', keep_ms: '3d' },
  })),
  'volume.flatten': onVolume('clone', 'Flatten NAME'),
  'volume.reset': onVolume('clone', 'Reset NAME', () => ({
    changed: { snapshot: 's', at_ms: 'now' },
  })),
  'volume.expiry': {
    role: 'customer',
    edits: true,
    prepare: async (stage, name) => {
      await stage.clone(name, dayMs)
      const verify = async (field?: string) =>
        assert.is((await stage.show(name)).keep_ms, (field ? 3 : 1) * dayMs)
      return {
        page: `volumes/${name}`,
        button: `Expiry ${name}`,
        changed: { keep_ms: '3d' },
        verify,
      }
    },
  },
  'snapshot.create': onVolume('volume', 'Take snapshot', () => ({
    required: { name: 's' },
    changed: { keep_ms: '7d', lock_ms: '1h' },
  })),
  'snapshot.clone': onVolume('snapshot', 'Clone NAME@s', (_, name) => ({
    required: { name: `${name}-copy` },
    changed: { name: `${name}-other`, keep_ms: '3d' },
  })),
  'snapshot.rollback': onVolume('volume', 'Roll back NAME@s', async (stage, name) => {
    await stage.volume(`${name}-log`)
    await stage.call('snapshot.create', { snapshots: [`${name}@s`, `${name}-log@s`] })
    // A rollback leaves a snapshot of the content that it has replaced.
    const verify = async (field?: string) =>
      assert.is((await stage.show(`${name}-log`)).snapshots.length, field ? 2 : 1)
    return { verify }
  }),
  'snapshot.edit': {
    ...onVolume('snapshot', 'Keep NAME@s', () => ({ changed: { keep_ms: '7d', lock_ms: '1h' } })),
    edits: true,
  },
  'snapshot.rename': {
    ...onVolume('snapshot', 'Rename NAME@s', () => ({ changed: { name: 't' } })),
    edits: true,
  },
  'snapshot.delete': onVolume('snapshot', 'Delete NAME@s'),
  'image.upload': {
    role: 'customer',
    prepare: async (stage, name) => ({
      page: 'images',
      button: 'Upload image',
      required: { file: stage.imagePath, name },
      changed: {
        name: `${name}-other`,
        format: 'qcow2',
        snapshot: 'base',
        checksum: hash('sha256', readFileSync(stage.imagePath)),
      },
      verify: field =>
        stage.near.assertContent(field === 'name' ? `${name}-other` : name, stage.image),
    }),
  },
  'image.clone': {
    role: 'customer',
    prepare: async (stage, name) => ({
      page: 'images',
      button: 'Clone debian',
      required: { name },
      changed: { name: `${name}-other`, keep_ms: '3d' },
      verify: async field => {
        const { parent } = await stage.show(field === 'name' ? `${name}-other` : name)
        assert.is(parent?.snapshot, field === 'snapshot' ? 'debian@12' : 'debian@13')
      },
    }),
  },
  'export.create': onVolume('volume', 'Export NAME'),
  'export.delete': onVolume('volume', 'Unexport NAME on p2', async (stage, name) => {
    await stage.near.json('p2', 'export', 'create', name)
    return { verify: async () => assert.equal((await stage.show(name)).exports, []) }
  }),
  'iscsi.create': onVolume('volume', 'Export over iSCSI NAME', () => ({
    required: { hosts: `${project}-host-a` },
  })),
  'iscsi.allow': onVolume('volume', 'Allow host of NAME', async (stage, volume) => {
    await stage.call('iscsi.create', { volume, hosts: [`${project}-host-a`] })
    return { required: { hosts: `${project}-host-b` } }
  }),
  'iscsi.revoke': onVolume('volume', 'Remove host of NAME', async (stage, volume) => {
    await stage.call('iscsi.create', { volume, hosts: [`${project}-host-a`, `${project}-host-b`] })
    return {}
  }),
}
